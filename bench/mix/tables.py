"""The aims, and the tables of the results."""
import dataclasses
import statistics

import report
from results import Results

MOIM, OTHER, VALKEY, KVROCKS = "Moim", "other Moim", "Valkey", "Kvrocks"
TITLES = {"cpu_us": "CPU µs", "disk_bytes": "disk bytes", "calls": "system calls", "turns": "turns",
          "peer_bytes": "peer bytes", "log_bytes": "log bytes", "p50_ms": "median ms", "p999_ms": "p99.9 ms"}
# The heading and the figures of each part's table.
TABLES = {"cpu": ("the mix", ["cpu_us", "disk_bytes"]),
          "counts": ("counts", ["calls", "turns", "peer_bytes", "log_bytes"]),
          "latency": ("with syncs of 2 ms", ["p50_ms", "p999_ms"]),
          "sorted-set": ("a large sorted set", ["cpu_us"])}


@dataclasses.dataclass(frozen=True)
class Aim:
    """The most that a figure should be. With a `peer`, it is a multiple of that store's figure."""

    part: str
    load: str
    figure: str
    most: float
    peer: str = ""

    def title(self) -> str:
        return f"{self.load}: {TITLES[self.figure]}" + (f" ÷ {self.peer}'s" if self.peer else "")

    def measured(self, results: Results, store: str) -> float | None:
        own = summary(results, self.part, self.load, store, self.figure)
        divisor = summary(results, self.part, self.load, self.peer, self.figure) if self.peer else 1
        return own / divisor if own is not None and divisor else None


AIMS = [
    Aim("cpu", "strings, saturated", "cpu_us", 1.8, VALKEY),
    Aim("cpu", "hashes, saturated", "cpu_us", 1.8, VALKEY),
    Aim("cpu", "strings, moderate", "cpu_us", 1.3, KVROCKS),
    Aim("cpu", "hashes, moderate", "cpu_us", 1.0, KVROCKS),
    Aim("latency", "strings, moderate", "p999_ms", 10),
    Aim("latency", "hashes, moderate", "p999_ms", 10),
    Aim("cpu", "strings, saturated", "disk_bytes", 0.6, KVROCKS),
    Aim("cpu", "hashes, saturated", "disk_bytes", 1.4, KVROCKS),
    Aim("counts", "EXPIRE", "peer_bytes", 900),
    Aim("counts", "GETEX", "peer_bytes", 2400),
    Aim("counts", "HSET of all fields", "log_bytes", 2900),
    Aim("counts", "HSET of one field", "log_bytes", 2900),
    Aim("counts", "EXPIRE of a hash", "log_bytes", 2900),
    Aim("latency", "EXPIRE", "p50_ms", 6),
    Aim("latency", "HSET of all fields", "p50_ms", 6),
    Aim("sorted-set", "ZADD", "cpu_us", 4, VALKEY),
    Aim("sorted-set", "bulk ZADD", "cpu_us", 4, VALKEY),
]


def summary(results: Results, part: str, load: str, store: str, figure: str) -> float | None:
    """Returns the median of the rounds. Disk bytes take the mean, because only some rounds have a flush."""
    if not (values := results.values(part, load, store, figure)):
        return None
    return statistics.mean(values) if figure == "disk_bytes" else statistics.median(values)


def cell(value: float | None) -> str:
    return report.number(value, 0 if value and value >= 100 else 2)


def aims(results: Results, programs: list[str]) -> str:
    rows = [[aim.title(), *(cell(aim.measured(results, store)) for store in programs), f"{aim.most:,g}",
             "met" if value <= aim.most else "missed"]
            for aim in AIMS if (value := aim.measured(results, MOIM)) is not None]
    return report.table(["figure", *programs, "aim", ""], rows)


def details(results: Results, part: str, without: str = "") -> str:
    heading, figures = TABLES[part]
    rows = [[f"{load}: {store}", *(cell(summary(results, part, load, store, figure)) for figure in figures)]
            for load in results.tests(part) for store in results.subjects(part, load) if store != without]
    return report.table([heading, *(TITLES[figure] for figure in figures)], rows)
