"""Three nodes of Cassandra with a synced commit log, from the jars on Maven Central.

The storage settings follow `cassandra_latest.yaml`, which Cassandra recommends for new clusters. Timeouts and failure
detection keep their defaults. JMX is off. Fixed tokens let all nodes start at once.

    cluster = Cassandra("cassandra", "Cassandra")
    packages.provide(cluster.programs)
    cluster.start(processes)
    cluster.change_schema(f"CREATE TABLE {KEYSPACE}.pairs (key text PRIMARY KEY, value text)")
"""
import json
import os
import platform
import shutil
import socket
import struct
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar

import maven
from processes import Processes, Trouble, tail
from servers import Server

VERSION = "5.0.9"
# Cassandra 5.0 runs on no later version of Java, so it uses Debian's Java 17 instead of the one on the PATH.
JAVA = f"/usr/lib/jvm/java-17-openjdk-{'arm64' if platform.machine() == 'aarch64' else 'amd64'}/bin/java"
# `start` creates this keyspace, with three copies.
KEYSPACE = "bench"
DATA_CENTRE = "datacenter1"
# The drivers expect the same port on all nodes, so each node needs its own address.
LOOPBACK = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
READY_TIMEOUT_S = 300
# A replacement waits this long for gossip before it streams its data. The default is 30 s.
REPLACE_DELAY_MS = 5_000
SETTINGS: dict[str, object] = {
    "cluster_name": "bench",
    "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
    "endpoint_snitch": "SimpleSnitch",
    "num_tokens": 1,
    "commitlog_sync": "batch",
    "commitlog_disk_access_mode": "auto",
    "storage_compatibility_mode": "NONE",
    "memtable": {"configurations": {"default": {"class_name": "TrieMemtable"}}},
    "memtable_allocation_type": "offheap_objects",
    "sstable": {"selected_format": "bti"},
    "default_compaction": {"class_name": "UnifiedCompactionStrategy", "parameters": {"scaling_parameters": "T4"}},
    "key_cache_size": "0MiB",
    "trickle_fsync": True,
    "paxos_variant": "v2",
    # The default provider is a native library that Maven does not install. Moim's benchmarks use no TLS.
    "crypto_provider": [{"class_name": "org.apache.cassandra.security.JREProvider"}],
}
OPENED_PACKAGES = [
    *(f"java.base/java.{name}" for name in ("io", "lang", "lang.module", "lang.ref", "lang.reflect", "math", "net", "nio",
                                            "util", "util.concurrent", "util.concurrent.atomic")),
    *(f"java.base/jdk.internal.{name}" for name in ("loader", "math", "misc", "module", "ref", "reflect", "util")),
    "java.base/sun.nio.ch", "java.rmi/sun.rmi.registry", "java.rmi/sun.rmi.server", "java.sql/java.sql",
    "java.management.rmi/com.sun.jmx.remote.internal.rmi", "jdk.management/com.sun.management.internal",
]
JVM_FLAGS = [
    "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=300", "-XX:MaxTenuringThreshold=1", "-XX:G1HeapRegionSize=16m",
    "-XX:InitiatingHeapOccupancyPercent=70", "-XX:+UnlockExperimentalVMOptions", "-XX:G1NewSizePercent=50",
    "-XX:+PerfDisableSharedMem", "-XX:+ExitOnOutOfMemoryError",
    "-Djava.net.preferIPv4Stack=true", "-Dio.netty.tryReflectionSetAccessible=true", "-Dcassandra-foreground=yes",
    "-Dchronicle.analytics.disable=true", "-Dcassandra.skip_wait_for_gossip_to_settle=0",
    *(f"--add-opens={package}=ALL-UNNAMED" for package in OPENED_PACKAGES),
]
LOGGING = """<configuration><appender name="out" class="ch.qos.logback.core.ConsoleAppender">
<encoder><pattern>%level %date %msg%n</pattern></encoder></appender>
<root level="INFO"><appender-ref ref="out"/></root></configuration>
"""
# From version 4 of the native protocol.
HEADER = struct.Struct(">BBhBi")
ERROR, STARTUP, QUERY = 0, 1, 7
CONSISTENCY_ALL = 5


def install() -> list[str]:
    """Returns the server's jars."""
    return maven.provide_jars("cassandra", [f"org.apache.cassandra:cassandra-all:{VERSION}"],
                              f"org.apache.cassandra:cassandra-parent:{VERSION}")


