"""Two data centres of three servers, with one namespace for each configuration."""
import json
import os
import subprocess
from typing import Any

from processes import Processes, Trouble, is_free, until
from servers import fetch

ROUND_TRIP_MS = 100
# The numbers of the nodes in each data centre, as `moim dev` assigns them.
FIRST, SECOND = (1, 3, 5), (2, 4, 6)
NODES = FIRST + SECOND
# The read and write level of each namespace.
LEVELS = {"local": "LOCAL_QUORUM", "majority": "QUORUM"}
HTTP_OFFSET = 1000
PORT_OFFSETS = (0, 100, HTTP_OFFSET, 2000)


def free_base_port() -> int:
    for base in range(9100, 9900, 10):
        if all(is_free(base + offset + node) for offset in PORT_OFFSETS for node in NODES):
            return base
    raise Trouble("no free ports on loopback between 9100 and 12000")


class Cluster:
    def __init__(self, processes: Processes, binary: str) -> None:
        self.binary = binary
        self.data = os.path.join(processes.directory, "data")
        self.base_port = free_base_port()
        self.child = processes.start([binary, "dev", "--data", self.data, "--dcs", "2", f"--delay={ROUND_TRIP_MS}ms",
                                      f"--base-port={self.base_port}"], self.data + ".log")
        self.await_ready()
        self.dev("wait")
        for name, level in LEVELS.items():
            self.run("namespace", "create", name, "--for", "sessions", f"r={level}", f"w={level}",
                     "--addr", self.http(1))
        until("namespaces on all servers", lambda: all(
            fetch(f"http://{self.http(node)}/v1/namespaces/{name}") for node in NODES for name in LEVELS), [self.child])

    def http(self, node: int) -> str:
        return f"127.0.0.1:{self.base_port + HTTP_OFFSET + node}"

    def run(self, *arguments: str) -> None:
        ended = subprocess.run([self.binary, *arguments], capture_output=True, text=True, timeout=150, check=False)
        if ended.returncode:
            raise Trouble(f"moim {' '.join(arguments)} failed:\n{ended.stderr}")

    def dev(self, *arguments: object) -> None:
        self.run("dev", *map(str, arguments), "--data", self.data)

    def is_ready(self, node: int) -> bool:
        fetch(f"http://{self.http(node)}/readyz")
        members = json.loads(fetch(f"http://{self.http(node)}/v1/nodes"))["nodes"]
        return [member["state"] for member in members] == ["up"] * len(NODES)

    def await_ready(self) -> None:
        """Waits until all servers are connected. They may still be repairing each other."""
        until("all servers ready", lambda: all(map(self.is_ready, NODES)), [self.child])

    def client(self, namespace: str, node: int) -> Any:
        """Returns a connected redis-py client that does not retry."""
        from redis import Redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry
        return Redis("127.0.0.1", self.base_port + node, db=namespace, retry=Retry(NoBackoff(), 0),
                     single_connection_client=True)
