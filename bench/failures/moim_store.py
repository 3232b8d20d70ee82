"""Servers of Moim with the default settings."""
import http.client
import json
import re
import secrets
from contextlib import closing
from pathlib import Path

from processes import Trouble

from failures import redis_clients
from failures.network import Host
from failures.store import Client, Store

PLAIN_PORT, CLUSTER_PORT, HTTP_PORT, PEER_PORT = 6379, 6479, 7379, 8379


class Moim(Store):
    label = "Moim, Sentinel client"

    @staticmethod
    def install() -> list[str]:
        return [redis_clients.install()]

    def start(self) -> None:
        # Moim rejects clients on other hosts unless it has a password.
        self.password = secrets.token_hex(16)
        self.password_file = Path(self.processes.directory, "password")
        self.password_file.touch(0o600)
        self.password_file.write_text(self.password)
        for host in self.hosts:
            self.restart(host)
        self.await_recovery()

    def serve(self, host: Host, flag: str, peers: list[Host]) -> None:
        ports = {"redis": PLAIN_PORT, "cluster": CLUSTER_PORT, "http": HTTP_PORT, "peer": PEER_PORT}
        self.launch(host, [self.moim, "server", "--data", self.directory(host), f"--password-file={self.password_file}",
                           *(f"--listen-{name}={host.address}:{port}" for name, port in ports.items()),
                           flag, ",".join(f"{peer.address}:{PEER_PORT}" for peer in peers)])

    def restart(self, host: Host) -> None:
        self.serve(host, "--found", self.hosts)

    def replace(self, host: Host) -> None:
        identity = Path(self.directory(host), "identity.toml").read_bytes()
        self.wipe(host)
        Path(self.directory(host), "identity.toml").write_bytes(identity)
        self.serve(host, "--join", self.others(host))

    def fetch(self, host: Host, path: str) -> str:
        with closing(http.client.HTTPConnection(host.address, HTTP_PORT, timeout=5)) as connection:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.password}"})
            reply = connection.getresponse()
            if reply.status != 200:
                raise OSError(f"{path} returned status {reply.status}")
            return reply.read().decode()

    def is_connected(self, host: Host) -> bool:
        self.fetch(host, "/readyz")
        return [node["state"] for node in json.loads(self.fetch(host, "/v1/nodes"))["nodes"]] == ["up"] * len(self.hosts)

    def await_recovery(self) -> None:
        self.until("all servers ready", lambda: all(map(self.is_connected, self.hosts)))

    def steps(self, host: Host) -> int:
        metrics = self.fetch(host, "/metrics")
        return sum(map(int, re.findall(r"^moim_checked_steps_total\S* (\d+)", metrics, re.MULTILINE)))

    def victim(self, used: list[str]) -> Host:
        """Returns the leader that has run the most increments. Among three servers, it runs all of them."""
        leader = max(self.hosts, key=self.steps)
        if self.steps(leader) == 0:
            raise Trouble("cannot find Moim's leader: moim_checked_steps_total is 0 on every server")
        return leader

    def client(self, number: int, tag: str) -> Client:
        return redis_clients.SentinelClient(number, tag, self.hosts, PLAIN_PORT, self.password)


class MoimCluster(Moim):
    label = "Moim, cluster client"

    def client(self, number: int, tag: str) -> Client:
        return redis_clients.ClusterClient(tag, self.hosts, CLUSTER_PORT, self.password)
