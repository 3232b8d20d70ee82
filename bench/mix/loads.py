"""The requests of the benchmark, and the loads of each of its parts."""
import dataclasses
import functools
import math
import random
from collections.abc import Callable

from sessions.clients import FIELDS, TTL_S, Sessions, encode

from mix.client import CONNECTIONS, Request

SESSION_BYTES = 2000
MODERATE_RATE = 2000
UPDATE_RATE = 500
# A saturating load has a fixed number of requests, so that all stores do the same work. These are for one second.
MIX_REQUESTS = 10_000
WRITE_REQUESTS = 1000
BULK_MEMBERS = 2000
KINDS = "strings", "hashes"

# Makes a request for the session or member with this number.
Command = Callable[[int], Request]


@dataclasses.dataclass(frozen=True)
class Load:
    requests: Callable[[], list[Request]]
    rate: float = math.inf
    connections: int = CONNECTIONS


@dataclasses.dataclass(frozen=True)
class Part:
    """Loads that share their servers."""

    fills: list[Load]
    loads: dict[str, Load]
    has_slow_syncs: bool = False
    counts_calls: bool = False


class Commands:
    """The commands for one kind of session."""

    def __init__(self, kind: str, keys: int) -> None:
        self.sessions = Sessions(keys, SESSION_BYTES, kind == "hashes")
        self.keys = [b"%b:%012d" % (kind.encode(), number) for number in range(keys)]
        self.mix: list[Command] = [*10 * [self.read], self.save, self.expire]

    def read(self, number: int) -> Request:
        return *self.sessions.read(self.keys[number])[1:], False

    def save(self, number: int) -> Request:
        return *self.sessions.save(self.keys[number])[1:], True

    def expire(self, number: int) -> Request:
        return *self.sessions.refresh(self.keys[number])[1:], True

    def getex(self, number: int) -> Request:
        return encode(b"GETEX", self.keys[number], b"EX", TTL_S), 2, True

    def save_field(self, number: int) -> Request:
        return encode(b"HSET", self.keys[number], b"f0", self.sessions.value(SESSION_BYTES // FIELDS)), 1, True


def drawn(commands: list[Command], numbers: int, count: float, rate: float = math.inf) -> Load:
    """Returns a load with equal shares of the commands, in a random order and on uniformly chosen numbers."""
    def requests() -> list[Request]:
        chosen = commands * math.ceil(count / len(commands))
        random.shuffle(chosen)
        return [command(random.randrange(numbers)) for command in chosen]

    return Load(requests, rate)


def for_each(command: Command, numbers: int) -> Load:
    return Load(lambda: list(map(command, range(numbers))))


def zadd(key: bytes, *members: int) -> Request:
    words = (word for member in members for word in (b"%d" % random.getrandbits(40), b"member:%012d" % member))
    return encode(b"ZADD", key, *words), 1, True


def bulk(key: bytes, members: int) -> list[Request]:
    return [zadd(key, *range(members)[first:first + BULK_MEMBERS]) for first in range(0, members, BULK_MEMBERS)]


def sorted_set(members: int, seconds: float) -> Part:
    return Part([Load(lambda: bulk(b"large", members), connections=1)], {
        "ZADD": drawn([functools.partial(zadd, b"large")], members, seconds * WRITE_REQUESTS),
        "bulk ZADD": Load(lambda: bulk(b"new:%d" % random.getrandbits(40), math.ceil(members / 5)), connections=1),
    })


def parts(keys: int, members: int, seconds: float) -> dict[str, Part]:
    kinds = {kind: Commands(kind, keys) for kind in KINDS}
    strings, hashes = kinds.values()
    fills = [for_each(command, keys) for command in (strings.save, hashes.save, hashes.expire)]
    saturated = {f"{kind}, saturated": drawn(it.mix, keys, seconds * MIX_REQUESTS) for kind, it in kinds.items()}
    moderate = {f"{kind}, moderate": drawn(it.mix, keys, seconds * MODERATE_RATE, MODERATE_RATE)
                for kind, it in kinds.items()}
    writes = {"SET": strings.save, "EXPIRE": strings.expire, "GETEX": strings.getex, "HSET of all fields": hashes.save,
              "HSET of one field": hashes.save_field, "EXPIRE of a hash": hashes.expire}
    counted = {name: drawn([command], keys, seconds * WRITE_REQUESTS) for name, command in writes.items()}
    paced = {name: drawn([writes[name]], keys, seconds * UPDATE_RATE / 4, UPDATE_RATE)
             for name in ("SET", "EXPIRE", "HSET of all fields")}
    return {"cpu": Part(fills, saturated | moderate),
            "counts": Part(fills, saturated | moderate | counted, counts_calls=True),
            "latency": Part(fills, moderate | paced, has_slow_syncs=True),
            "sorted-set": sorted_set(members, seconds)}
