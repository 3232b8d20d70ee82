"""Valkey under Sentinel, and Valkey Cluster, with the settings of Valkey's tutorials."""
import subprocess
from pathlib import Path

import alternatives
import machine
from packages import provide
from processes import Trouble
from servers import ask

from failures import redis_clients
from failures.network import Host
from failures.redis_clients import SERVICE
from failures.store import Client, Store

PORT, SENTINEL_PORT = 6379, 26379
# Both tutorials use this value. The defaults are 30 s for Sentinel and 15 s for a cluster.
DOWN_AFTER_MS = 5000


def call(host: Host, command: str, port: int = PORT) -> str:
    return ask(f"{host.address}:{port}", command)


class Valkey(Store):
    settings: tuple[str, ...] = ()

    @staticmethod
    def install() -> list[str]:
        provide(alternatives.Valkey.programs)
        return [machine.version("valkey-server"), redis_clients.install()]

    def configure(self, host: Host, name: str, *lines: str) -> None:
        common = [f"bind {host.address}", "protected-mode no", f'dir "{self.directory(host)}"']
        Path(self.directory(host), name).write_text("\n".join([*common, *lines, ""]))

    def configure_server(self, host: Host, *lines: str) -> None:
        self.configure(host, "valkey.conf", "repl-diskless-sync-delay 0", *self.settings, *lines)

    def start_server(self, host: Host) -> None:
        self.launch(host, ["valkey-server", f"{self.directory(host)}/valkey.conf"])
        self.until("PONG", lambda: "PONG" in call(host, "PING"))

    def reporting(self, text: str, hosts: list[Host]) -> list[Host]:
        return [host for host in hosts if text in call(host, "INFO replication")]

    def await_replicas(self, count: int) -> None:
        self.until("replication", lambda: len(self.reporting("master_link_status:up", self.hosts)) == count)


class Sentinel(Valkey):
    """A primary and its replicas. Each host also runs a Sentinel, which fails together with its server."""

    label = "Valkey, Sentinel"

    def start(self) -> None:
        for host in self.hosts:
            self.configure_host(host, self.hosts[0])
            self.start_server(host)
        self.await_replicas(len(self.hosts) - 1)
        for host in self.hosts:
            self.start_sentinel(host)
        self.await_sentinels(f"slaves={len(self.hosts) - 1},sentinels={len(self.hosts)}")

    def configure_host(self, host: Host, primary: Host) -> None:
        self.configure_server(host, "" if host is primary else f"replicaof {primary.address} {PORT}")
        self.configure(host, "sentinel.conf", f"sentinel monitor {SERVICE} {primary.address} {PORT} {len(self.hosts) // 2 + 1}",
                       f"sentinel down-after-milliseconds {SERVICE} {DOWN_AFTER_MS}",
                       f"sentinel failover-timeout {SERVICE} 60000")

    def start_sentinel(self, host: Host) -> None:
        self.launch(host, ["valkey-server", f"{self.directory(host)}/sentinel.conf", "--sentinel"])

    def await_sentinels(self, text: str) -> None:
        self.until(f"{text} at all Sentinels",
                   lambda: all(text in call(host, "INFO sentinel", SENTINEL_PORT) for host in self.hosts))

    def restart(self, host: Host) -> None:
        self.start_server(host)
        self.start_sentinel(host)

    def replace(self, host: Host) -> None:
        # An empty server must not return as the primary, because its replicas would drop their data too.
        self.until("a failover", lambda: self.reporting("role:master", self.others(host)))
        self.wipe(host)
        self.configure_host(host, self.reporting("role:master", self.others(host))[0])
        self.restart(host)

    def await_recovery(self) -> None:
        self.await_replicas(len(self.hosts) - 1)
        self.await_sentinels(f"status=ok,address={self.reporting('role:master', self.hosts)[0].address}:")

    def client(self, number: int, tag: str) -> Client:
        return redis_clients.SentinelClient(number, tag, self.hosts, SENTINEL_PORT)


class SyncedSentinel(Sentinel):
    label = "Valkey, Sentinel, WAIT"
    settings = ("appendonly yes", "appendfsync always", "min-replicas-max-lag 10")

    def configure_server(self, host: Host, *lines: str) -> None:
        super().configure_server(host, f"min-replicas-to-write {len(self.hosts) // 2}", *lines)

    def client(self, number: int, tag: str) -> Client:
        return redis_clients.WaitingClient(number, tag, self.hosts, SENTINEL_PORT)


class Cluster(Valkey):
    """Three primaries with one replica each, on six hosts."""

    label = "Valkey Cluster"
    size = 6
    settings = ("cluster-enabled yes", f"cluster-node-timeout {DOWN_AFTER_MS}", "appendonly yes")

    def start(self) -> None:
        for host in self.hosts:
            self.configure_server(host)
            self.start_server(host)
        self.ids = {host: call(host, "CLUSTER MYID").split()[1] for host in self.hosts}
        self.manage("create", self.hosts, "--cluster-replicas", "1")
        self.await_recovery()

    def manage(self, action: str, hosts: list[Host], *flags: str) -> None:
        command = ["valkey-cli", "--cluster", action, *(f"{host.address}:{PORT}" for host in hosts), *flags]
        ended = subprocess.run([*command, "--cluster-yes"], capture_output=True, text=True, timeout=120, check=False)
        if ended.returncode:
            raise Trouble(f"{' '.join(command)} failed:\n{ended.stdout}{ended.stderr}")

    def restart(self, host: Host) -> None:
        self.start_server(host)

    def replace(self, host: Host) -> None:
        others = self.others(host)
        self.until("a failover", lambda: len(self.reporting("role:master", others)) == 3)
        for other in others:
            call(other, f"CLUSTER FORGET {self.ids[host]}")
        self.wipe(host)
        self.configure_server(host)
        self.start_server(host)
        self.manage("add-node", [host, others[0]], "--cluster-replica")

    def companion(self, host: Host) -> Host:
        """Returns another primary's replica, so that the larger side can take over all slots."""
        replicas = self.reporting("role:slave", self.hosts)
        return next(it for it in replicas if it not in self.reporting(f"master_host:{host.address}\r", replicas))

    def await_recovery(self) -> None:
        self.await_replicas(3)
        self.until("all slots served", lambda: all("cluster_state:ok" in call(it, "CLUSTER INFO") for it in self.hosts))

    def client(self, number: int, tag: str) -> Client:
        return redis_clients.ClusterClient(tag, self.hosts, PORT)
