"""The running stores, their CPU time, and the data that they have been given."""
import itertools
import os
import re
import resource
import subprocess
import time
from collections.abc import Callable, Iterable

import meter
from alternatives import Kvrocks, Replicated, Valkey
from processes import Processes
from servers import Moim, fetch

from commands.link import Command, Link, Refused, Unsupported, ask, exchange

PLAIN, CLUSTER, TLS, FIVE = "plain", "cluster", "tls", "five"
SETTINGS = {"NODE_MEMORY_BYTES": 1 << 30, "NODE_DISK_USED_PERCENT_MAX": 100, "NODE_REQUEST_TIMEOUT_MS": 10_000}
# Moim's databases with other settings than the defaults. The other stores use database 0 instead.
DATABASES = {"queue": (1, "preset=queue"), "locks": (2, "preset=locks"), "leases": (3, "read_leases=true"),
             "jobs": (4, "slots=one")}
SLOTS = 16_384


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


class MoimWithMemcached(Moim):
    """Moim with a Memcached port on each server."""

    def start(self, processes: Processes) -> None:
        self.memcached = processes.ports(self.nodes)
        super().start(processes)

    def flags_of(self, at: int) -> list[str]:
        return [*self.flags, "--listen-memcached", f"127.0.0.1:{self.memcached[at]}"]


class ValkeyWithTls(Valkey):
    """Valkey with a second port for TLS. The primary's is the first."""

    certificates: str
    tls_ports: list[int]

    def command(self, port: int, directory: str) -> list[str]:
        self.tls_ports += self.processes.ports(1)
        return [*super().command(port, directory), "--tls-port", str(self.tls_ports[-1]), "--tls-auth-clients", "no",
                "--tls-cert-file", f"{self.certificates}/node.pem", "--tls-key-file", f"{self.certificates}/node.key"]


