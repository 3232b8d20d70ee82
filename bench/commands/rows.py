"""The rows of the benchmark, and the kind under which the manual lists each."""
import dataclasses
import pathlib
from collections.abc import Callable, Iterator

from commands.bulk import Expiry, Memory, Transfer
from commands.calls import Calls, Http, Memcached
from commands.clients import AmongClients, Blocked, Connect, Jobs, Publish, Waiters
from commands.fixtures import SMALL_KEYS
from commands.load import Load

# E and M count elements, and B and L count bytes.
SIZES = {"E": "10,1000,100000", "M": "10,200,1000,100000", "B": "32,10000,1000000", "L": "32,10000,300000,1000000", "-": "1"}
LARGE_ELEMENTS, LONG_BYTES = 1_000, 100_000
LOGIN = "HELLO 3 AUTH shop a-password-of-the-shop;CLIENT SETINFO LIB-NAME library;CLIENT SETINFO LIB-VER 1.0;PING"
TRANSFERS = [
    ("pipeline", 3, ""),
    ("export-rdb", 1, "export -n 0 --to {u}.rdb"),
    ("export-jsonl", 1, "export -n 0 --to {u}.jsonl"),
    ("backup", 3, "backup create -n 0 --to {u}"),
    ("import-rdb", 2, "import --from keys.rdb -n {database}"),
    ("import-jsonl", 1, "import --from keys.jsonl -n {database}"),
    ("restore-backup", 2, "backup restore --from saved -n 0 --into {database}"),
]


@dataclasses.dataclass(frozen=True)
class Row:
    """`load` gets a store, a size and the `arguments`."""

    family: str
    name: str
    weight: int
    sizes_text: str
    load: Callable[..., Load]
    arguments: tuple[object, ...] = ()
    flags: str = ""

    def sizes(self) -> list[int]:
        return [int(size) for size in SIZES.get(self.sizes_text, self.sizes_text).split(",")]

    def kind(self, n: int) -> str:
        if not self.flags or self.family in ("connection or server", "all keys"):
            return self.family
        subject = self.family
        if subject == "collection":
            subject = "small collection" if n < LARGE_ELEMENTS else f"{'all' if '*' in self.flags else 'part'} of a large collection"
        elif subject == "element":
            subject = "long element" if n >= LONG_BYTES else "small collection"
        elif subject == "string" and n >= LONG_BYTES:
            subject = "long string"
        return f"{subject}, {'write' if 'w' in self.flags else 'read'}"


def calls() -> Iterator[Row]:
    family = ""
    for line in pathlib.Path(__file__).with_name("calls.txt").read_text().splitlines():
        if line.startswith("["):
            family = line.strip("[]")
        elif line and not line.startswith("#"):
            name, weight, sizes, flags, text = line.split(None, 4)
            yield Row(family, name, int(weight), sizes, Calls, (flags, text), flags)


ROWS = [
    *calls(),
    Row("publish", "publish", 3, "10,1000", Publish, (False,)),
    Row("publish", "publish-patterns", 2, "10,1000", Publish, (True,)),
    Row("blocked clients", "brpop-one-key", 3, "10,1000", Waiters, ("one",)),
    Row("blocked clients", "brpop-own-keys", 2, "10,1000", Waiters, ("own",)),
    Row("blocked clients", "group-waiters", 2, "10,200", Waiters, ("group",)),
    Row("blocked clients", "queue-brpop", 3, "10,1000", Waiters, ("one", "queue")),
    Row("blocked clients", "blocked-second", 2, "1000", Blocked, ("own",)),
    Row("BullMQ job", "bullmq", 3, "-", Jobs),
    Row("a key that expires", "expiry", 3, "10000", Expiry),
    Row("connection or server", "client-list", 1, "10,1000", AmongClients, ("CLIENT LIST",)),
    Row("connection or server", "info-clients", 2, "1000", AmongClients, ("INFO",)),
    Row("new connection", "connect", 3, "-", Connect, ("PING",)),
    Row("new connection", "connect-auth", 3, "-", Connect, (LOGIN,)),
    Row("new connection", "connect-tls", 3, "-", Connect, ("PING", True)),
    Row("new connection", "connect-tls-auth", 3, "-", Connect, (LOGIN, True)),
    Row("HTTP", "http-get", 2, "B", Http, ("GET /v1/kv/0/{string}", "r", "GET {string}")),
    Row("HTTP", "http-put", 2, "B", Http, ("PUT /v1/kv/0/out:{c}", "w", "SET out:{c} {value}")),
    Row("HTTP", "http-list", 1, "100000", Http, ("GET /v1/keys/0?limit=100", "r", "EXISTS {keys} :: SCAN 0 COUNT 100")),
    Row("Memcached", "memcached-get", 2, "B", Memcached, ("get", "r", "GET {string}")),
    Row("Memcached", "memcached-multi", 2, "10,100", Memcached, ("get", "r", "MGET [n: {keys}]")),
    Row("Memcached", "memcached-set", 2, "B", Memcached, ("set", "w", "SET out:{c} {value}")),
    *(Row("a key in a backup or transfer", f"{name}-{kind}", weight, size, Transfer, (kind, command))
      for kind, size in (("string", "100000"), ("hash", "30000")) for name, weight, command in TRANSFERS),
    *(Row(f"a small {kind}", f"bytes-{kind}", 3, "100000", Memory, (kind,)) for kind in SMALL_KEYS),
]
