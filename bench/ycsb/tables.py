"""Turns the saved measurements into tables."""
from typing import Any

import report

from ycsb.client import WORKLOADS
from ycsb.stores import LABELS, ON_DISK

# The name of the run with more data than memory, beside the names of the workloads.
LARGE = "large"
# The compilers of a warm JVM use at most this much CPU time, relative to its other threads.
WARM_SHARE_MAX = 0.1
HEADINGS = ["CPU µs/op", "Moim / this", "op/s", "p99 ms", "failed"]

# The measurement of each run and store.
Runs = dict[tuple[str, str], dict[str, Any]]


def latest(records: list[dict[str, Any]], shape: dict[str, float]) -> Runs:
    """Ignores measurements with other sizes or durations. The JVM's warm-up matters only for Cassandra."""
    def matches(record: dict[str, Any]) -> bool:
        ignored = None if record["store"] == "cassandra" else "jvm_warm_up"
        return all(record["shape"][name] == value for name, value in shape.items() if name != ignored)

    return {(record["run"], record["store"]): record for record in records if "shape" in record and matches(record)}


def cpu_us(run: dict[str, Any] | None) -> str:
    return report.number(run["cpu_s"] * 1e6 / run["succeeded"] if run else None, 0)


def cells(runs: Runs, name: str, store: str) -> list[str]:
    run = runs[name, store]
    ratio = "" if store == "moim" else report.ratio(cpu_us(runs.get((name, "moim"))), cpu_us(run))
    # A last request that waits for its timeout prolongs the run, but no client sends during that time.
    rate = run["succeeded"] / run["shape"]["seconds"]
    return [cpu_us(run), ratio, report.number(rate, 0), report.number(run["p99_ms"]), report.number(run["failed"], 0)]


def compiler_note(runs: Runs, names: list[str]) -> str:
    """Shows how far the JVM was from the end of its warm-up."""
    measured = [runs[name, "cassandra"] for name in names if (name, "cassandra") in runs]
    if not measured:
        return ""
    share = sum(run["compiler_s"] for run in measured) / sum(run["cpu_s"] for run in measured)
    warning = " So the JVM was not fully warm, and these ratios favour Moim." if share > WARM_SHARE_MAX else ""
    return f"\nThe JVM's compilers used another {100 * share:.0f} % of Cassandra's CPU time.{warning}\n"


def notes(runs: Runs, names: list[str]) -> str:
    """Names the missing rows too, so that an incomplete table cannot pass for a complete one."""
    missing = [f"{label} ({name})" for store, label in LABELS.items() for name in names
               if (name, store) not in runs and (name != LARGE or store in ON_DISK)]
    return compiler_note(runs, names) + (f"\nNot measured: {', '.join(missing)}.\n" if missing else "")


def workloads(runs: Runs) -> str:
    rows = [[f"{name}: {label}", *cells(runs, name, store)]
            for name in WORKLOADS for store, label in LABELS.items() if (name, store) in runs]
    return report.table(["workload", *HEADINGS], rows) + notes(runs, list(WORKLOADS))


def large(runs: Runs) -> str:
    rows = [[label, *cells(runs, LARGE, store), report.number(run["read_bytes"] / 1024 / run["succeeded"]),
             report.number(run["resident_bytes"] / 2**20, 0)]
            for store, label in LABELS.items() if (run := runs.get((LARGE, store)))]
    return report.table(["store", *HEADINGS, "KiB read/op", "largest process, MiB"], rows) + notes(runs, [LARGE])