class ValkeyCluster(Valkey):
    """Three primaries without replicas, for the commands that describe a cluster."""

    def start(self, processes: Processes) -> None:
        self.begin(processes)
        ports = processes.ports(3)
        for at, port in enumerate(ports):
            directory = os.path.join(self.directory, str(port))
            os.makedirs(directory)
            command = [*self.command(port, directory), "--cluster-enabled", "yes"]
            self.children.append(processes.start(command, directory + ".log"))
            self.expect(f"127.0.0.1:{port}", "PING", "+PONG")
            ask(port, ["CLUSTER", "ADDSLOTSRANGE", SLOTS * at // 3, SLOTS * (at + 1) // 3 - 1],
                ["CLUSTER", "MEET", "127.0.0.1", ports[0]])
        for port in ports:
            self.expect(f"127.0.0.1:{port}", "CLUSTER INFO", "cluster_state:ok")
        self.addresses.append(f"127.0.0.1:{ports[0]}")


class Store:
    """One product's servers. `key` is valkey, kvrocks, or any other name for the Moim program `binary`."""

    def __init__(self, key: str, binary: str, processes: Processes, variant: str = PLAIN) -> None:
        self.key, self.binary, self.processes, self.variant = key, binary, processes, variant
        self.certificates = os.path.join(processes.directory, "certificates")
        self.server = self.described()
        self.server.start(processes)
        self.ports = [port_of(address) for address in self.server.addresses]
        self.moim = self.server if isinstance(self.server, MoimWithMemcached) else None
        # The names of the keys and of the other things that the store has been given.
        self.given: set[str] = set()
        self.second: Store | None = None
        self.tools_s = 0.0
        self.idle_rate = 1.0
        self.note_idle()
        self.empty_databases = iter(range(len(DATABASES) + 1, 16))

    def described(self) -> Moim | Replicated:
        name = f"{self.key}-{self.variant}"
        if self.variant == TLS and not os.path.exists(self.certificates):
            subprocess.run([self.binary, "certificate", "--dir", self.certificates, "--host", "127.0.0.1"], check=True,
                           capture_output=True)
        if self.key == "kvrocks":
            return Kvrocks(name, "Kvrocks")
        if self.key == "valkey" and self.variant == TLS:
            valkey = ValkeyWithTls(name, "Valkey")
            valkey.certificates, valkey.tls_ports = self.certificates, []
            return valkey
        if self.key == "valkey":
            return (ValkeyCluster if self.variant == CLUSTER else Valkey)(name, "Valkey")
        tls = {"NODE_TLS": "optional", "NODE_TLS_CERT_FILE": f"{self.certificates}/node.pem",
               "NODE_TLS_KEY_FILE": f"{self.certificates}/node.key", "NODE_TLS_CA_FILE": f"{self.certificates}/ca.pem"}
        settings = {**SETTINGS, **(tls if self.variant == TLS else {})}
        moim = MoimWithMemcached(name, "Moim", self.binary, 5 if self.variant == FIVE else 3, settings)
        if self.variant == PLAIN:
            moim.flags = [f"--namespace={number}:{setting}" for number, setting in DATABASES.values()]
        return moim

    def other(self, variant: str) -> Store:
        """Returns new servers of the same product. They run until another variant is needed."""
        if self.key == "kvrocks":
            raise Unsupported
        if not self.second or self.second.variant != variant:
            self.stop_other()
            self.second = Store(self.key, self.binary, self.processes, variant)
        return self.second

    def stop_other(self) -> None:
        if self.second:
            self.second.server.stop()
            self.second = None

    def cpu_s(self) -> float:
        return self.tools_s + meter.cpu_s(self.server)

    def rate(self, seconds: float) -> float:
        """Returns the part of a core that the servers use during this time."""
        cpu_s, began = self.cpu_s(), time.monotonic()
        time.sleep(seconds)
        return (self.cpu_s() - cpu_s) / (time.monotonic() - began)

    def note_idle(self) -> None:
        """Work after a start or a load only raises the rate, so the lowest one counts."""
        self.idle_rate = min(self.idle_rate, *(self.rate(0.4) for _ in range(4)))

    def settle(self, seconds_max: float) -> None:
        """Waits for the replicas and for background work."""
        end = time.monotonic() + seconds_max
        while self.rate(0.012) > 2 * self.idle_rate + 0.08 and time.monotonic() < end:
            pass

    def traffic(self) -> list[float]:
        """Returns the bytes that Moim's servers have sent to each other, and have written to their logs."""
        text = "".join(fetch(f"http://{http}/metrics") for http in self.moim.https) if self.moim else ""
        return [sum(map(float, re.findall(rf"(?m)^moim_{name}_bytes_total\S* (\S+)", text)))
                for name in ("peer_sent", "storage_log")]

    def tool(self, *words: str) -> None:
        """Runs Moim's command line, and counts its CPU time."""
        assert self.moim, "only Moim has a command line"
        before, home = resource.getrusage(resource.RUSAGE_CHILDREN), self.server.directory
        done = subprocess.run([self.binary, *words, "--addr", self.moim.https[0]], capture_output=True, text=True,
                              cwd=home, env={**os.environ, "HOME": home}, check=False)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        self.tools_s += after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        if done.returncode:
            raise Refused(done.stderr[-200:])

    def once(self, name: str, work: Callable[[], object]) -> None:
        if name not in self.given:
            work()
            self.given.add(name)
            self.settle(3)

    def database(self, purpose: str) -> int:
        """Returns the number of the database for a key of `DATABASES`."""
        return DATABASES[purpose][0] if self.moim and purpose else 0

    def pour(self, commands: Iterable[Command], database: int = 0) -> None:
        """Sends pipelines of 250 commands on three connections."""
        links = [Link(self.ports[at % len(self.ports)], database) for at in range(3)]
        for batches in itertools.batched(itertools.batched(commands, 250), len(links)):
            exchange(links, batches)
        for link in links:
            link.close()

    def fill(self, keys: dict[str, list[Command]], database: int) -> None:
        """Takes keys with the commands that fill them. Twelve keys are filled at a time."""
        for names in itertools.batched(keys, 12):
            links = [Link(self.ports[0], database) for _ in names]
            for batches in zip(*(in_batches(keys[name]) for name in names)):
                exchange(links, batches)
            for link in links:
                link.close()
        self.given.update(keys)
        if keys:
            self.settle(2)


def in_batches(commands: list[Command]) -> list[list[Command]]:
    """Divides commands into batches of ten commands, or of one transaction."""
    batches: list[list[Command]] = [[]]
    for command in commands:
        batches[-1].append(command)
        if command[0] == "EXEC" or (batches[-1][0][0] != "MULTI" and len(batches[-1]) == 10):
            batches.append([])
    return batches
