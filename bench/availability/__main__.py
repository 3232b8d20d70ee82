"""Rehearses a session store in two regions, through almost an hour of faults and planned changes. Needs root.

    make availability ARGS="--events lost-region --rounds 1 --again"
    make availability ARGS="--events overlap --seed 7 --again"
    make availability ARGS="--events deliberate-loss --rounds 1 --data-times 0.02 --rate 50 --seconds 20"

The exit code is 0 if the run passed, 1 if it failed, and 2 if it could not run. A complete or failed run keeps its result
until --again. docs/internals/benchmarks.md describes the load and the checks.
"""
import argparse
import hashlib
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import document
import installers
import machine
import packages
import saved_run
import volumes
from processes import Trouble, leave_on_signals

from . import chart, libraries, record, summary
from .cluster import CLOCK_ERRORS_MS, ROUND_TRIP_MS, SHARDS
from .events import DELIBERATE_LOSS, EVENTS, UPGRADE
from .overlap import OVERLAP
from .schedule import RESULTS, Schedule, plan, stored_sessions

MARKERS = "<!-- availability: begin -->", "<!-- availability: end -->"
CHART = "performance-availability.svg"
USUAL_EVENTS = [*(name for name in EVENTS if name not in (UPGRADE, DELIBERATE_LOSS)), OVERLAP]


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make availability", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--binary", required=True, type=os.path.abspath, help="the moim program")
    add("--previous", type=os.path.abspath, metavar="PROGRAM",
        help="the previous release; it founds the cluster, and the first event is the upgrade")
    add("--events", nargs="+", choices=[OVERLAP, *EVENTS], default=USUAL_EVENTS, metavar="EVENT",
        help="some of %(choices)s; the last one runs only if it is named, and must fail")
    add("--rounds", type=positive, default=2, help="how often each short event happens (%(default)s)")
    add("--overlaps", type=positive, default=4, help="how often two or three faults overlap (%(default)s)")
    add("--seed", type=positive, help="chooses the overlapping faults (random)")
    add("--seconds", type=positive, default=20, help="the least time between the starts of events (%(default)s)")
    add("--fault-seconds", type=positive, default=15, help="the length of a fault (%(default)s)")
    add("--outage-seconds", type=positive, default=600, help="the length of the long outage (%(default)s)")
    add("--rate", type=positive, default=330, help="requests a second (%(default)s)")
    add("--memory-mib", type=positive, default=64 * SHARDS, help="the memory budget of a server (%(default)s)")
    add("--data-times", type=float, default=2.5, help="a server's data as a multiple of that budget (%(default)s)")
    add("--directory", default=volumes.IN_MEMORY, help="where the servers store their data (%(default)s)")
    add("--again", action="store_true", help="discard the saved results of this run")
    add("--document", action="store_true", help="write the table and the plot into the manual")
    options = parser.parse_args()
    if options.data_times <= 0:
        parser.error("--data-times must be above 0")
    if UPGRADE in options.events and not options.previous:
        parser.error(f"the event {UPGRADE} needs --previous")
    return options


def results_directory(options: argparse.Namespace) -> Path:
    """Each binary, schedule and version of this tool has its own results and logs."""
    sources = [machine.fingerprint(path) for path in sorted(Path(__file__).parent.rglob("*.py"))]
    run = vars(options) | {"binary": machine.fingerprint(options.binary), "again": None, "document": None}
    run["previous"] = options.previous and machine.fingerprint(options.previous)
    return Path(installers.DIRECTORY, f"availability-{hashlib.sha256(repr([run, sources]).encode()).hexdigest()[:10]}")


def rehearse(options: argparse.Namespace, directory: Path) -> record.Record:
    packages.provide({"ip": "iproute2", "tc": "iproute2", "iptables": "iptables", "nsenter": "util-linux", "gcc": "gcc"})
    programs = libraries.install()
    # Otherwise redis-py would parse all of the system's authorities for each new connection, here and in its relays.
    os.environ["SSL_CERT_FILE"] = os.devnull
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    with volumes.with_journal(options.directory) as mounted:
        disk = f"{machine.disk(mounted)} in {options.directory}, with {volumes.SYNC_MS} ms added to each sync"
    facts = machine.facts(options, {}) | {"disk": disk, "clients": ", ".join(programs)}
    del facts["peers"], facts["rounds"]
    if options.previous:
        facts["upgraded from"] = machine.said(options.previous, "--version")
    results = record.Record(facts=facts, seed=options.seed or random.randrange(1, 1_000_000))
    print(f"The seed is {results.seed}.", flush=True)
    Schedule(options, programs, directory, results).run()
    return results


def main() -> int:
    options = parse()
    leave_on_signals()
    directory = results_directory(options)
    print(f"The plot, the servers' logs, and the failed, slow and wrong requests are in {directory}.", flush=True)
    results = record.load(directory / RESULTS)
    # An interrupted run starts over, because growth shows only on one cluster. But it must not forget a loss.
    has_failed = any(tally.wrong_sessions or tally.problem for tally in results.tallies)
    if options.again or not (has_failed or len(results.tallies) == len(plan(options))):
        results = rehearse(options, directory)
    else:
        print("These are saved results. --again repeats the run.")
    violations = summary.violations(results)
    load = (f"The regions were {ROUND_TRIP_MS} ms apart, and the clocks were wrong by up to {max(map(abs, CLOCK_ERRORS_MS))} ms. "
            f"Each server had {SHARDS} shards, {stored_sessions(options):,} sessions and a memory budget of "
            f"{options.memory_mib} MiB.\nThe clients sent {options.rate} requests a second. A fault lasted "
            f"{options.fault_seconds} s, and a long outage {options.outage_seconds} s. The seed was {results.seed}.")
    report = "\n".join([summary.table(results.tallies), "", *violations, *summary.figures(results), "", load,
                        document.method("make availability", results.facts)])
    print(report)
    if results.samples:
        (directory / CHART).write_text(chart.draw(results))
    if options.document:
        if options.events != USUAL_EVENTS or len(results.tallies) < len(plan(options)) or not summary.halves(results):
            raise Trouble("--document needs a run of all events that lasts at least 30 minutes")
        shutil.copy(directory / CHART, Path(saved_run.BENCHMARKS_PAGE).parent)
        image = f"![The latency, lag, memory and disk use through the events]({CHART})"
        document.write_section(saved_run.BENCHMARKS_PAGE, MARKERS, f"{image}\n\n{report}")
    return 1 if violations else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Trouble, OSError, subprocess.SubprocessError) as error:
        print(f"availability: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
