"""The stores that a user would pick instead of Moim, configured to be about as durable.

Each is a primary with two replicas. All three processes sync their logs, and every write waits for one replica (`WAIT 1`).
That matches Moim's N=3 and W=2. Reads differ: these stores ask the primary alone, and Moim asks two replicas.
"""
import os
from typing import ClassVar

from processes import Processes, until
from servers import Server, ask

REPLICAS = 2


class Replicated(Server):
    """A primary and its replicas. Clients use only the primary."""

    programs: ClassVar[dict[str, str]]

    def command(self, port: int, directory: str) -> list[str]:
        """Returns the command line of a primary."""
        raise NotImplementedError

    def start(self, processes: Processes) -> None:
        self.begin(processes)
        ports = processes.ports(1 + REPLICAS)
        for port in ports:
            directory = os.path.join(self.directory, str(port))
            os.makedirs(directory)
            self.children.append(processes.start(self.command(port, directory), directory + ".log"))
        primary, *replicas = (f"127.0.0.1:{port}" for port in ports)
        for address in (primary, *replicas):
            self.expect(address, "PING", "+PONG")
        for address in replicas:
            self.expect(address, f"SLAVEOF 127.0.0.1 {ports[0]}", "+OK")
            self.expect(address, "INFO replication", "master_link_status:up")
        self.addresses.append(primary)

    def expect(self, address: str, command: str, text: str) -> None:
        """Repeats a command until its reply contains the text."""
        until(f"{self.label}: {text} in reply to {command}", lambda: text in ask(address, command), self.children)


class Valkey(Replicated):
    """Valkey with `appendfsync always`. Its log is never rewritten, because a rewrite would slow down only some rounds."""

    programs: ClassVar = {"valkey-server": "conda-forge::valkey-server"}

    def command(self, port: int, directory: str) -> list[str]:
        return ["valkey-server", "--port", str(port), "--bind", "127.0.0.1", "--dir", directory, "--save", "",
                "--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0",
                "--repl-diskless-sync-delay", "0"]


class Kvrocks(Replicated):
    """Kvrocks with synced writes. Its replicas sync once before each acknowledgement, not once for each write."""

    programs: ClassVar = {"kvrocks": "conda-forge::kvrocks"}

    def command(self, port: int, directory: str) -> list[str]:
        return ["kvrocks", "--port", str(port), "--bind", "127.0.0.1", "--dir", directory,
                "--rocksdb.write_options.sync", "yes", "--replication-group-sync", "yes"]
