"""Sends encoded requests over many connections, as fast as possible or at a fixed rate, and times each one."""
import collections
import contextlib
import math
import select
import socket
import time
from collections.abc import Callable

from alternatives import Kvrocks
from processes import Trouble
from servers import Moim, Server
from sessions.clients import encode

CONNECTIONS = 48
TIMEOUT_S = 60
WAIT = encode(b"WAIT", b"1", b"0")
WAIT_REPLY_BYTES_MAX = 200
# Kvrocks sometimes answers `WAIT` only after the next write. After this silence, the client sends it one.
STALLED_S = 0.01
# A few of its `WAIT`s never return.
STUCK_S = 3
# A load is repeated at most this often because of that.
STALLED_RUNS_MAX = 10
# Errors, and the replies for a missing session.
FAILURES = b"-", b"$-1", b"*0"

# The bytes to send, the number of lines in the reply, and whether the request writes.
Request = tuple[bytes, int, bool]


class Stuck(Trouble):
    """Kvrocks has left a request unanswered, so its load must be repeated."""


def connect(address: str) -> socket.socket:
    host, port = address.rsplit(":", 1)
    stream = socket.create_connection((host, int(port)))
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return stream


class Client:
    """A connection has one request at a time. The connections are spread over all addresses of the store."""

    def __init__(self, server: Server, connections: int) -> None:
        self.server = server
        self.free = collections.deque(connect(server.addresses[at % len(server.addresses)]) for at in range(connections))
        self.streams = {stream.fileno(): stream for stream in self.free}
        self.poll = select.epoll()
        for stream in self.free:
            self.poll.register(stream, select.EPOLLIN)
        # For each busy connection: when its request was due, the lines that it expects, and the reply so far.
        self.awaited: dict[int, tuple[float, int, bytes]] = {}
        self.waits_s: list[float] = []

    def close(self) -> None:
        self.poll.close()
        for stream in self.streams.values():
            stream.close()

    def send(self, requests: list[Request], rate: float) -> None:
        needs_wait = not isinstance(self.server, Moim)
        begun_s = time.monotonic()
        for number, (encoded, lines, writes) in enumerate(requests):
            due_s = begun_s + number / rate
            while (left_s := due_s - time.monotonic()) > 0:
                # The timeout of epoll has only whole milliseconds.
                if select.select([self.poll], [], [], left_s)[0]:
                    self.receive(0)
            while not self.free:
                self.await_reply()
            if writes and needs_wait:
                encoded += WAIT
                lines += 1
            stream = self.free.popleft()
            self.awaited[stream.fileno()] = due_s, lines, b""
            stream.sendall(encoded)
        while self.awaited:
            self.await_reply()

    def await_reply(self) -> None:
        for attempt in range(round(TIMEOUT_S / STALLED_S)):
            if self.receive(STALLED_S):
                return
            if isinstance(self.server, Kvrocks):
                if attempt * STALLED_S > STUCK_S:
                    raise Stuck(f"Kvrocks has not answered for {STUCK_S} s; run again to resume")
                self.server.expect(self.server.addresses[0], "SET next write", "+OK")
        raise Trouble(f"{self.server.label} has not answered for {TIMEOUT_S} s; run again to resume")

    def receive(self, timeout_s: float) -> bool:
        events = self.poll.poll(timeout_s)
        for descriptor, _ in events:
            stream = self.streams[descriptor]
            if not (received := stream.recv(1 << 16)):
                raise Trouble(f"{self.server.label} has closed a connection")
            due_s, lines, reply = self.awaited.pop(descriptor)
            reply += received
            if reply.startswith(FAILURES) or b"\n-ERR " in reply[-WAIT_REPLY_BYTES_MAX:]:
                raise Trouble(f"{self.server.label} has answered {reply[:200]!r}; run again to resume")
            if reply.count(b"\n") < lines:
                self.awaited[descriptor] = due_s, lines, reply
            else:
                self.waits_s.append(time.monotonic() - due_s)
                self.free.append(stream)
        return bool(events)


def repeat_if_stuck[Result](run: Callable[[], Result]) -> Result:
    for _ in range(STALLED_RUNS_MAX):
        with contextlib.suppress(Stuck):
            return run()
    return run()


def send(server: Server, requests: list[Request], rate: float = math.inf, connections: int = CONNECTIONS) -> list[float]:
    """Returns the sorted waits. A wait counts from the request's scheduled time, so it needs a finite rate."""
    with contextlib.closing(Client(server, connections)) as client:
        client.send(requests, rate)
    return sorted(client.waits_s)
