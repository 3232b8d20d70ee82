"""The results of a run, and their file."""
import dataclasses
import json
from pathlib import Path

from .ledger import Tally
from .monitor import Sample


@dataclasses.dataclass
class Record:
    tallies: list[Tally] = dataclasses.field(default_factory=list)
    samples: list[Sample] = dataclasses.field(default_factory=list)
    # The number and the p99.9 of the reads outside the events.
    quiet_reads: int = 0
    quiet_p999_ms: float = 0
    # The packets of the long link.
    dropped_packets: int = 0
    delivered_packets: int = 0
    # The seed of the overlapping faults.
    seed: int = 0
    facts: dict[str, str] = dataclasses.field(default_factory=dict)

    def save(self, file: Path) -> None:
        draft = file.with_suffix(".new")
        draft.write_text(json.dumps(dataclasses.asdict(self), indent=1))
        draft.replace(file)


def load(file: Path) -> Record:
    if not file.exists():
        return Record()
    saved = json.loads(file.read_text())
    return Record([Tally(**it) for it in saved.pop("tallies")], [Sample(**it) for it in saved.pop("samples")], **saved)
