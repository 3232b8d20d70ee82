"""The loads in which clients connect, subscribe or wait."""
import os
import random
import selectors
import ssl
import subprocess
import time

from installers import provide_npm_packages

from commands.fixtures import SERIAL, value
from commands.link import Command, Link, Refused, Unsupported, ask
from commands.load import CONNECTIONS, Load
from commands.stores import TLS, Store, ValkeyWithTls

NPM_PACKAGES = ["bullmq@6.9.14", "ioredis@6.2.0"]
JOBS_PROGRAM = os.path.join(os.path.dirname(os.path.abspath(__file__)), "jobs.js")
JOBS_S = 3


class Publish(Load):
    """One message reaches `n` subscribers, or passes `n` patterns that do not match."""

    def __init__(self, store: Store, n: int, has_patterns: bool) -> None:
        super().__init__(store, n)
        self.senders, readers = self.connect(4), self.connect(3 if has_patterns else n)
        for at, link in enumerate(readers):
            names = [f"room:{i}:*" for i in range(at, n, 3)] if has_patterns else ["news"]
            link.send([["PSUBSCRIBE" if has_patterns else "SUBSCRIBE", *names]])
            link.read(len(names))
        self.readers = [] if has_patterns else readers
        store.settle(1)

    def turn(self) -> int:
        count = self.call(self.senders, [[["PUBLISH", "news", value(100)]]] * len(self.senders))
        for link in self.readers:
            link.read(count)
        return count


class Waiters(Load):
    """A write wakes one of `n` blocked clients, which then blocks again. They wait for `one` list, their `own`, or a `group`."""

    def __init__(self, store: Store, n: int, awaited: str, purpose: str = "") -> None:
        super().__init__(store, n)
        database, self.awaited, self.name = store.database(purpose), awaited, f"waited:{next(SERIAL)}"
        self.senders, self.waiters = self.connect(min(n, CONNECTIONS), database), self.connect(n, database)
        self.selector = selectors.DefaultSelector()
        if awaited == "group":
            self.senders[0].ask(["XGROUP", "CREATE", self.name, "g", "$", "MKSTREAM"])
        for at, link in enumerate(self.waiters):
            self.selector.register(link.socket, selectors.EVENT_READ, at)
            self.block(at)
        time.sleep(0.5)
        store.settle(3)

    def key(self, at: int) -> str:
        return f"{self.name}:{at}" if self.awaited == "own" else self.name

    def block(self, at: int) -> None:
        read: Command = ["XREADGROUP", "GROUP", "g", f"c{at}", "COUNT", 1, "BLOCK", 0, "NOACK", "STREAMS", self.name, ">"]
        self.waiters[at].send([read if self.awaited == "group" else ["BRPOP", self.key(at), 0]])

    def write(self, at: int) -> Command:
        return ["XADD", self.name, "*", "field", value(32)] if self.awaited == "group" else ["LPUSH", self.key(at), value(32)]

    def turn(self) -> int:
        chosen = random.sample(range(self.n), len(self.senders))
        asleep = self.call(self.senders, [[self.write(at)] for at in chosen], writes=True)
        while asleep > 0:
            if not (ready := self.selector.select(20)):
                raise Refused("no client woke up")
            for event, _ in ready:
                self.waiters[event.data].read()
                self.block(event.data)
            asleep -= len(ready)
        return len(chosen)

    def close(self) -> None:
        super().close()
        self.selector.close()


class Blocked(Waiters):
    """A call is one second in which `n` clients wait, and nothing happens."""

    runs_once = True

    def turn(self) -> int:
        time.sleep(1)
        return 1


class Connect(Load):
    """A client connects, sends its greeting and leaves."""

    def __init__(self, store: Store, n: int, greeting: str, has_tls: bool = False) -> None:
        super().__init__(store.other(TLS) if has_tls else store, n)
        store, self.greeting = self.store, [command.split() for command in greeting.split(";")]
        self.ports = store.server.tls_ports[:1] if isinstance(store.server, ValkeyWithTls) else store.ports
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if has_tls else None
        if self.tls:
            self.tls.check_hostname = False
            self.tls.load_verify_locations(os.path.join(store.certificates, "ca.pem"))
        if "AUTH" in greeting:
            if store.key == "kvrocks":
                raise Unsupported
            store.once("user", lambda: ask(store.ports[0], ["ACL", "SETUSER", "shop", "on", ">a-password-of-the-shop", "~*", "+@all"]))

    def turn(self) -> int:
        self.links = [Link(self.ports[at % len(self.ports)], tls=self.tls) for at in range(CONNECTIONS)]
        self.call(self.links, [self.greeting] * CONNECTIONS)
        self.close()
        return CONNECTIONS


class AmongClients(Load):
    """A command runs while `n` other clients are connected."""

    def __init__(self, store: Store, n: int, command: str) -> None:
        super().__init__(store, n)
        self.command, self.senders = command.split(), self.connect(3)
        self.call(self.connect(n), [[["PING"]]] * n)

    def turn(self) -> int:
        return self.call(self.senders, [[self.command]] * len(self.senders))


class Jobs(Load):
    """BullMQ adds and runs an empty job."""

    runs_once = True

    def __init__(self, store: Store, n: int) -> None:
        if store.key == "kvrocks":
            raise Unsupported
        super().__init__(store, n)
        self.url = f"redis://127.0.0.1:{store.ports[0]}/{store.database('jobs')}"
        self.modules = provide_npm_packages(NPM_PACKAGES)

    def turn(self) -> int:
        command = ["node", JOBS_PROGRAM, self.url, str(JOBS_S), "0" if self.store.moim else "1"]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=JOBS_S + 60, check=False,
                               env={**os.environ, "NODE_PATH": self.modules})
        if ended.returncode:
            raise Refused(ended.stderr[-200:])
        return int(ended.stdout)
