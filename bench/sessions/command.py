"""Measures what sessions cost in CPU time and disk writes, and checks `moim plan` against three other loads.

    make bench ARGS="--sessions"                   the disk writes and the check: five minutes
    make bench ARGS="--sessions --only check"      only the check: three minutes
    make bench ARGS="--sessions --refit"           the disk writes, and new prices for the planner: eight minutes

The check asks the planner of the measured program, and fails if it errs by more than 30 %. After --refit, run
`make reference` and then the check. That corrects the disk writes. The level of the CPU time comes from the simulator,
which docs/internals/large-clusters.md describes.
"""
import argparse
import dataclasses
import json
import os
import subprocess
import sys

import document
import report
import saved_run
from installers import ROOT
from processes import Trouble
from results import Results

from sessions import fitting
from sessions.runs import MEMTABLE_BYTES, Load, Run, run_load

PRICES = os.path.join(ROOT, "crates/moim-tools/src/capacity/prices.txt")
ERROR_MAX = 0.3
RATE_SHARE_MIN = 0.9
LOG_MEMTABLES = 8
# A request's price comes from one or two saturating loads, so each of those takes a median.
SATURATED_ROUNDS = 3

# Each of these loads lasts for several compactions.
WRITES = {
    "save a string": Load(saves=3000, seconds=22),
    "refresh a string": Load(refreshes=3000, seconds=20),
    "save a hash": Load(saves=2000, is_hash=True, seconds=22),
    "refresh a hash": Load(refreshes=2000, is_hash=True, seconds=20),
}
FITTED = [
    *WRITES.values(),
    Load(memtables=1, seconds=5),
    Load(reads=1500, seconds=4),
    Load(reads=15000, seconds=4),
    Load(saves=500, seconds=5),
    Load(reads=2500, saves=500, seconds=5),
    Load(reads=10000, saves=2000),
    Load(reads=9000, is_hash=True, seconds=4),
    Load(reads=5000, saves=1000, is_hash=True),
    Load(reads=2500, saves=500, nodes=9, memtables=3),
    Load(reads=2500, saves=500, nodes=9, memtables=3, is_plain=True),
    Load(reads=80_000, saves=16_000, nodes=9, memtables=3, seconds=1, saturates=True),
    Load(reads=80_000, saves=16_000, nodes=9, memtables=3, seconds=1, saturates=True, is_plain=True),
    Load(reads=100_000, seconds=1, saturates=True),
    Load(saves=40_000, seconds=1, saturates=True),
    Load(reads=80_000, is_hash=True, seconds=1, saturates=True),
    Load(saves=20_000, is_hash=True, seconds=1, saturates=True),
]
CHECKED = [
    Load(reads=4000, saves=4000, pair_bytes=1000, memtables=8, seconds=25),
    Load(reads=3000, saves=1500, nodes=6, memtables=3, is_plain=True, seconds=25),
    # This load is light, so that no constant passes the check.
    Load(reads=400, saves=200, pair_bytes=3000, is_hash=True, is_plain=True, seconds=40),
]


