"""The interface between the benchmark and a store."""
import os
import shutil
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable

from processes import Processes, until

from failures.network import Host


class Client(ABC):
    """One process of an application. Its keys share a slot or partition, so it uses one server at a time."""

    # The exceptions that mean a failed request.
    errors: tuple[type[Exception], ...]
    # The client appends a server's address each time that it sends a request, retries included.
    sent_to: list[str]

    @abstractmethod
    def write(self, key: str, value: bytes) -> None: ...

    @abstractmethod
    def read(self, key: str) -> bytes | None: ...

    @abstractmethod
    def increment(self, key: str, amount: int) -> int | None:
        """Returns the new total, if the store reports it."""

    @abstractmethod
    def stored(self, keys: list[str], counters: list[str]) -> tuple[list[bytes | None], list[int]]:
        """Returns the values of these keys and counters. A missing counter is 0."""

    @abstractmethod
    def close(self) -> None: ...


class Store(ABC):
    label: str
    # The number of servers, except in a split.
    size = 3
    warm_up_s = 1
    # Whether one cluster suffers all faults in turn, because it takes long to start.
    is_reused = False

    def __init__(self, processes: Processes, hosts: list[Host], moim: str) -> None:
        self.processes = processes
        self.hosts = hosts
        self.moim = moim
        self.children: dict[Host, list[subprocess.Popen]] = {host: [] for host in self.hosts}

    @staticmethod
    @abstractmethod
    def install() -> list[str]:
        """Installs the server and its client library, and returns their names with versions."""

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def client(self, number: int, tag: str) -> Client:
        """Returns a client whose keys are in the slot or partition of `tag`."""

    @abstractmethod
    def restart(self, host: Host) -> None:
        """Starts a killed server with its data."""

    @abstractmethod
    def replace(self, host: Host) -> None:
        """Starts a killed server with an empty disk, as the store's manual describes."""

    @abstractmethod
    def await_recovery(self) -> None:
        """Waits until every server is a working member."""

    def victim(self, used: list[str]) -> Host:
        """Returns the server whose failure matters most. `used` has the address of each client's server."""
        return max(self.hosts, key=lambda host: used.count(host.address))

    def companion(self, host: Host) -> Host:
        """Returns the second server on the smaller side of a split."""
        return self.others(host)[0]

    def others(self, host: Host) -> list[Host]:
        return [other for other in self.hosts if other is not host]

    def send_signal(self, host: Host, number: int) -> None:
        for child in self.children[host]:
            child.send_signal(number)

    def kill(self, host: Host) -> None:
        self.send_signal(host, signal.SIGKILL)
        self.processes.stop(self.children[host])
        self.children[host] = []

    def close(self) -> None:
        for host in self.hosts:
            self.kill(host)

    def directory(self, host: Host) -> str:
        path = os.path.join(self.processes.directory, host.address)
        os.makedirs(path, exist_ok=True)
        return path

    def wipe(self, host: Host) -> None:
        shutil.rmtree(self.directory(host))

    def launch(self, host: Host, command: list[str]) -> None:
        self.children[host].append(self.processes.start([*host.prefix, *command], self.directory(host) + ".log"))

    def until(self, what: str, holds: Callable[[], object]) -> None:
        until(f"{self.label}: {what}", holds, [child for children in self.children.values() for child in children])