def execute(host: str, port: int, statement: str) -> bytes:
    """Runs a statement at the level ALL, and returns its encoded result. Raises OSError if the node rejects it."""
    text = statement.encode()
    with socket.create_connection((host, port), timeout=30) as connection, connection.makefile("rb") as replies:
        for opcode, body in ((STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0"),
                             (QUERY, struct.pack(">i", len(text)) + text + struct.pack(">HB", CONSISTENCY_ALL, 0))):
            connection.sendall(HEADER.pack(4, 0, 0, opcode, len(body)) + body)
            header = replies.read(HEADER.size)
            if len(header) < HEADER.size:
                raise OSError("the node closed the connection")
            *_, kind, length = HEADER.unpack(header)
            reply = replies.read(length)
            if kind == ERROR:
                raise OSError(reply[6:6 + int.from_bytes(reply[4:6], "big")].decode(errors="replace"))
    return reply


class Cassandra(Server):
    """Node `n` listens on `hosts[n]`, which the caller must be able to reach. Its process is `children[n]`.

    Its command begins with `prefixes[n]`, such as `ip netns exec NAME`. The prefix must not fork.
    Change `settings`, `heap_mib` and `jvm_flags` before the start.
    """

    programs: ClassVar = {**maven.PROGRAMS, JAVA: "openjdk-17-jre-headless"}
    copies = 3

    def __init__(self, key: str, label: str, hosts: Sequence[str] = LOOPBACK,
                 prefixes: Sequence[Sequence[str]] = ((), (), ())) -> None:
        super().__init__(key, label)
        self.hosts, self.prefixes = hosts, prefixes
        self.settings = dict(SETTINGS)
        self.heap_mib = 2048
        self.jvm_flags = list(JVM_FLAGS)

    def start(self, processes: Processes) -> None:
        self.jars = install()
        self.begin(processes)
        self.port, self.peer_port = processes.ports(2)
        self.addresses = [f"{host}:{self.port}" for host in self.hosts]
        Path(self.directory, "logback.xml").write_text(LOGGING)
        self.children = [self.launch(node) for node in range(len(self.hosts))]
        self.await_ready()
        self.change_schema(f"CREATE KEYSPACE {KEYSPACE} WITH replication = "
                           f"{{'class': 'NetworkTopologyStrategy', '{DATA_CENTRE}': {self.copies}}}")

    def data_directory(self, node: int) -> str:
        return os.path.join(self.directory, f"node-{node + 1}")

    def launch(self, node: int, replaces: bool = False) -> subprocess.Popen:
        host, directory = self.hosts[node], os.path.abspath(self.data_directory(node))
        # A seed never streams data, so a replacement must not list itself.
        seeds = ",".join(f"{seed}:{self.peer_port}" for seed in self.hosts if seed != host or not replaces)
        settings = {
            **self.settings, "listen_address": host, "rpc_address": host, "storage_port": self.peer_port,
            "native_transport_port": self.port, "auto_bootstrap": replaces,
            "initial_token": str(node * 2**64 // len(self.hosts) - 2**63 + 1),
            "seed_provider": [{"class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
                               "parameters": [{"seeds": seeds}]}],
        }
        configuration = Path(f"{directory}.yaml")
        configuration.write_text(json.dumps(settings))
        # The second branch skips the search for another node with the same address.
        joining = ([f"-Dcassandra.replace_address_first_boot={host}", f"-Dcassandra.ring_delay_ms={REPLACE_DELAY_MS}"]
                   if replaces else ["-Dcassandra.allow_unsafe_join=true"])
        agent = next(jar for jar in self.jars if os.path.basename(jar).startswith("jamm-"))
        command = [*self.prefixes[node], JAVA, f"-Xms{self.heap_mib}m", f"-Xmx{self.heap_mib}m", f"-javaagent:{agent}",
                   *self.jvm_flags, *joining, f"-Dcassandra.config={configuration.as_uri()}",
                   f"-Dcassandra.storagedir={directory}", f"-Djava.io.tmpdir={self.directory}",
                   f"-Dlogback.configurationFile={self.directory}/logback.xml",
                   "org.apache.cassandra.service.CassandraDaemon"]
        return self.processes.start(command, f"{directory}.log", {"CLASSPATH": os.pathsep.join(self.jars)})

    def kill(self, node: int) -> None:
        self.children[node].kill()
        self.children[node].wait()

    def restart(self, node: int) -> None:
        """Kills the node if it runs, and starts it with its data. Returns before the node is ready."""
        self.kill(node)
        self.children[node] = self.launch(node)

    def replace(self, node: int) -> None:
        """Kills the node, deletes its data, and starts a replacement at its address. Returns before that is ready."""
        self.kill(node)
        shutil.rmtree(self.data_directory(node), ignore_errors=True)
        self.children[node] = self.launch(node, replaces=True)

    def change_schema(self, statement: str) -> None:
        """Returns when all nodes have the new schema."""
        try:
            execute(self.hosts[0], self.port, statement)
        except OSError as error:
            raise Trouble(f"{self.label}: {statement}: {error}") from error
        self.await_ready()

    def obstacle(self) -> str | None:
        """Returns None if all nodes have the same schema and can read from each other. Otherwise returns the reason."""
        schemas = set()
        for host in self.hosts:
            try:
                # This keyspace has three copies.
                execute(host, self.port, "SELECT * FROM system_distributed.view_build_status "
                                         "WHERE keyspace_name = 'none' AND view_name = 'none'")
                schemas.add(execute(host, self.port, "SELECT schema_version FROM system.local"))
            except OSError as error:
                return f"{host}: {error}"
        return None if len(schemas) == 1 else "the nodes have different schemas"

    def await_ready(self) -> None:
        deadline = time.monotonic() + READY_TIMEOUT_S
        while obstacle := self.obstacle():
            for child in self.children:
                if child.poll() is not None:
                    raise Trouble(f"{self.label}: a node exited with code {child.returncode}:\n{tail(child.log)}")
            if time.monotonic() > deadline:
                raise Trouble(f"{self.label} was not ready within {READY_TIMEOUT_S} s: {obstacle}")
            time.sleep(0.5)

    def stop(self) -> None:
        """Skips the orderly shutdown, because the data is deleted anyway."""
        for node in range(len(self.children)):
            self.kill(node)
        super().stop()
