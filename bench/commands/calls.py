"""The loads of calls.txt, which explains their flags and fields, and the same calls on Moim's other ports."""
import random
import re
from collections.abc import Iterator

from commands.fixtures import FIXTURES, LIBRARY, SCRIPTS, SERIAL, place, value
from commands.link import Command, Link, Refused, Unsupported, Word, burst
from commands.load import CONNECTIONS, Load
from commands.stores import CLUSTER, FIVE, Store, port_of

PIPELINE = 16
# All connections share a collection with this many elements, because filling one for each would take too long.
SHARED_FROM = 100_000
# Moim changes the form of a collection after this many writes. The rows with a deadline show the cost before that.
HOT_WRITES = 4
PURPOSES = {"q": "queue", "l": "locks", "e": "leases"}

# A word is constant, or it alternates between text and the names of fields.
Pattern = bytes | list[str]
# The commands that are sent together.
Trip = list[list[Pattern]]


def parse_trip(text: str) -> Trip:
    return [[re.split(r"{(.*?)}", word) if "{" in word else word.encode() for word in command.split()]
            for command in text.split(";")]


def repeated(text: str, n: int) -> str:
    """Expands each `[count: words]`."""
    def expand(found: re.Match[str]) -> str:
        return " ".join(found[2].replace("{k}", str(k)) for k in range(n if found[1] == "n" else int(found[1])))

    return re.sub(r"\[(\w+): (.*?)]", expand, text)


class Calls(Load):
    """Each connection sends one call, and waits for its replies."""

    def __init__(self, store: Store, n: int, flags: str, text: str) -> None:
        if "v" in flags and store.key == "kvrocks":
            raise Unsupported
        if "c" in flags and not store.moim:
            store = store.other(CLUSTER)
        super().__init__(store.other(FIVE) if "5" in flags and store.moim else store, n)
        self.flags, self.names = flags, set(re.findall(r"{(\w+)#?}", text))
        self.purpose = next((name for flag, name in PURPOSES.items() if flag in flags), "")
        self.constants: dict[str, Word] = {"n": n, "last": n - 1, **SCRIPTS}
        self.open(text)
        if store.key == "kvrocks":
            text = text.replace("MAXLEN ~", "MAXLEN")
        before, _, text = repeated(text, n).rpartition("::")
        if "p" in flags:
            text = " ; ".join(text.replace("{p}", str(at)) for at in range(PIPELINE))
        self.trips = [parse_trip(trip) for trip in text.split(" >> ")]
        if "w" in flags and before:
            self.before = lambda: self.run([parse_trip(before)])
        elif "w" in flags and "*" not in flags and 100 < n <= 1_000 and store.moim:
            for _ in range(HOT_WRITES):
                self.run(self.trips)
            self.store.settle(1)

    def sizes(self, text: str) -> tuple[int, int]:
        """Returns the number of connections and of keys. Calls that move much data get fewer connections."""
        n, flags = self.n, self.flags
        if self.names & {"string", "bitmap", "job", "value"}:
            keys = CONNECTIONS if n < 1_000_000 else 3
            if n >= 1_000_000 and "w" in flags:
                return 3, keys
        else:
            keys = CONNECTIONS if n < SHARED_FROM else 1
            if n >= 5_000 and "*" in flags:
                return 1, keys
        is_heavy = ("*" in flags or "[n:" in text) and n >= 1_000
        return 1 if "1" in flags else 12 if is_heavy else CONNECTIONS, keys

    def open(self, text: str) -> None:
        store, database = self.store, self.store.database(self.purpose)
        connections, self.keys = self.sizes(text)
        is_clustered = store.moim and {"c", "k"} & set(self.flags)
        self.connect(connections, database, [port_of(it) for it in store.moim.clusters] if store.moim and is_clustered else ())
        fixtures = (self.names & set(FIXTURES)) | ({"hash"} if "dump" in self.names else set())
        for name in sorted(fixtures | ({"keys"} if "key:" in text else set())):
            keys = {self.key(name, 0 if name == "keys" else c) for c in range(connections)}
            store.fill({key: FIXTURES[name](key, self.n) for key in sorted(keys - store.given)}, database)
        for c, link in enumerate(self.links if "k" in self.flags else []):
            try:
                link.ask(["EXISTS", self.key(min(fixtures), c)])
            except Refused as moved:
                link.close()
                link.connect(port_of(str(moved)))
        for name in self.names & set(SCRIPTS):
            for link in self.links[:len(store.ports)]:
                self.constants[name + "#"] = link.ask(["SCRIPT", "LOAD", SCRIPTS[name]])
        if "dump" in self.names:
            self.constants["dump"] = self.links[0].ask(["DUMP", self.key("hash", 0)])
        if "FCALL" in text:
            store.once("library", lambda: self.links[0].ask(["FUNCTION", "LOAD", LIBRARY]))

    def key(self, name: str, connection: int) -> str:
        return f"{self.purpose}{name}:{self.n}:{connection % self.keys}"

    def field(self, name: str, call: dict[str, int]) -> Word:
        if name in call or name in self.constants:
            return call[name] if name in call else self.constants[name]
        n, strings = self.n, self.links[call["c"]].strings
        match name:
            case "v" | "value":
                return value(32 if name == "v" else n)
            case "j" | "bit" | "coin":
                return random.randrange({"j": n, "bit": n * 8, "coin": 2}[name])
            case "keys":
                return f"key:{n}:{random.randrange(n)}"
            case "cursor":
                return strings[0] if strings else 0
            case "id":
                return strings[1] if len(strings) > 1 else "0-0"
        return self.key(name, call["c"])

    def words(self, command: list[Pattern], call: dict[str, int]) -> Iterator[Word]:
        for word in command:
            match word:
                case bytes():
                    yield word
                case ["", "place", ""]:
                    yield from place(self.n)
                case ["", name, ""]:
                    yield self.field(name, call)
                case _:
                    yield "".join(str(self.field(part, call)) if at % 2 else part for at, part in enumerate(word))

    def run(self, trips: list[Trip]) -> int:
        calls = [{"c": c, "u": next(SERIAL), "i": random.randrange(self.n)} for c in range(len(self.links))]
        for trip in trips:
            writes = "w" in self.flags and trip[0][0] not in (b"WATCH", b"GET", b"HGET", b"HGETALL")
            commands: list[list[Command]] = [[list(self.words(command, call)) for command in trip] for call in calls]
            self.call(self.links, commands, writes)
        return len(calls) * (PIPELINE if "p" in self.flags else 1)

    def turn(self) -> int:
        return self.run(self.trips)


