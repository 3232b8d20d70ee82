"""Cassandra with three copies at QUORUM, with Apache's Python driver."""
import importlib
from pathlib import Path
from typing import Any

import cassandra_cluster
from cassandra_cluster import DATA_CENTRE, KEYSPACE
from installers import provide_python_package
from packages import provide

from failures.network import Host
from failures.store import Client, Store

DRIVER_VERSION = "3.30.1"
# This covers all attempts of a request. With the default of 10 s, one increment would block a client for most of a fault.
TIMEOUT_S = 2
# The driver also sends an idempotent statement to the next node after this delay.
SPECULATE_AFTER_S = 0.1
READ_BACK_TIMEOUT_S = 30


class CassandraClient(Client):
    """Uses the driver's default retry policy, token-aware routing and speculative executions."""

    def __init__(self, tag: str, hosts: list[Host], port: int) -> None:
        driver = importlib.import_module("cassandra")
        cluster = importlib.import_module("cassandra.cluster")
        policies = importlib.import_module("cassandra.policies")
        self.tag = tag
        self.sent_to = []
        self.errors = (driver.DriverException, cluster.NoHostAvailable, cluster.ConnectionException)
        profile = cluster.ExecutionProfile(
            load_balancing_policy=policies.TokenAwarePolicy(policies.DCAwareRoundRobinPolicy(DATA_CENTRE)),
            speculative_execution_policy=policies.ConstantSpeculativeExecutionPolicy(SPECULATE_AFTER_S, 2),
            consistency_level=driver.ConsistencyLevel.QUORUM, request_timeout=TIMEOUT_S)
        self.cluster = cluster.Cluster([host.address for host in hosts], port, protocol_version=4, connect_timeout=30,
                                       control_connection_timeout=30, monitor_reporting_enabled=False,
                                       execution_profiles={cluster.EXEC_PROFILE_DEFAULT: profile})
        self.session = self.cluster.connect(KEYSPACE, wait_for_all_pools=True)
        self.insert = self.session.prepare("UPDATE pairs SET value = ? WHERE tag = ? AND key = ?")
        self.select = self.session.prepare("SELECT value FROM pairs WHERE tag = ? AND key = ?")
        self.add = self.session.prepare("UPDATE counters SET value = value + ? WHERE tag = ? AND key = ?")
        self.insert.is_idempotent = self.select.is_idempotent = True

    def execute(self, statement: object, *values: object) -> Any:
        future = self.session.execute_async(statement, values)
        try:
            return future.result()
        finally:
            self.sent_to.extend(host.address for host in future.attempted_hosts)

    def write(self, key: str, value: bytes) -> None:
        self.execute(self.insert, value, self.tag, key)

    def read(self, key: str) -> bytes | None:
        row = self.execute(self.select, self.tag, key).one()
        return row.value if row else None

    def increment(self, key: str, amount: int) -> None:
        self.execute(self.add, amount, self.tag, key)

    def partition(self, table: str) -> dict[str, Any]:
        rows = self.session.execute(f"SELECT key, value FROM {table} WHERE tag = %s", [self.tag], READ_BACK_TIMEOUT_S)
        return {row.key: row.value for row in rows}

    def stored(self, keys: list[str], counters: list[str]) -> tuple[list[bytes | None], list[int]]:
        values, totals = self.partition("pairs"), self.partition("counters")
        return [values.get(key) for key in keys], [totals.get(key, 0) for key in counters]

    def close(self) -> None:
        self.cluster.shutdown()


class Cassandra(Store):
    label = "Cassandra"
    is_reused = True
    # The JVM compiles its code meanwhile.
    warm_up_s = 10

    @staticmethod
    def install() -> list[str]:
        provide(cassandra_cluster.Cassandra.programs)
        cassandra_cluster.install()
        # The driver has no wheel for Python 3.15, and its event loop is libev.
        if not Path("/usr/include/ev.h").exists():
            provide({"ev.h": "libev-dev"})
        provide_python_package(f"cassandra-driver=={DRIVER_VERSION}")
        return [f"Cassandra {cassandra_cluster.VERSION}", f"cassandra-driver {DRIVER_VERSION}"]

    def start(self) -> None:
        self.cluster = cassandra_cluster.Cassandra("cassandra", self.label, [host.address for host in self.hosts],
                                                   [host.prefix for host in self.hosts])
        # The optimising compiler would occupy the shared cores for minutes, and delay requests. The load is light.
        self.cluster.jvm_flags.append("-XX:TieredStopAtLevel=1")
        self.cluster.start(self.processes)
        self.track_processes()
        for table, kind in (("pairs", "blob"), ("counters", "counter")):
            self.cluster.change_schema(
                f"CREATE TABLE {KEYSPACE}.{table} (tag text, key text, value {kind}, PRIMARY KEY (tag, key))")

    def track_processes(self) -> None:
        self.children = {host: [child] for host, child in zip(self.hosts, self.cluster.children, strict=True)}

    def restart(self, host: Host) -> None:
        self.cluster.restart(self.hosts.index(host))
        self.track_processes()

    def replace(self, host: Host) -> None:
        self.cluster.replace(self.hosts.index(host))
        self.track_processes()

    def await_recovery(self) -> None:
        self.cluster.await_ready()

    def client(self, number: int, tag: str) -> Client:
        return CassandraClient(tag, self.hosts, self.cluster.port)
