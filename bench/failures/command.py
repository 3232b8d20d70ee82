"""Fails one server of each store under load, or splits five. Counts lost writes, wrong replies, repeats, errors and waits.

It also runs 18 clients of six Redis libraries against Moim. `--libraries` runs only those, in three minutes.

The whole run takes about 20 minutes. It needs root, because each server and client gets a network namespace.
Each result is saved at once. Runs of one binary share their results, so you can measure one store at a time.
Use `make bench PROFILE=dist` for those runs if `--document` is to publish them.
"""
import argparse
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import document
import saved_run
from packages import provide
from processes import Processes, Trouble
from results import Results

from failures import cassandra_store, moim_store, network, output, trial, valkey_stores
from failures.faults import FAULTS, SPLIT, SPLIT_SERVERS
from failures.libraries import trials as libraries
from failures.store import Store
from failures.worker import CLIENTS

MARKERS = "<!-- failures: begin -->", "<!-- failures: end -->"
PLOT = "performance-failures.svg"
STORES: dict[str, type[Store]] = {
    "moim": moim_store.Moim,
    "moim-cluster": moim_store.MoimCluster,
    "valkey": valkey_stores.Sentinel,
    "valkey-wait": valkey_stores.SyncedSentinel,
    "valkey-cluster": valkey_stores.Cluster,
    "cassandra": cassandra_store.Cassandra,
}


def latest(results: Results) -> dict[tuple[str, str], dict[str, Any]]:
    """Returns the last result for each store and fault, in the order of `STORES`."""
    return {(store, it["fault"]): it for store in STORES for it in results.records if it.get("store") == store}


def measure(missing: dict[str, list[str]], options: argparse.Namespace, results: Results) -> None:
    """`missing` has the faults to measure for each store."""
    provide({"ip": "iproute2", "nsenter": "util-linux"})
    versions = {name: STORES[name].install() for name in missing}
    hosts = network.create(CLIENTS + max(SPLIT_SERVERS, *(kind.size for kind in STORES.values())))
    servers, clients = hosts[:-CLIENTS], hosts[-CLIENTS:]
    began_s = time.monotonic()

    def run_cluster(name: str, faults: list[str]) -> None:
        kind = STORES[name]
        used = servers[:max(kind.size, SPLIT_SERVERS if SPLIT in faults else 0)]
        with Processes(options.directory) as processes, closing(kind(processes, used, options.binary)) as store:
            store.start()
            for fault in faults:
                found = trial.run(store, fault, clients)
                results.add(kind="trial", store=name, label=kind.label, fault=fault, peers=versions[name], **found)
                print(f"bench: {time.monotonic() - began_s:.0f} s: {output.summary(results.records[-1])}",
                      file=sys.stderr)

    incomplete = set()
    for name, faults in missing.items():
        shared = [it for it in faults if STORES[name].is_reused and it != SPLIT]
        for series in filter(None, [shared, *([it] for it in faults if it not in shared)]):
            try:
                run_cluster(name, series)
            except (Trouble, OSError) as error:
                print(f"bench: {name}, {' '.join(series)}: {error}", file=sys.stderr)
                incomplete.add(name)
    if incomplete:
        raise Trouble(f"some trials of {', '.join(sorted(incomplete))} did not finish. Run again to repeat them.")


def write_document(results: Results) -> None:
    saved = latest(results)
    if absent := [store for store in STORES if any((store, fault) not in saved for fault in FAULTS)]:
        raise Trouble(f"--document also needs the results of {', '.join(absent)}. Leave out --stores and --faults.")
    trials = list(saved.values())
    peers = ", ".join(sorted({peer for it in trials for peer in it["peers"]}))
    method = document.method('make bench ARGS="--failures --document"', {**results.machine()["facts"], "peers": peers})
    Path(saved_run.PAGE).with_name(PLOT).write_text(output.svg(trials))
    picture = f"![The requests per second of each store while one server is killed, paused or cut off]({PLOT})"
    document.write_section(saved_run.PAGE, MARKERS, f"{picture}\n\n{output.table(trials)}\n{method}")


def compare_stores(options: argparse.Namespace, results: Results) -> None:
    saved = {} if options.fresh else latest(results)
    missing = {store: faults for store in options.stores or STORES
               if (faults := [it for it in FAULTS if it in (options.faults or FAULTS) and (store, it) not in saved])}
    if missing:
        measure(missing, options, results)
    trials = list(latest(results).values())
    picture = Path(f"{results.path}.svg")
    picture.write_text(output.svg(trials))
    print(f"{output.table(trials)}\nThe plot is in {picture}.")
    if options.document:
        write_document(results)


def main(arguments: list[str]) -> None:
    parser = saved_run.parser("failures", __doc__)
    parser.add_argument("--stores", nargs="+", choices=STORES, help="measure only these stores")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, help="measure only these faults of the stores")
    parser.add_argument("--libraries", nargs="*", choices=libraries.TRIALS,
                        help="measure only the Redis libraries, in these trials or in all")
    options = parser.parse_args(arguments)
    results = saved_run.results("failures", options)
    selects_stores = options.stores or options.faults
    # The libraries come first, because the stores' network has no route to the package registries.
    if options.libraries is not None or not selects_stores:
        libraries.measure(options.libraries or list(libraries.TRIALS), options, results)
        print(libraries.table(results))
        if options.document:
            libraries.write_document(results)
    if options.libraries is None or selects_stores:
        compare_stores(options, results)