class OtherPort(Calls):
    """Moim gets `request` on another port. The other stores get the Redis commands with the same effect."""

    def __init__(self, store: Store, n: int, request: str, flags: str, text: str) -> None:
        super().__init__(store, n, flags, text)
        self.request = request
        if store.moim:
            count = len(self.links)
            self.close()
            self.links = []
            self.connect(count, ports=self.ports(store.moim.https, store.moim.memcached))

    def ports(self, https: list[str], memcached: list[int]) -> list[int]:
        raise NotImplementedError

    def request_of(self, connection: int) -> bytes:
        raise NotImplementedError

    def read(self, link: Link) -> None:
        raise NotImplementedError

    def turn(self) -> int:
        if not self.store.moim:
            return super().turn()
        burst(self.links, [self.request_of(c) for c in range(len(self.links))])
        for link in self.links:
            self.read(link)
        return len(self.links)


class Http(OtherPort):
    """`request` is a method and a path."""

    def ports(self, https: list[str], memcached: list[int]) -> list[int]:
        return [port_of(address) for address in https]

    def request_of(self, connection: int) -> bytes:
        body = value(self.n) if self.request.startswith("PUT") else b""
        line = self.request.format(string=self.key("string", connection), c=connection)
        return f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body

    def read(self, link: Link) -> None:
        head = b"".join(iter(lambda: link.file.readline() or b"\r\n", b"\r\n"))
        length = re.search(rb"(?i)content-length: (\d+)", head)
        body = link.file.read(int(length[1]) if length else 0)
        if head[9:10] != b"2":
            raise Refused(f"{head[:12]!r} {body[:80]!r}")


class Memcached(OtherPort):
    """`request` is `set` or `get`."""

    def ports(self, https: list[str], memcached: list[int]) -> list[int]:
        return memcached

    def request_of(self, connection: int) -> bytes:
        if self.request == "set":
            return b"set out:%d 0 0 %d\r\n%s\r\n" % (connection, self.n, value(self.n))
        if "string" in self.names:
            return f"get {self.key('string', connection)}\r\n".encode()
        return f"get {' '.join(f'key:{self.n}:{random.randrange(self.n)}' for _ in range(self.n))}\r\n".encode()

    def read(self, link: Link) -> None:
        while (line := link.file.readline()).startswith(b"VALUE"):
            link.file.read(int(line.split()[3]) + 2)
        if line not in (b"END\r\n", b"STORED\r\n"):
            raise Refused(repr(line))
