"""The CPU time of every family of commands, on small and large inputs, beside Valkey and Kvrocks.

Each store runs three servers that sync every write. A figure is the CPU time of all servers for one call, less their idle
time. The stores take turns, and the median round counts. The last two columns are Moim's bytes for one call.
On a busy machine a single figure can be twice too high, so repeat a row before you believe it.
To add a row, add a line to bench/commands/calls.txt.
"""
import argparse
import contextlib
import math
import os
import re
import resource
import shlex
import signal
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator

import document
import machine
import report
import saved_run
from alternatives import Kvrocks, Valkey
from packages import provide
from processes import Processes, Trouble
from results import Results

from commands import tables
from commands.link import Refused, Unsupported
from commands.load import Load
from commands.rows import ROWS, Row
from commands.stores import Store
from commands.tables import BESIDE, KVROCKS, MOIM, VALKEY, Record

MARKERS = "<!-- commands: begin -->", "<!-- commands: end -->"
WARM_UP_S = 0.002
# A call that takes this long needs only one round after its warm-up.
SLOW_CALL_US = 250_000
PROFILED_S = 0.6
# The idle rate of the stores is measured again after this many rows.
IDLE_ROWS = 40


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = saved_run.parser("commands", __doc__)
    add = parser.add_argument
    add("--rows", default="", metavar="REGEX", help="only the rows whose NAME/SIZE matches, as in '^pfadd/'")
    add("--sizes", type=lambda text: [int(it) for it in text.split(",")], metavar="N,…", help="replaces the rows' sizes")
    add("--beside", type=os.path.abspath, metavar="PROGRAM", help="also measure this program of Moim")
    add("--without", type=lambda text: text.split(","), default=[], metavar="NAME,…", help="leave out valkey or kvrocks")
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=0.02, help="the CPU time of a round")
    add("--minutes", type=float, default=math.inf, help="begin no row after this time; the next run resumes")
    add("--perf", metavar="DIRECTORY", help="profile Moim for each row; `perf report -i FILE` shows a profile")
    options = parser.parse_args(arguments)
    if unknown := set(options.without) - {VALKEY, KVROCKS}:
        parser.error(f"--without: {min(unknown)} is neither valkey nor kvrocks")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if options.beside and not os.path.isfile(options.beside):
        parser.error(f"--beside: {options.beside} does not exist")
    return options


def name_of_run(options: argparse.Namespace) -> str:
    """Only rows that were measured in the same way share a file."""
    beside = [f"beside-{machine.fingerprint(options.beside)}"] if options.beside else []
    without = [f"no-{name}" for name in sorted(set(options.without))]
    return "-".join(["commands", f"{options.rounds}x{options.seconds:g}s", *beside, *without])


def profile(load: Load, path: str) -> None:
    pids = ",".join(map(str, load.store.server.pids()))
    command = ["perf", "record", "-q", "-e", "cpu-clock", "-F", "3000", "-N", "-B", "--no-bpf-event", "-o", path, "-p", pids]
    with subprocess.Popen(command) as recorder:
        try:
            time.sleep(1)
            cpu_s, end = load.store.cpu_s(), time.monotonic() + 10
            while load.store.cpu_s() < cpu_s + PROFILED_S and time.monotonic() < end:
                if load.before:
                    load.before()
                load.turn()
        finally:
            recorder.send_signal(signal.SIGINT)


