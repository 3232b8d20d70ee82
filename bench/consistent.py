"""The cost, the latency and the failover of consistent namespaces, beside etcd with three members.

One cluster of Moim has two consistent namespaces. The keys of one are spread over all groups, and the other has one slot.
"""
import dataclasses
import statistics
import time
from argparse import Namespace
from collections import defaultdict

import document
import machine
import meter
import report
from load import Driver, await_quiet
from packages import provide
from plan import MIXES, SIZE, Subject, Test
from probes import FAULTS, latency, longest_writes
from processes import Processes
from servers import Etcd, Moim, Server

MARKERS = "<!-- consistent: begin -->", "<!-- consistent: end -->"
# Each of the 4,096 groups gets a few keys.
KEYS_MAX = 20_000
IDLE_S = 15
LATENCY_S = 0.5
ETCD, SPREAD, ONE_SLOT = "etcd", "Moim, all groups", "Moim, one slot"
KINDS = {"GET": "read", "SET": "write"}
FULL_LOAD, SAME_RATE, ONE_CLIENT = "full load", "etcd's rate", "one client"


@dataclasses.dataclass
class Run:
    """The figures of one load on one store. The latency runs know the client's CPU time, and the others the servers'."""

    rate: float
    p50_ms: float
    p99_ms: float
    failed: int = 0
    cpu_us: float | None = None
    client_us: float | None = None


# The run of each round, by kind of request, load and store.
Runs = dict[tuple[str, str, str], list[Run]]


def run_rounds(options: Namespace, subjects: list[Subject], keys: int) -> Runs:
    """`subjects` begins with etcd, whose throughput sets the rate of the second load on Moim."""
    driver = Driver(options.binary)
    runs: Runs = defaultdict(list)

    def load(subject: Subject, command: str, rate: float | None) -> Run:
        reads, writes = MIXES[command]
        test = Test(command, reads, writes, [], connections=options.connections)
        figures = driver.measure(subject, test, keys, SIZE, options.seconds, rate)
        times = figures["reads" if reads else "writes"]
        return Run(figures["ops_s"], times["p50_ms"], times["p99_ms"], figures["failed"] + figures["missed"], figures["cpu_us"])

    for subject in subjects:
        driver.fill(subject, keys, SIZE)
        await_quiet(subject.server)
    for _ in range(options.rounds):
        for command, kind in KINDS.items():
            for subject in subjects:
                runs[kind, FULL_LOAD, subject.label].append(load(subject, command, None))
            for subject in subjects[1:]:
                runs[kind, SAME_RATE, subject.label].append(load(subject, command, runs[kind, FULL_LOAD, ETCD][-1].rate))
            for subject in subjects:
                times_ms, client_us = latency(subject, command == "SET", keys, LATENCY_S)
                cuts = statistics.quantiles(times_ms, n=100, method="inclusive")
                run = Run(1e3 / statistics.mean(times_ms), cuts[49], cuts[98], client_us=client_us)
                runs[kind, ONE_CLIENT, subject.label].append(run)
    return runs


def idle_percent(servers: list[Server]) -> dict[str, float]:
    """Returns the share of a core that the busiest node of each server uses without clients."""
    def sample() -> dict[int, float]:
        return {pid: sum(meter.cpu_us([pid])) for server in servers for pid in server.pids()}

    for server in servers:
        await_quiet(server)
    before = sample()
    time.sleep(IDLE_S)
    after = sample()
    return {server.key: max(after[pid] - before[pid] for pid in server.pids()) / IDLE_S / 1e4 for server in servers}


def ratios(runs: Runs) -> str:
    """Returns Moim's figures as multiples of etcd's. Each is the median of the ratios of the rounds."""
    def row(title: str, figure: str, kind: str, load: str, goal: str) -> list[str]:
        theirs = runs[kind, FULL_LOAD if load == SAME_RATE else load, ETCD]
        medians = (statistics.median(getattr(a, figure) / getattr(b, figure) for a, b in zip(runs[kind, load, store], theirs))
                   for store in (SPREAD, ONE_SLOT))
        return [f"{title} of a {kind}, {load}", *(f"{median:.2f}" for median in medians), goal]

    rows = []
    for kind, goal in (("read", "≤ 0.2"), ("write", "≤ 0.25")):
        rows += [row("CPU", "cpu_us", kind, FULL_LOAD, goal), row("CPU", "cpu_us", kind, SAME_RATE, ""),
                 row("median latency", "p50_ms", kind, ONE_CLIENT, "< 1"), row("p99 latency", "p99_ms", kind, ONE_CLIENT, "< 1")]
    return report.table(["Moim / etcd", "all groups", "one slot", "goal"], rows)


def details(runs: Runs) -> str:
    def median(rounds: list[Run], figure: str, digits: int) -> str:
        known = [getattr(run, figure) for run in rounds if getattr(run, figure) is not None]
        return report.number(statistics.median(known) if known else None, digits)

    columns = {"server CPU µs": ("cpu_us", 0), "client CPU µs": ("client_us", 0), "requests/s": ("rate", 0),
               "p50 ms": ("p50_ms", 2), "p99 ms": ("p99_ms", 2)}
    rows = [[f"{kind}, {load}: {store}", *(median(rounds, *column) for column in columns.values()),
             report.number(sum(run.failed for run in rounds), 0)] for (kind, load, store), rounds in runs.items()]
    return report.table(["load and store", *columns, "failed"], rows)


def measure(options: Namespace, command: str, page: str) -> str:
    """Returns the tables. With `--document`, it also writes the figures into the page, without the goals."""
    provide(Etcd.programs)
    etcd, moim = Etcd("etcd", ETCD), Moim("moim", "Moim", options.binary, settings={"NODE_ENGINE": options.engine})
    moim.flags = ["--namespace", "spread:mode=consistent,n=3", "--namespace", "single:mode=consistent,n=3,slots=one"]
    subjects = [Subject("etcd", ETCD, etcd), Subject("spread", SPREAD, moim, ["--namespace", "spread"]),
                Subject("single", ONE_SLOT, moim, ["--namespace", "single"])]
    keys = min(options.keys, KEYS_MAX)
    with Processes(options.directory) as processes:
        etcd.start(processes)
        moim.start(processes)
        runs = run_rounds(options, subjects, keys)
        idle = idle_percent([etcd, moim])
        rows = [["idle CPU of a node, % of a core", *(f"{idle[server.key]:.2f}" for server in (etcd, moim, moim)), "< 2"]]
        for fault in FAULTS:
            pauses = longest_writes(etcd, subjects[:1], fault, keys) + longest_writes(moim, subjects[1:], fault, keys)
            rows.append([f"longest write when a node is {fault}, s", *(f"{pause:.2f}" for pause in pauses), "about 1"])
    facts = {**machine.facts(options, Etcd.programs), "keys": f"{keys:,} in each store, with values of {SIZE:,} bytes"}
    headings = ["figure", ETCD, SPREAD, ONE_SLOT]
    if options.document:
        without_goals = report.table(headings, [row[:-1] for row in rows])
        document.write_section(page, MARKERS, "\n".join([without_goals, details(runs), document.method(command, facts)]))
    return "\n".join([ratios(runs), report.table([*headings, "goal"], rows), details(runs), report.facts(facts)])
