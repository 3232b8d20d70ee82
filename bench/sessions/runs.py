"""Runs one load of sessions on a new cluster, and measures its CPU time and the bytes that reach the disks.

The memory tables are far smaller than in production, so that flushes and compactions repeat within seconds. Their
cost for each write depends on the ratio of a node's data to its memory table, and the loads keep that ratio realistic.
"""
import contextlib
import dataclasses
import re
import shutil
import time
from collections.abc import Callable

import meter
from processes import Processes, Trouble
from servers import SESSIONS_PRESET, Moim, fetch

from sessions.clients import Clients, Request, Sessions

COPIES = 3
MEMTABLE_BYTES = 2 << 20
# With less free space, the engine compacts more often.
FREE_BYTES_MIN = 2 << 30
FILL_RATE = 8000
FILL_ATTEMPTS = 4
FAILED_SHARE_MAX = 0.01
METRICS = {"log_bytes": "log_bytes", "table_bytes": "compaction_written_bytes", "syncs": "log_syncs"}


@dataclasses.dataclass(frozen=True)
class Load:
    """The rates are for the whole cluster. `memtables` is the size of a node's data, in memory tables."""
    reads: int = 0
    saves: int = 0
    refreshes: int = 0
    is_hash: bool = False
    is_plain: bool = False
    nodes: int = 3
    memtables: float = 5
    pair_bytes: int = 2000
    seconds: float = 8
    # Whether the rate is meant to exceed what the machine can serve.
    saturates: bool = False

    def keys(self) -> int:
        return round(self.memtables * MEMTABLE_BYTES / self.pair_bytes * self.nodes / COPIES)

    def label(self) -> str:
        rates = {"reads": self.reads, "saves": self.saves, "refreshes": self.refreshes}
        mix = " and ".join(f"{rate:,} {name}/s" for name, rate in rates.items() if rate) or "no requests"
        return (f"{self.nodes} nodes, {'plain' if self.is_plain else 'cluster'} clients, "
                f"{'hashes' if self.is_hash else 'strings'} of {self.pair_bytes / 1000:g} KB, {mix}")


@dataclasses.dataclass(frozen=True)
class Run:
    """What all nodes together did in one second. The writes are saves and refreshes."""
    load: Load
    reads: float
    writes: float
    cpu_us: float
    disk_bytes: float
    log_bytes: float
    table_bytes: float
    syncs: float

    def per_copy(self, amount: float) -> float:
        return amount / self.writes / COPIES


def counters(server: Moim) -> dict[str, float]:
    text = "".join(fetch(f"http://{http}/metrics") for http in server.https)
    return {name: sum(map(float, re.findall(rf"^moim_storage_{metric}_total\S* (\S+)$", text, re.MULTILINE)))
            for name, metric in METRICS.items()} | {"disk_bytes": meter.transferred_bytes(server.pids())[1]}


def write_all(clients: Clients, sessions: Sessions, write: Callable[[bytes], Request]) -> None:
    for attempt in range(FILL_ATTEMPTS):
        clients.errors.clear()
        clients.send(map(write, sessions.names()), FILL_RATE >> attempt)
        if not clients.errors:
            return
    raise Trouble(f"the sessions could not be written: {clients.errors[0]!r}")


def run_load(load: Load, binary: str, directory: str | None) -> Run:
    server = Moim("moim", "Moim", binary, load.nodes,
                  {"NODE_MEMORY_BYTES": 1 << 30, "NODE_MEMTABLE_BYTES": MEMTABLE_BYTES})
    server.flags += SESSIONS_PRESET
    server.is_cluster = not load.is_plain
    sessions = Sessions(load.keys(), load.pair_bytes, load.is_hash)
    rates = load.reads, load.saves, load.refreshes
    # The requests are encoded in advance, so that the client leaves more CPU time to the servers.
    batches = {seconds: list(sessions.mix(rates, seconds)) for seconds in (load.seconds / 5, load.seconds) if sum(rates)}
    with Processes(directory) as processes:
        if shutil.disk_usage(processes.directory).free < FREE_BYTES_MIN:
            raise Trouble("the servers need 2 GiB of free disk space; name another disk with --directory")
        server.start(processes)
        with contextlib.closing(Clients(server.addresses, load.is_plain)) as clients:
            def send(seconds: float) -> None:
                clients.errors.clear()
                if sum(rates):
                    clients.send(batches[seconds], sum(rates))
                else:
                    time.sleep(seconds)

            write_all(clients, sessions, sessions.save)
            if load.is_hash:
                write_all(clients, sessions, sessions.refresh)
            send(load.seconds / 5)
            before = counters(server)
            begun, cpu_us = time.monotonic(), sum(meter.cpu_us(server.pids()))
            send(load.seconds)
            seconds, cpu_us = time.monotonic() - begun, sum(meter.cpu_us(server.pids())) - cpu_us
            used = {name: (value - before[name]) / seconds for name, value in counters(server).items()}
    if len(clients.errors) > FAILED_SHARE_MAX * sum(rates) * load.seconds:
        raise Trouble(f"{len(clients.errors)} requests failed; repeat the run on a quiet machine: {clients.errors[0]!r}")
    if load.saves and not used["disk_bytes"]:
        raise Trouble("the kernel has counted no disk writes; name a directory on a real disk with --directory")
    reached = load.seconds / seconds
    return Run(load, load.reads * reached, (load.saves + load.refreshes) * reached, cpu_us / seconds, **used)
