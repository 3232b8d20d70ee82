"""A small Redis client. It counts replies instead of decoding them, so that it takes little CPU time from the servers."""
import contextlib
import os
import socket
import ssl
import time
from collections.abc import Iterable, Sequence

Word = bytes | str | int
Command = Sequence[Word]
TIMEOUT_S = 60
# A link keeps the strings among this many first parts of a reply.
KEPT_PARTS = 8


class Refused(Exception):
    """A store has answered with an error."""


class Unsupported(Refused):
    """The row does not apply to this store."""


def encode(commands: Iterable[Command]) -> bytes:
    parts = []
    for command in commands:
        words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
        parts += [b"*%d\r\n" % len(words), *(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)]
    return b"".join(parts)


class Link:
    """A connection to a port on loopback."""

    def __init__(self, port: int, database: int = 0, tls: ssl.SSLContext | None = None) -> None:
        self.database, self.tls = database, tls
        self.strings: list[bytes] = []
        self.connect(port)

    def connect(self, port: int) -> None:
        plain = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.port, self.socket = port, self.tls.wrap_socket(plain) if self.tls else plain
        self.file = self.socket.makefile("rb", 1 << 16)
        if self.database:
            self.ask(["SELECT", self.database])

    def send(self, commands: Iterable[Command]) -> None:
        self.socket.sendall(encode(commands))

    def read(self, replies: int = 1) -> None:
        """Reads replies, and keeps their first strings."""
        readline, read, parts, error = self.file.readline, self.file.read, 0, ""
        self.strings = []
        while replies:
            line, replies, parts = readline(), replies - 1, parts + 1
            kind = line[:1]
            if kind in (b"$", b"="):
                if (size := int(line[1:])) >= 0:
                    body = read(size + 2)
                    if parts <= KEPT_PARTS:
                        self.strings.append(body[:-2])
            elif kind in (b"*", b"~", b">", b"%"):
                replies += max(0, int(line[1:])) * (2 if kind == b"%" else 1)
            elif kind == b"-":
                error = error or line.decode(errors="replace").strip()
            elif not kind:
                raise Refused(error or "the server has closed the connection")
        if error:
            raise Refused(error[:200])

    def ask(self, *commands: Command) -> bytes:
        """Returns the first string of the replies, which is empty if they have none."""
        self.send(commands)
        self.read(len(commands))
        return self.strings[0] if self.strings else b""

    def confirm(self, deadline: float) -> None:
        """Reads the reply to `WAIT`. Kvrocks sometimes sends none, and then gets a new connection."""
        strings = self.strings
        self.socket.settimeout(max(0.001, deadline - time.monotonic()))
        try:
            self.read()
            self.socket.settimeout(TIMEOUT_S)
        except TimeoutError:
            self.close()
            self.connect(self.port)
        self.strings = strings

    def close(self) -> None:
        self.file.close()
        self.socket.close()


def ask(port: int, *commands: Command) -> bytes:
    with contextlib.closing(Link(port)) as link:
        return link.ask(*commands)


def burst(links: Sequence[Link], requests: Sequence[bytes]) -> None:
    """Sends a request on each link. As root, no server can interrupt that, so batches are as large as with a fast client."""
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        for link, request in zip(links, requests):
            link.socket.sendall(request)
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


def exchange(links: Sequence[Link], batches: Sequence[Sequence[Command]]) -> None:
    """Sends a batch on each link, and then reads all replies."""
    for link, batch in zip(links, batches):
        link.send(batch)
    for link, batch in zip(links, batches):
        link.read(len(batch))
