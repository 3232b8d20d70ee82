"""The table and the verdict of a run."""
import math
import statistics

from .events import EVENTS, LONG_OUTAGE, UPGRADE
from .ledger import Tally
from .network import LOSS_SHARE
from .overlap import OVERLAP, TITLE
from .record import Record

# An availability of 99.999 % allows one failure in this many requests.
REQUESTS_PER_FAILURE = 100_000
COUNTS = {"requests": "Requests", "failed": "Failed", "slow": "Over 1 s", "lost": "Lost saves", "returned": "Returned",
          "early": "Ended early", "mislisted": "Listed wrongly", "stale": "Stale reads"}
FORBIDDEN = {"lost": "An acknowledged save was lost.", "returned": "An ended session returned.",
             "early": "A session ended early.", "mislisted": "A listing missed a key, or had a key that did not exist."}
RESOURCES = {"memory_mib": "Memory", "disk_mib": "Disk use"}
# Flushes, compactions and restarts move both figures, so only a rise above this factor counts as growth.
GROWTH_MAX = 1.1
# In a shorter run, the caches and logs are still filling.
GROWTH_RUN_S_MIN = 1800
# With fewer packets, chance can move the lost share by half.
PACKETS_MIN = 20_000


def row(title: str, tallies: list[Tally]) -> str:
    counts = [sum(getattr(tally, name) for tally in tallies) for name in COUNTS]
    cells = " | ".join(f"{count:,}" for count in [len(tallies), *counts])
    return f"| {title} | {cells} | {max(tally.longest_s for tally in tallies) * 1000:,.0f} ms |"


def split(tallies: list[Tally]) -> tuple[list[Tally], list[Tally]]:
    """Returns the single events, and the overlaps."""
    return [it for it in tallies if it.event != OVERLAP], [it for it in tallies if it.event == OVERLAP]


def table(tallies: list[Tally]) -> str:
    lines = [f"| Event | Times | {' | '.join(COUNTS.values())} | Longest wait |", "|---|" + (len(COUNTS) + 2) * "---:|"]
    for name, event in EVENTS.items():
        if selected := [tally for tally in tallies if tally.event == name]:
            lines.append(row(event.title, selected))
    for title, selected in zip(("**Total**", f"{TITLE} (not in the total)"), split(tallies)):
        if selected:
            lines.append(row(title, selected))
    return "\n".join(lines)


def halves(record: Record) -> dict[str, tuple[float, float]]:
    """Returns the median of the largest server's use of each resource, in each half of a run that is long enough."""
    # The figures depend on the event, so the events that occur in only one half are left out.
    ends_s = [*(it.begun_s for it in record.tallies[1:]), math.inf]
    skipped = [(it.begun_s, end_s) for it, end_s in zip(record.tallies, ends_s) if it.event in (UPGRADE, LONG_OUTAGE, OVERLAP)]
    samples = [it for it in record.samples if not any(begun_s <= it.time_s < end_s for begun_s, end_s in skipped)]
    if not samples or samples[-1].time_s - samples[0].time_s < GROWTH_RUN_S_MIN:
        return {}
    middle = len(samples) // 2
    largest = {title: [max(getattr(sample, name).values()) for sample in samples] for name, title in RESOURCES.items()}
    return {title: (statistics.median(it[:middle]), statistics.median(it[middle:])) for title, it in largest.items()}


def figures(record: Record) -> list[str]:
    growth = [f"{title} of the largest server had a median of {first:,.0f} MiB in the first half, and {second:,.0f} MiB in "
              "the second." for title, (first, second) in halves(record).items()]
    packets = record.dropped_packets + record.delivered_packets
    return [f"The {record.quiet_reads:,} reads outside the events had a p99.9 of {record.quiet_p999_ms:.1f} ms.",
            f"The clients completed {sum(tally.listings for tally in record.tallies):,} listings.",
            f"The long link lost {100 * record.dropped_packets / max(1, packets):.2f} % of its {packets:,} packets.",
            *(growth or ["The run is too short to check the growth of memory and disk use."])]


def violations(record: Record) -> list[str]:
    """Returns the reasons why the run fails."""
    tallies = record.tallies
    found = [f"Event {number} ({tally.event}) did not finish: {tally.problem}."
             for number, tally in enumerate(tallies, 1) if tally.problem]
    found += [text for name, text in FORBIDDEN.items() if any(getattr(tally, name) for tally in tallies)]
    single, _ = split(tallies)
    if sum(tally.failed - tally.excused_failures for tally in tallies) * REQUESTS_PER_FAILURE > sum(tally.requests for tally in single):
        found.append(f"More than one request in {REQUESTS_PER_FAILURE:,} failed outside the overlaps.")
    packets = record.dropped_packets + record.delivered_packets
    if packets >= PACKETS_MIN and not 0.5 < record.dropped_packets / packets / LOSS_SHARE < 1.5:
        found.append(f"The long link did not lose about {100 * LOSS_SHARE} % of its packets.")
    return found + [f"{title} grew from the first half to the second."
                    for title, (first, second) in halves(record).items() if second > GROWTH_MAX * first]