def measure(row: Row, n: int, stores: dict[str, Store], options: argparse.Namespace) -> Record:
    """A store that fails has an error instead of a figure."""
    loads: dict[str, Load] = {}
    errors: dict[str, str] = {}

    @contextlib.contextmanager
    def noting_errors(key: str) -> Iterator[None]:
        try:
            yield
        except Unsupported:
            pass
        except (Refused, OSError, subprocess.SubprocessError) as error:
            errors[key] = str(error) or type(error).__name__

    for key, store in stores.items():
        with noting_errors(key):
            loads[key] = row.load(store, n, *row.arguments)
    ours, calls = loads.get(MOIM), 0
    traffic = ours.store.traffic() if ours and not ours.before else []
    figures: dict[str, list[float]] = defaultdict(list)
    runs_once = any(load.runs_once for load in loads.values())
    for number in [1] if runs_once else range(options.rounds + 1):
        for key in [key for key in loads if key not in errors]:
            with noting_errors(key):
                figure, count = loads[key].round(options.seconds if number else WARM_UP_S)
                figures[key] += [figure] if number else []
                calls += count if key == MOIM else 0
        if any(figure > SLOW_CALL_US for rounds in figures.values() for figure in rounds):
            break
    counted = [(new - old) / calls for old, new in zip(traffic, ours.store.traffic())] if ours and calls else []
    if options.perf and ours and MOIM not in errors and not runs_once:
        profile(ours, os.path.join(options.perf, f"{row.name}-{n}.data"))
    for load in loads.values():
        load.close()
        load.store.settle(2)
    return {"name": f"{row.name}/{n}", "group": row.kind(n), "weight": row.weight, "bytes": counted, "errors": errors,
            "is_timed": all(load.is_timed for load in loads.values()),
            "figures": {key: statistics.median(rounds) for key, rounds in figures.items() if key not in errors}}


def start_stores(options: argparse.Namespace, processes: Processes) -> dict[str, Store]:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    keys = [MOIM, *([BESIDE] if options.beside else []), *(key for key in (VALKEY, KVROCKS) if key not in options.without)]
    return {key: Store(key, options.beside if key == BESIDE else options.binary, processes) for key in keys}


def saved_rows(results: Results) -> dict[str, Record]:
    """A row in which Moim has failed does not count, so the next run repeats it."""
    return {it["name"]: it for it in results.records if it["kind"] == "row" and MOIM in it["figures"]}


def run_missing(chosen: dict[str, tuple[Row, int]], options: argparse.Namespace, results: Results) -> None:
    """Measures the rows that have no saved result, and saves each one."""
    missing = [chosen[name] for name in chosen if options.fresh or name not in saved_rows(results)]
    if not missing:
        return
    programs = {**({} if VALKEY in options.without else Valkey.programs), **({} if KVROCKS in options.without else Kvrocks.programs)}
    provide({**programs, **({"npm": "npm"} if any(row.name == "bullmq" for row, _ in missing) else {})})
    results.add(kind="peers", text=", ".join(filter(None, map(machine.version, sorted(programs)))) or "none")
    end = time.monotonic() + 60 * options.minutes
    with Processes(options.directory) as processes:
        stores = start_stores(options, processes)
        print(tables.heading(list(stores)))
        for count, (row, n) in enumerate(missing):
            if time.monotonic() > end:
                return
            for store in stores.values() if count % IDLE_ROWS == 5 else []:
                store.note_idle()
            record = measure(row, n, stores, options)
            results.add(kind="row", **record)
            print(tables.line(record, list(stores)), flush=True)


def repeating_command(options: argparse.Namespace) -> str:
    words = ["--commands", *(["--rows", options.rows] if options.rows else []),
             *(["--without", ",".join(options.without)] if options.without else []), "--document"]
    return f'make bench ARGS="{shlex.join(words)}"'


def main(arguments: list[str]) -> None:
    options = parse(arguments)
    chosen = {name: (row, n) for row in ROWS for n in options.sizes or row.sizes()
              if re.search(options.rows, name := f"{row.name}/{n}")}
    if not chosen:
        raise Trouble(f"--rows: no row matches {options.rows}; bench/commands/calls.txt and rows.py have their names")
    results = saved_run.results(name_of_run(options), options)
    run_missing(chosen, options, results)
    saved = saved_rows(results)
    records = [saved[name] for name in chosen if name in saved]
    peers = [record["text"] for record in results.records if record["kind"] == "peers"]
    facts = {**results.machine()["facts"], "peers": peers[-1],
             "rounds": f"{options.rounds} of {options.seconds:g} s of CPU time, medians"}
    print("\n".join(["", tables.by_kind(records), *tables.memory(records), report.facts(facts)]))
    if len(records) < len(chosen):
        raise Trouble(f"{len(chosen) - len(records)} rows have no result; run again to measure them")
    if options.document:
        records = list(map(tables.without_beside, records))
        parts = [tables.by_kind(records), *tables.leases(records), *tables.memory(records)]
        document.write_section(saved_run.PAGE, MARKERS, "\n".join([*parts, document.method(repeating_command(options), facts)]))
