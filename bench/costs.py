"""The CPU time of common requests and the memory of small keys, beside Valkey and Kvrocks with the same durability.

Moim runs twice: with its defaults, and with read leases. All stores run at the same time, and each round loads them in turn.
"""
import contextlib
import dataclasses
import functools
import math
import os
import statistics
import subprocess
import sys
import time
from argparse import Namespace
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import document
import machine
import meter
import report
import workloads
from alternatives import Kvrocks, Replicated, Valkey
from installers import provide_npm_packages
from packages import provide
from processes import Processes, Trouble
from results import Results
from servers import Moim, Server
from workloads import KINDS, LOADS, NODES, Load

MARKERS = "<!-- costs: begin -->", "<!-- costs: end -->"
MOIM, LEASES, VALKEY, KVROCKS = STORES = ("Moim", "with leases", "Valkey", "Kvrocks")
JOBS = "BullMQ job"
NPM_PACKAGES = ["bullmq@6.9.14", "ioredis@6.2.0"]
JOBS_PROGRAM = os.path.join(os.path.dirname(os.path.abspath(__file__)), "jobs.js")
# BullMQ needs a database whose keys share a slot.
JOBS_DATABASE = 1
# The default length of one run.
SECONDS = 0.6
# The loads use this many of the keys.
USED_KEYS_MAX = 10_000
# A run ends when its store has used less than this part of a core for one interval.
QUIET_PART, QUIET_INTERVAL_S, QUIET_INTERVALS_MAX = 0.2, 0.05, 100
# The owners of a group finish its last vote within this time after the write.
LAST_VOTE_S = 0.25
# Kvrocks sometimes never sends its reply to `WAIT`. Its run is repeated if it takes this many times its planned length.
STALLED_FACTOR, STALLED_RUNS_MAX = 5, 10
# Any run is stuck if it takes this much longer.
STUCK_S = 60


@dataclasses.dataclass
class Run:
    """The CPU time of one operation, and the operations per second."""

    cpu_us: float
    rate: float


# The rounds of each load, by store.
Runs = dict[str, dict[str, list[Run]]]


