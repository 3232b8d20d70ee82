"""Clients that send one request at a time to Moim or etcd. They measure latency, and the pause when a node fails."""
import contextlib
import importlib
import itertools
import random
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from typing import BinaryIO

from etcd_load import KV, field, name
from installers import provide_grpcio
from load import await_quiet
from plan import SIZE, Subject
from processes import Trouble
from servers import Etcd, Moim

FAULTS = {"killed": signal.SIGKILL, "paused": signal.SIGSTOP}
# etcd drops a write that was on its way to a failed leader, so the client must send it again. A longer timeout would
# measure the client instead of the store.
RETRY_AFTER_S = 0.25
RETRY_PAUSE_S = 0.01
TIMEOUT_S = 30.0
# The clients write for this long after a fault. They always finish their last write.
OBSERVATION_S = 1.5


class EtcdClient:
    """One gRPC connection to a member. Its reads are linearizable."""

    def __init__(self, address: str) -> None:
        provide_grpcio()
        self.grpc = importlib.import_module("grpc")
        self.channel = self.grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)])
        self.put, self.range = (self.channel.unary_unary(KV + method) for method in ("Put", "Range"))

    def request(self, key: str, value: bytes | None, timeout_s: float) -> None:
        """Writes the value, or reads the key if there is no value. A failure raises `OSError`."""
        try:
            if value is None:
                self.range(field(1, key.encode()), timeout=timeout_s)
            else:
                self.put(field(1, key.encode()) + field(2, value), timeout=timeout_s)
        except self.grpc.RpcError as error:
            raise OSError(str(error)) from error

    def close(self) -> None:
        self.channel.close()


class MoimClient:
    """One connection to a node's Redis port. It reconnects after a failure, because a late reply may still arrive."""

    def __init__(self, address: str, namespace: str) -> None:
        self.address, self.namespace = address, namespace
        self.connection: tuple[socket.socket, BinaryIO] | None = None

    def request(self, key: str, value: bytes | None, timeout_s: float) -> None:
        """Writes the value, or reads the key if there is no value. A failure raises `OSError`."""
        try:
            if self.connection is None:
                host, port = self.address.rsplit(":", 1)
                stream = socket.create_connection((host, int(port)), timeout_s)
                self.connection = stream, stream.makefile("rb")
                call(*self.connection, [b"SELECT", self.namespace.encode()])
            self.connection[0].settimeout(timeout_s)
            call(*self.connection, [b"GET", key.encode()] if value is None else [b"SET", key.encode(), value])
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        for part in self.connection or ():
            part.close()
        self.connection = None


def call(stream: socket.socket, replies: BinaryIO, words: list[bytes]) -> None:
    """Sends a command and reads its reply, which must be a status or a value."""
    stream.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
    line = replies.readline()
    if line.startswith(b"$") and (length := int(line[1:])) >= 0:
        replies.read(length + 2)
    elif not line.startswith(b"+"):
        raise OSError(f"{words[0].decode()} returned {line!r}")


Client = EtcdClient | MoimClient


def connect(subject: Subject, address: str) -> contextlib.closing[Client]:
    """The key of a subject of Moim is the name of its namespace."""
    return contextlib.closing(EtcdClient(address) if isinstance(subject.server, Etcd) else MoimClient(address, subject.key))


def write_until_done(client: Client, key: str) -> float:
    """Repeats one write until it is acknowledged, and returns the seconds since its first attempt."""
    began, value = time.monotonic(), random.randbytes(SIZE)
    while True:
        try:
            client.request(key, value, RETRY_AFTER_S)
            return time.monotonic() - began
        except OSError as error:
            if time.monotonic() > began + TIMEOUT_S:
                raise Trouble(f"a write has failed for {TIMEOUT_S:g} s: {error}") from error
            time.sleep(RETRY_PAUSE_S)


def latency(subject: Subject, writes: bool, keys: int, seconds: float) -> tuple[list[float], float]:
    """Asks the nodes in turn. Returns each request's milliseconds, and the client's own CPU time for one, in µs."""
    value = random.randbytes(SIZE) if writes else None
    times_ms: list[float] = []
    try:
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(connect(subject, address)) for address in subject.server.addresses]
            for client in clients:
                client.request(name(0), value, TIMEOUT_S)
            turns, end, cpu = itertools.cycle(clients), time.monotonic() + seconds, time.process_time()
            while time.monotonic() < end or len(times_ms) < len(clients):
                client, key, sent = next(turns), name(random.randrange(keys)), time.monotonic()
                client.request(key, value, TIMEOUT_S)
                times_ms.append((time.monotonic() - sent) * 1e3)
            return times_ms, (time.process_time() - cpu) / len(times_ms) * 1e6
    except OSError as error:
        raise Trouble(f"{subject.label}: a request failed while latency was measured: {error}") from error


def longest_write(client: Client, keys: int) -> float:
    end = time.monotonic() + OBSERVATION_S
    longest = 0.0
    while time.monotonic() < end:
        longest = max(longest, write_until_done(client, name(random.randrange(keys))))
    return longest


def longest_writes(server: Etcd | Moim, subjects: list[Subject], fault: str, keys: int) -> list[float]:
    """Returns the longest write of each subject, in seconds. Each node fails in turn, so every leader fails at least once."""
    longest = [0.0] * len(subjects)
    for at, child in enumerate(list(server.children)):
        survivor = server.addresses[(at + 1) % len(server.addresses)]
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(connect(subject, survivor)) for subject in subjects]
            for client in clients:
                write_until_done(client, name(0))
            child.send_signal(FAULTS[fault])
            stack.callback(child.send_signal, signal.SIGCONT)
            with ThreadPoolExecutor() as pool:
                longest = list(map(max, longest, pool.map(longest_write, clients, itertools.repeat(keys))))
        if FAULTS[fault] == signal.SIGKILL:
            server.children[at] = server.processes.restart(child)
        server.await_ready()
        # The node must have caught up before the next one fails.
        for subject in subjects:
            with connect(subject, server.addresses[at]) as client:
                write_until_done(client, name(0))
        await_quiet(server)
    return longest