def measure(loads: list[Load], options: argparse.Namespace, saved: Results) -> list[Run]:
    runs = []
    for number, load in enumerate(loads, 1):
        print(f"bench: {number} of {len(loads)}: {load.label()}", file=sys.stderr)
        found = [it["run"] for it in saved.records if it["kind"] == "run" and Load(**it["run"]["load"]) == load]
        rounds = SATURATED_ROUNDS if load.saturates else 1
        found = [] if options.fresh else found[-rounds:]
        while len(found) < rounds:
            found.append(dataclasses.asdict(run_load(load, options.binary, options.directory)))
            saved.add(kind="run", run=found[-1])
        found.sort(key=lambda run: run["cpu_us"] / max(1, run["reads"] + run["writes"]))
        runs.append(Run(**found[rounds // 2] | {"load": load}))
        rate_min = RATE_SHARE_MIN * (load.reads + load.saves + load.refreshes)
        if runs[-1].reads + runs[-1].writes < rate_min and not load.saturates:
            print("bench: this load missed its rate; a saturated machine understates the costs", file=sys.stderr)
    return runs


def writes_table(runs: list[Run]) -> str:
    rows = []
    for name, load in WRITES.items():
        run = next(run for run in runs if run.load == load)
        parts = run.log_bytes, run.disk_bytes - run.log_bytes - run.table_bytes, run.table_bytes, run.disk_bytes
        rows.append([name, *(f"{round(run.per_copy(part), -1):,.0f}" for part in parts), f"{run.writes:,.0f}"])
    return report.table(["bytes for each copy", "log records", "padding", "tables", "total", "at requests/s"], rows)


def planned(program: str, run: Run) -> tuple[float, float]:
    """Returns the CPU time and the disk bytes that the planner expects of all nodes in one second."""
    load = run.load

    def usage(keys: float) -> dict[str, float]:
        flags = (f"plan --json --cores 1 --servers {load.nodes} --keys {keys:.0f} --value-size {load.pair_bytes} "
                 f"--reads {run.reads:.0f} --writes {run.writes:.0f}").split()
        flags += ["--hashes"] * load.is_hash + ["--plain-clients" if load.is_plain else "--cluster-clients"]
        answer = subprocess.run([program, *flags], capture_output=True, text=True, check=False)
        if answer.returncode:
            raise Trouble(f"moim plan failed: {answer.stdout}{answer.stderr}")
        return json.loads(answer.stdout)["usage"]

    # The planner assumes memory tables of the usual size, so it gets proportionally more keys.
    scaled = usage(load.keys() * usage(1)["log_bytes"] / LOG_MEMTABLES / MEMTABLE_BYTES)
    return scaled["processors_used"] * 1e6 * load.nodes, scaled["disk_bytes_per_second_max"] * load.nodes


def check_table(runs: list[Run], plans: list[tuple[float, float]]) -> tuple[str, float]:
    """Returns the table and the largest error."""
    rows, errors = [], []
    for run, plan in zip(runs, plans, strict=True):
        row = [dataclasses.replace(run.load, reads=round(run.reads), saves=round(run.writes)).label()]
        for measured, expected in zip((run.cpu_us, run.disk_bytes), plan, strict=True):
            errors.append(expected / measured - 1)
            row += [f"{measured / 1e6:.2f}", f"{expected / 1e6:.2f}", f"{errors[-1] * 100:+.0f} %"]
        rows.append(row)
    heading = ["load", "cores", "planned", "error", "disk MB/s", "planned", "error"]
    return report.table(heading, rows), max(map(abs, errors))


def refit(runs: list[Run]) -> None:
    prices = fitting.fit(runs)
    rows = [[run.load.label(), f"{run.reads + run.writes:,.0f}", f"{run.cpu_us / 1e6:.2f}",
             f"{fitting.cpu_us(prices, run) / 1e6:.2f}"] for run in runs if not run.load.refreshes]
    print(report.table(["load", "requests/s", "cores", "fitted"], rows))
    if prices["forward_us"] < prices["string_read_us"] / 10:
        raise Trouble("the runs show no cost of plain clients; repeat them with --fresh on a quiet machine")
    with open(PRICES, "w") as out:
        out.writelines(f"{name} {round(float(f'{price:.3g}'), 2):g}\n" for name, price in prices.items())
    print(f"written: {PRICES}; run `make reference`, and then the check")


def main(arguments: list[str]) -> None:
    flags = saved_run.parser("sessions", __doc__)
    parts = flags.add_mutually_exclusive_group()
    parts.add_argument("--only", choices=["writes", "check"], help="measure only the loads of this table")
    parts.add_argument("--refit", action="store_true", help="write the planner's prices")
    flags.add_argument("--planner", metavar="PROGRAM", help="check the planner of this program instead")
    options = flags.parse_args(arguments)
    saved = saved_run.results("sessions", options)

    def publish(name: str, table: str) -> None:
        print(table)
        if options.document:
            method = document.method('make bench ARGS="--sessions --document"', saved.machine()["facts"])
            markers = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
            document.write_section(saved_run.BENCHMARKS_PAGE, markers, f"{table}\n{method}")

    if options.only != "check":
        runs = measure(FITTED if options.refit else list(WRITES.values()), options, saved)
        publish("sessions", writes_table(runs))
    if options.refit:
        refit(runs)
    elif options.only != "writes":
        runs = measure(CHECKED, options, saved)
        table, error = check_table(runs, [planned(options.planner or options.binary, run) for run in runs])
        publish("planner", table)
        if error > ERROR_MAX:
            raise Trouble(f"the planner errs by {error:.0%}, and the limit is {ERROR_MAX:.0%}; --help says how to correct it")