def cpu_s(server: Server) -> float:
    """Reads the CPU clocks of the store's processes, which are finer than the ticks in /proc."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in server.pids())


def await_quiet(server: Server) -> None:
    for _ in range(QUIET_INTERVALS_MAX):
        before = cpu_s(server)
        time.sleep(QUIET_INTERVAL_S)
        if cpu_s(server) - before < QUIET_PART * QUIET_INTERVAL_S:
            return


def timed(server: Server, work: Callable[[], tuple[int, float]], writes: bool) -> Run:
    """Measures `work`, which returns its operations and seconds. The work that writes leave behind counts too."""
    before = cpu_s(server)
    operations, seconds = work()
    if operations <= 0:
        raise Trouble(f"{server.label} completed no operation; raise --seconds")
    if writes:
        time.sleep(LAST_VOTE_S if isinstance(server, Moim) else 0)
        await_quiet(server)
    return Run((cpu_s(server) - before) * 1e6 / operations, operations / seconds)


def timed_without_stall(server: Server, send: Callable[[float], tuple[int, float]], writes: bool, seconds: float) -> Run:
    """Measures `send`, which takes a timeout and should need about `seconds`."""
    for _ in range(STALLED_RUNS_MAX if server.label == KVROCKS else 0):
        with contextlib.suppress(subprocess.TimeoutExpired):
            return timed(server, lambda: send(STALLED_FACTOR * seconds), writes)
    try:
        return timed(server, lambda: send(STALLED_FACTOR * seconds + STUCK_S), writes)
    except subprocess.TimeoutExpired as error:
        raise Trouble(f"{server.label} did not finish a load within {error.timeout:g} s; run again to resume") from None


def fill(server: Server, keys: int) -> dict[str, float]:
    """Creates all keys. Returns the growth of resident memory for one copy of each kind of key.

    The first fifth of the keys is not counted, because buffers and the state of each partition grow with it.
    """
    growth, uncounted = {}, keys // 5
    for command in KINDS.values():
        workloads.fill(server, map(command, range(uncounted)))
    for kind, command in KINDS.items():
        before = meter.resident_bytes(server.pids())
        workloads.fill(server, map(command, range(uncounted, keys)))
        await_quiet(server)
        growth[kind] = (meter.resident_bytes(server.pids()) - before) / NODES / (keys - uncounted)
    workloads.prepare(server, min(keys, USED_KEYS_MAX))
    return growth


def run_load(load: Load, servers: list[Moim | Replicated], options: Namespace) -> dict[str, list[Run]]:
    """Each run takes its number of operations from the rate of the run before. The first run is not counted."""
    keys = min(options.keys, USED_KEYS_MAX)
    runs: dict[str, list[Run]] = defaultdict(list)
    for number in range(1 + options.rounds):
        for server in servers:
            if server.label == LEASES and load.first_read:
                workloads.read_everywhere(server, load.first_read, keys)
            rate = runs[server.label][-1].rate if number else 100 if load.is_alone else 1_000
            send = functools.partial(workloads.send, server, load, rate * options.seconds, keys, options.connections)
            runs[server.label].append(timed_without_stall(server, send, load.writes and number > 0, options.seconds))
    return {store: rounds[1:] for store, rounds in runs.items()}


def run_jobs(servers: list[Moim | Replicated], options: Namespace, modules: str) -> dict[str, list[Run]]:
    seconds = math.ceil(2 * options.seconds)

    def run_on(server: Server) -> Run:
        url = f"redis://{server.addresses[0]}/{JOBS_DATABASE}"
        command = ["node", JOBS_PROGRAM, url, str(seconds), "0" if isinstance(server, Moim) else "1"]

        def send(timeout_s: float) -> tuple[int, float]:
            return int(workloads.run(command, modules=modules, timeout_s=timeout_s)), seconds

        return timed_without_stall(server, send, writes=True, seconds=seconds)

    runs: dict[str, list[Run]] = defaultdict(list)
    for server in [server for server in servers if server.label != KVROCKS] * options.rounds:
        runs[server.label].append(run_on(server))
    return runs


def medians(by_store: dict[str, list[Run]], figure: str, digits: int) -> list[str]:
    return [report.number(statistics.median(getattr(run, figure) for run in by_store[store]), digits)
            if store in by_store else "–" for store in STORES]


def cpu_table(runs: Runs) -> str:
    def ratio(by_store: dict[str, list[Run]], upper: str, lower: str) -> str:
        cells = dict(zip(STORES, medians(by_store, "cpu_us", 1)))
        return report.ratio(cells[upper], cells[lower])

    pairs = [(MOIM, VALKEY), (LEASES, VALKEY), (MOIM, KVROCKS)]
    rows = [[name, *medians(by_store, "cpu_us", 1), *(ratio(by_store, *pair) for pair in pairs)]
            for name, by_store in runs.items()]
    return report.table(["CPU µs/operation", *STORES, *(" / ".join(pair) for pair in pairs)], rows)


def servers_of(options: Namespace) -> list[Moim | Replicated]:
    moim, leases = (Moim(key, label, options.binary, settings={"NODE_ENGINE": options.engine})
                    for key, label in (("moim", MOIM), ("leases", LEASES)))
    jobs = f"{JOBS_DATABASE}:slots=one"
    moim.flags = ["--namespace", jobs]
    leases.flags = ["--namespace", f"{jobs},read_leases=true", "--namespace", "0:read_leases=true"]
    servers: list[Moim | Replicated] = [moim, leases, Valkey("valkey", VALKEY), Kvrocks("kvrocks", KVROCKS)]
    return [server for server in servers if server.key not in options.without]


def saved(results: Results, kind: str) -> dict[str, Any]:
    return {record["name"]: record["figures"] for record in results.records if record["kind"] == kind}


def run_missing(options: Namespace, results: Results) -> None:
    """Measures the loads that have no saved result, and saves each one."""
    missing = [name for name in [*LOADS, JOBS] if name not in saved(results, "load")]
    if not missing:
        return
    servers = servers_of(options)
    peers = {program: package for server in servers for program, package in server.programs.items()}
    provide({**peers, **workloads.PROGRAMS, "npm": "npm"})
    modules = provide_npm_packages(NPM_PACKAGES)
    if not results.machine():
        results.add(kind="machine", facts=machine.facts(options, peers))
    with Processes(options.directory) as processes:
        for server in servers:
            print(f"bench: filling {server.key}", file=sys.stderr)
            server.start(processes)
            results.add(kind="memory", name=server.label, figures=fill(server, options.keys))
        for name in missing:
            runs = run_jobs(servers, options, modules) if name == JOBS else run_load(LOADS[name], servers, options)
            figures = {store: [dataclasses.asdict(run) for run in rounds] for store, rounds in runs.items()}
            results.add(kind="load", name=name, figures=figures)
            print(f"bench: {name}: {' / '.join(medians(runs, 'cpu_us', 1))} µs", file=sys.stderr)


def measure(options: Namespace, command: str, page: str, results: Results) -> str:
    """Returns the tables. With `--document`, it also writes those of CPU time and memory into the page."""
    print(f"bench: results are saved in {results.path}; --fresh discards them", file=sys.stderr)
    run_missing(options, results)
    runs = {name: {store: [Run(**run) for run in rounds] for store, rounds in figures.items()}
            for name, figures in saved(results, "load").items()}
    memory = saved(results, "memory")
    rates = [[name, *medians(by_store, "rate", 0)] for name, by_store in runs.items()]
    sizes = [[kind, *(report.number(memory.get(store, {}).get(kind), 0) for store in STORES)] for kind in KINDS]
    facts = {**results.machine()["facts"],
             "keys": f"{options.keys:,} of each kind, of which the loads use {min(options.keys, USED_KEYS_MAX):,}"}
    tables = [cpu_table(runs), report.table(["bytes of memory for one copy of", *STORES], sizes)]
    if options.document:
        document.write_section(page, MARKERS, "\n".join([*tables, document.method(command, facts)]))
    return "\n".join([*tables, report.table(["operations/s", *STORES], rates), report.facts(facts)])
