"""Trains an instrumented program on three servers. Each process writes its counts when it exits."""
import argparse
import contextlib
import dataclasses
import http.client
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from mix import client, loads
from processes import Processes, Trouble, leave_on_signals, tail
from servers import Moim, fetch

from training import commands

# The sessions of the mix fit into the object cache. The keys of `COLD_KEYS` fit into neither cache.
SETTINGS = {"NODE_MEMORY_BYTES": 1 << 30, "NODE_CACHE_BYTES": 32 << 20, "NODE_BLOCK_CACHE_BYTES": 16 << 20,
            "NODE_MEMTABLE_BYTES": 4 << 20, "NODE_REQUEST_TIMEOUT_MS": 10_000}
SESSIONS = 1500
COLD_KEYS = 25_000
MEMBERS = 50_000
NAMESPACES = "1:slots=one", "2:mode=consistent,slots=one,n=3"
BATCH = 2000
TOOL_TIMEOUT_S = 300


class Cluster(Moim):
    def load(self, load: loads.Load) -> None:
        """Sends the load in batches. An instrumented server is slow, so overload only ends a batch."""
        requests = load.requests()
        for first in range(0, len(requests), BATCH):
            try:
                client.send(self, requests[first:first + BATCH], load.rate, load.connections)
            except Trouble as trouble:
                if "OVERLOADED" not in str(trouble):
                    raise
                print("training: the servers are overloaded; skipping the rest of a batch", file=sys.stderr)
                time.sleep(1)

    def fill(self, load: loads.Load) -> None:
        """Sends one request at a time, because later loads need all these keys."""
        client.send(self, load.requests(), connections=1)

    def tool(self, arguments: str) -> None:
        ended = subprocess.run([self.binary, *arguments.split(), "--addr", self.https[0]], cwd=self.directory,
                               capture_output=True, text=True, timeout=TOOL_TIMEOUT_S, check=False)
        if ended.returncode:
            raise Trouble(f"moim {arguments} failed:\n{ended.stdout}{ended.stderr}")


def sessions(cluster: Cluster) -> None:
    for kind in loads.KINDS:
        session = loads.Commands(kind, SESSIONS)
        cluster.fill(loads.for_each(session.save, SESSIONS))
        cluster.load(loads.drawn(session.mix, SESSIONS, 30_000))
        cluster.load(loads.drawn(session.mix, SESSIONS, 6000, loads.MODERATE_RATE))
        cluster.load(dataclasses.replace(loads.drawn(session.mix, SESSIONS, 2000), connections=1))
        cluster.load(loads.drawn([session.getex if kind == "strings" else session.save_field], SESSIONS, 2000))


def sorted_set(cluster: Cluster) -> None:
    part = loads.sorted_set(MEMBERS, seconds=2)
    cluster.fill(*part.fills)
    for load in part.loads.values():
        cluster.load(load)


def data_types(cluster: Cluster) -> None:
    for database, rounds in enumerate((16, 4, 4)):
        commands.run(cluster.addresses, database, clients=8, rounds=rounds)


def http_and_memcached(cluster: Cluster) -> None:
    with contextlib.closing(http.client.HTTPConnection(cluster.https[0], timeout=client.TIMEOUT_S)) as connection:
        for number in range(200):
            for method in ("PUT", "GET", "GET", "DELETE"):
                connection.request(method, f"/v1/kv/0/http:{number}", b"value" if method == "PUT" else None)
                response = connection.getresponse()
                body = response.read()
                if response.status >= 300:
                    raise Trouble(f"{method} returned {response.status}: {body!r}")
    # Only this server opens the Memcached port. Its restart also trains the recovery of the log.
    address = f"127.0.0.1:{cluster.processes.ports(1)[0]}"
    server = cluster.children.pop()
    server.environment["MOIM_NODE_LISTEN_MEMCACHED"] = address
    stop(cluster, [server])
    cluster.children.append(cluster.processes.start(server.args, server.log, server.environment))
    cluster.await_ready()
    with client.connect(address) as stream, stream.makefile("rb") as replies:
        stream.settimeout(client.TIMEOUT_S)
        for number in range(500):
            stream.sendall(b"set m%d 0 60 5\r\nvalue\r\nget m%d\r\n" % (number, number))
            for expected in (b"STORED", b"VALUE", b"value", b"END"):
                if not (line := replies.readline()).startswith(expected):
                    raise Trouble(f"the Memcached port returned {line!r}")


def tools(cluster: Cluster) -> None:
    cluster.tool("backup create --to backup --verify")
    cluster.tool("backup restore --from backup -n 0 --into restored")
    for suffix in ("jsonl", "rdb", "csv", "parquet"):
        cluster.tool(f"export -n 0 --prefix strings: --to keys.{suffix}")
    cluster.tool("import --from keys.jsonl -n 3 --state-dir .")
    cluster.tool("import --from keys.rdb -n 4 --state-dir .")
    cluster.tool("repair")
    cluster.tool("scrub")


def disk(cluster: Cluster) -> None:
    cluster.tool(f"bench --fill --keys {COLD_KEYS} --zipf 0 --compressible 50 --duration 3s")


def pipelines(cluster: Cluster) -> None:
    for flags in ("--pipeline 16", "--cluster", "--cluster --pipeline 16 --value-size 100"):
        cluster.tool(f"bench --keys {SESSIONS} --duration 1s {flags}")


def check_coverage(cluster: Cluster) -> None:
    metrics = fetch(f"http://{cluster.https[0]}/metrics")
    for name in ("storage_compaction_written_bytes", "storage_filter_hits", "cache_misses"):
        if not re.search(rf"^moim_{name}_total\S* [1-9]", metrics, re.MULTILINE):
            raise Trouble(f"moim_{name}_total is 0, so the training misses a part of the server")


def stop(cluster: Cluster, servers: list) -> None:
    cluster.processes.stop(servers)
    for server in servers:
        if server.returncode:
            raise Trouble(f"a server has exited with {server.returncode}:\n{tail(server.log)}")


def train(binary: str, counts: Path) -> None:
    # The user's settings must not change the training, or point a tool at another cluster.
    for name in list(os.environ):
        if name.startswith("MOIM_"):
            del os.environ[name]
    os.environ["LLVM_PROFILE_FILE"] = str(counts / "%p.profraw")
    cluster = Cluster("moim", "Moim", binary, settings=SETTINGS)
    cluster.flags = [f"--namespace={namespace}" for namespace in NAMESPACES]
    with Processes(None) as processes:
        cluster.start(processes)
        first_pids = cluster.pids()
        for part in (sessions, sorted_set, data_types, tools, disk, pipelines, http_and_memcached):
            begun_s = time.monotonic()
            part(cluster)
            print(f"training: {part.__name__} took {time.monotonic() - begun_s:.0f} s", file=sys.stderr)
        check_coverage(cluster)
        stop(cluster, cluster.children)
    for pid in {*first_pids, *cluster.pids()}:
        # A process creates an empty file at its start.
        file = counts / f"{pid}.profraw"
        if not file.exists() or not file.stat().st_size:
            raise Trouble(f"a server has written no counts to {file}; is the program instrumented?")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python3 -m training", description=__doc__)
    parser.add_argument("binary", type=os.path.abspath, help="the instrumented program")
    parser.add_argument("counts", type=Path, help="the directory for the counts")
    options = parser.parse_args()
    leave_on_signals()
    try:
        train(options.binary, options.counts.absolute())
    except Trouble as trouble:
        sys.exit(f"training: {trouble}")
