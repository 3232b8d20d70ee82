"""Clients for tests/tls that use only Python's own OpenSSL. Usage: raw.py MODE CA_FILE ARGUMENT..."""

import contextlib
import os
import resource
import select
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable

TIMEOUT_S = 90


def context(name: str | None = None) -> ssl.SSLContext:
    """Returns a strict client context, with the certificate NAME.pem if there is a name."""
    made = ssl.create_default_context(cafile=sys.argv[2])
    made.verify_flags |= ssl.VERIFY_X509_STRICT
    if name:
        made.load_cert_chain(f"{name}.pem", f"{name}.key")
    return made


def connect(port: str, tls: ssl.SSLContext | None) -> socket.socket:
    plain = socket.create_connection(("127.0.0.1", int(port)), TIMEOUT_S)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return tls.wrap_socket(plain, server_hostname="127.0.0.1", suppress_ragged_eofs=False) if tls else plain


def call(connection: socket.socket, command: str) -> str:
    connection.sendall(f"{command}\r\n".encode())
    return connection.recv(4096).decode().strip()


def read_to_end(connection: socket.socket) -> bytes:
    return b"".join(iter(lambda: connection.recv(1 << 16), b""))


def load(*ports: str) -> None:
    """Increments counters until the input ends, and exits at the first wrong reply. A line of input turns TLS on."""
    tls: list[ssl.SSLContext | None] = [None]

    def work(worker: int) -> None:
        count, turn = 0, worker
        while True:
            turn += 1
            try:
                connection = connect(ports[turn % len(ports)], tls[0])
            except (ConnectionError, ssl.SSLEOFError):
                continue
            with connection:
                # As connection pools do, it checks for the end of a connection before it sends a command.
                for _ in range(20):
                    if select.select([connection], [], [], 0.01)[0]:
                        break
                    count += 1
                    reply = call(connection, f"INCR counter:{worker}")
                    if reply != f":{count}":
                        raise RuntimeError(f"increment {count} of worker {worker} returned {reply!r}")
                    os.write(1, b".")

    def fail(failure: threading.ExceptHookArgs) -> None:
        print(repr(failure.exc_value), file=sys.stderr, flush=True)
        os._exit(1)

    threading.excepthook = fail
    for worker in range(3):
        threading.Thread(target=work, args=(worker,), daemon=True).start()
    for _ in sys.stdin:
        tls[0] = context()
    os._exit(0)


def ping(port: str, name: str | None = None) -> None:
    print(call(connect(port, context(name)), "PING"))


def metrics(port: str) -> None:
    connection = connect(port, context())
    connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
    print(read_to_end(connection).decode())


def peer(port: str, name: str) -> None:
    """Answers the first frame of the peer port with a handshake. Fails unless the node then sends its hello."""
    plain = connect(port, None)
    plain.recv(int.from_bytes(plain.recv(4, socket.MSG_WAITALL), "big"), socket.MSG_WAITALL)
    assert context(name).wrap_socket(plain, server_hostname="127.0.0.1").recv(4)


def crowd(port: str, idle: str, half_open: str, slow: str) -> None:
    """Holds connections until the input ends. The slow readers then read their replies, and all must be whole."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    tls, value, replies = context(), b"v" * 200_000, 40
    first = connect(port, tls)
    assert call(first, f"*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n${len(value)}\r\n{value.decode()}") == "+OK"
    held = []
    for _ in range(int(idle)):
        held.append(connect(port, tls))
        assert call(held[-1], "PING") == "+PONG"
    readers = [connect(port, tls) for _ in range(int(slow))]
    for reader in readers:
        reader.sendall(b"GET large\r\n" * replies + b"QUIT\r\n")
    hello = ssl.MemoryBIO()
    try:
        tls.wrap_bio(ssl.MemoryBIO(), hello, server_hostname="127.0.0.1").do_handshake()
    except ssl.SSLWantReadError:
        whole = hello.read()
    for number in range(int(half_open)):
        held.append(connect(port, None))
        held[-1].sendall(whole if number % 2 else whole[:20])
        time.sleep(0.0005)
    print("holding", flush=True)
    sys.stdin.read()
    assert call(held[0], "PING") == "+PONG"
    for reader in readers:
        assert read_to_end(reader) == b"$%d\r\n%s\r\n" % (len(value), value) * replies + b"+OK\r\n"


def stranger(port: str, name: str) -> None:
    """Serves HTTPS with the certificate NAME.pem, and prints the head of the first request."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{name}.pem", f"{name}.key")
    with socket.create_server(("127.0.0.1", int(port))) as listener:
        listener.settimeout(TIMEOUT_S)
        with tls.wrap_socket(listener.accept()[0], server_side=True) as connection:
            print(b"".join(iter(connection.makefile("rb").readline, b"\r\n")).decode(), flush=True)


def abandon(*requests: str) -> None:
    """Connects for each PORT:FILE. After a line of input, sends each file and closes its connection."""
    targets = [request.split(":") for request in requests]
    connections = [connect(port, context()) for port, _ in targets]
    # The server's session tickets must be read, or the close would reset the connection.
    for connection in connections:
        connection.settimeout(0.1)
        with contextlib.suppress(TimeoutError):
            connection.recv(1)
        connection.settimeout(TIMEOUT_S)
    print("connected", flush=True)
    sys.stdin.readline()
    for connection, (_, path) in zip(connections, targets, strict=True):
        with connection, open(path, "rb") as file:
            connection.sendall(file.read())


MODES: list[Callable[..., None]] = [load, ping, metrics, peer, crowd, stranger, abandon]
{mode.__name__: mode for mode in MODES}[sys.argv[1]](*sys.argv[3:])
