"""Measures ten reads, one save and one refresh of 2 KB sessions, beside Valkey and Kvrocks. Needs root.

    make bench                                     all four parts
    make bench ARGS="--beside PROGRAM"             also another program of Moim, such as the last release
    make bench ARGS="--only counts --without valkey kvrocks --seconds 2"

An interrupted run resumes. docs/internals/benchmarks.md describes the parts and their figures.
"""
import argparse
import os
import sys
import tempfile
from functools import partial

import document
import machine
import meter
import report
import saved_run
import volumes
from alternatives import Kvrocks, Replicated, Valkey
from packages import provide
from processes import Processes
from results import Results
from servers import SESSIONS_PRESET, Moim

from mix import client, figures, loads, tables
from mix.tables import KVROCKS, MOIM, OTHER, TABLES, VALKEY

MARKERS = "<!-- mix: begin -->", "<!-- mix: end -->"
# The sessions and the large sorted set fit into the object cache.
MEMORY_BYTES = 4 << 30


def parse(arguments: list[str]) -> argparse.Namespace:
    flags = saved_run.parser("mix", __doc__)
    add = flags.add_argument
    add("--beside", type=os.path.abspath, metavar="PROGRAM", help="also measure this program of Moim")
    add("--only", nargs="+", choices=TABLES, default=list(TABLES), metavar="PART", help="some of %(choices)s")
    add("--without", nargs="+", choices=["valkey", "kvrocks"], default=[], help="leave out these stores")
    add("--rounds", type=int, default=3, help="how often each load is timed (%(default)s)")
    add("--seconds", type=float, default=10, help="the length of the moderate mix, which scales all loads (%(default)s)")
    add("--keys", type=int, default=10_000, help="the sessions of each kind (%(default)s)")
    add("--members", type=int, default=1_000_000, help="the size of the sorted set (%(default)s)")
    options = flags.parse_args(arguments)
    if min(options.rounds, options.seconds, options.keys, options.members) <= 0:
        flags.error("--rounds, --seconds, --keys and --members must be above 0")
    if options.beside and not os.path.isfile(options.beside):
        flags.error(f"--beside: {options.beside} does not exist")
    return options


def stores(options: argparse.Namespace) -> list[Moim | Replicated]:
    programs = [("moim", MOIM, options.binary), ("other", OTHER, options.beside)]
    ours = [Moim(key, label, path, settings={"NODE_MEMORY_BYTES": MEMORY_BYTES}) for key, label, path in programs if path]
    for server in ours:
        server.flags += SESSIONS_PRESET
    peers = [Valkey("valkey", VALKEY), Kvrocks("kvrocks", KVROCKS)]
    return [*ours, *(peer for peer in peers if peer.key not in options.without)]


def open_results(options: argparse.Namespace) -> Results:
    """Each choice of stores and sizes has its own results."""
    other = [machine.fingerprint(options.beside)] if options.beside else []
    name = "-".join(map(str, ["mix", options.keys, options.members, options.seconds, *other, *sorted(options.without)]))
    results = saved_run.results(name, options)
    if options.fresh:
        os.remove(results.path)
        return saved_run.results(name, options)
    return results


def run_part(name: str, part: loads.Part, options: argparse.Namespace, results: Results) -> None:
    """Measures the rounds that have no saved result. All stores run at once, and get the same requests in turn."""
    rounds = 1 if part.counts_calls else options.rounds
    missing = [test for number in range(rounds) for test in part.loads if results.rounds(name, test) <= number]
    if not missing:
        return
    if part.counts_calls:
        provide({"perf": "linux-perf"})
    servers = stores(options)
    with (volumes.with_journal(volumes.IN_MEMORY if part.has_slow_syncs else options.directory) as directory,
          Processes(directory, volumes.slow_syncs() if part.has_slow_syncs else []) as processes):
        for server in servers:
            print(f"bench: {name}: filling {server.label}", file=sys.stderr)
            server.start(processes)
            for load in part.fills:
                client.repeat_if_stuck(partial(client.send, server, load.requests(), connections=load.connections))
            meter.await_quiet(server)
        for test in missing:
            print(f"bench: {name}: {test}", file=sys.stderr)
            load = part.loads[test]
            requests = load.requests()
            subjects = {server.label: client.repeat_if_stuck(partial(figures.measure, server, load, requests, part.counts_calls))
                        for server in servers}
            results.add(kind="round", stage=name, test=test, subjects=subjects)


def main(arguments: list[str]) -> None:
    options = parse(arguments)
    peers = {program: package for server in stores(options) for program, package in server.programs.items()}
    provide(peers)
    parts = loads.parts(options.keys, options.members, options.seconds)
    with volumes.with_journal(options.directory or tempfile.gettempdir()) as directory:
        options.directory = directory
        results = open_results(options)
        facts = machine.facts(options, peers) | results.machine()["facts"]
        for name in options.only:
            run_part(name, parts[name], options, results)
    facts["sizes"] = f"{options.keys:,} sessions of each kind, {options.members:,} members"
    rounds = (f"{results.rounds(name, results.tests(name)[-1])} of {name}" for name in results.stages())
    facts["rounds"] = f"{', '.join(rounds)}, with --seconds {options.seconds:g}"
    method = document.method('make bench ARGS="--mix --document"', facts)
    if options.beside:
        facts["beside"] = machine.program(options.beside)
    measured = [name for name in TABLES if name in results.stages()]
    details = [tables.details(results, name) for name in measured]
    print(*details, tables.aims(results, [MOIM, OTHER] if options.beside else [MOIM]), report.facts(facts), sep="\n")
    if options.document:
        # The manual shows only one program of Moim.
        published = [tables.details(results, name, without=OTHER) for name in measured if not parts[name].counts_calls]
        document.write_section(saved_run.BENCHMARKS_PAGE, MARKERS, "\n".join([*published, method]))
