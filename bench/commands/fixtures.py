"""The keys, values and scripts that the calls use."""
import itertools
import math
import random
from collections.abc import Callable, Iterable

from commands.link import Command, Word

# Returns the commands that fill a key to a size.
Fill = Callable[[str, int], list[Command]]

SCRIPTS = {
    "UNLOCK": "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
    "LONG": "".join(f"local function f{i}(key, n) if n > {i} then return redis.call('zadd', key, n, 'member{i}') "
                    f"else return {{key, n + {i}}} end end\n" for i in range(80)) + "return redis.call('incr', KEYS[1])",
    "POLL": "return redis.call('zrangebyscore', KEYS[1], '-inf', -1, 'LIMIT', 0, 1)",
    "CALLS": "for i = 0, ARGV[1] - 1 do redis.call('hincrby', KEYS[1], 'm' .. i, 1) end return 1",
    "JSON": "local t = {} for i = 1, tonumber(ARGV[1]) do t[i] = {id = i, name = 'item' .. i} end "
            "return #cjson.decode(cjson.encode(t))",
}
LIBRARY = "#!lua name=bench\nredis.register_function('bump', function(keys) return redis.call('incr', keys[1]) end)"
NOISE = random.Random(1).randbytes(1 << 20).hex().encode()
# Numbers that no earlier call has used.
SERIAL = itertools.count(100_000)


def value(size: int) -> bytes:
    at = random.randrange(len(NOISE) - size)
    return NOISE[at:at + size]


def place(n: int) -> list[str]:
    """Returns a point in a square that has one of `n` members for each hectare."""
    return [f"{random.random() * math.sqrt(n) / 1111:.6f}" for _ in "xy"]


def parts(n: int, size: int = 1_000) -> list[range]:
    return [range(at, min(n, at + size)) for at in range(0, n, size)]


def adds(command: str, words: Callable[[int, int], Iterable[Word]]) -> Fill:
    """`words` gets the number of an element, and the size."""
    return lambda key, n: [[command, key, *(word for i in part for word in words(i, n))] for part in parts(n)]


def expiring(fill: Fill) -> Fill:
    return lambda key, n: [*fill(key, n), ["EXPIRE", key, 9000]]


def entries(key: str, n: int) -> list[Command]:
    commands: list[Command] = []
    for part in parts(n, 5_000):
        added: list[Command] = [["XADD", key, f"{i}-1", "field", value(32)] for i in part]
        commands += [["MULTI"], *added, ["EXEC"]]
    return commands


def pending_entries(key: str, n: int) -> list[Command]:
    read: Command = ["XREADGROUP", "GROUP", "g", "first", "COUNT", 1_000, "STREAMS", key, ">"]
    return [*entries(key, n), ["XGROUP", "CREATE", key, "g", 0], *[read] * len(parts(n))]


def bitmap(key: str, n: int) -> list[Command]:
    return [["SETBIT", key, n * 8 - 1, 1], *adds("BITFIELD", lambda i, _: ("SET", "u8", i * 256, 85))(key, n // 32)]


def timed_fields(key: str, n: int) -> list[Command]:
    deadlines: list[Command] = [["HEXPIRE", key, 9000 + part[0], "FIELDS", len(part), *(f"m{i}" for i in part)]
                                for part in parts(n)]
    return fields(key, n) + deadlines


def many_keys(_: str, n: int) -> list[Command]:
    return [["MSET", *(word for i in part for word in (f"key:{n}:{i}".encode(), value(32)))] for part in parts(n)]


fields = adds("HSET", lambda i, _: (f"m{i}", value(32)))
members = adds("SADD", lambda i, _: [f"m{i}"])
scores = adds("ZADD", lambda i, _: (i, f"m{i}"))
FIXTURES: dict[str, Fill] = {
    "string": lambda key, n: [["SET", key, value(n)]],
    "bitmap": bitmap,
    "job": lambda key, n: [["HSET", key, "body", value(n), "state", "waiting", "tries", 0]],
    "hash": fields, "session": expiring(fields), "counts": adds("HSET", lambda i, _: (f"m{i}", i)), "timed": timed_fields,
    "list": adds("RPUSH", lambda *_: [value(32)]), "numbers": adds("RPUSH", lambda i, _: [i]),
    "set": members, "pool": members, "tags": expiring(members), "few": lambda key, _: members(key, 10),
    "other": adds("SADD", lambda i, n: [f"m{i + n // 2}"]),
    "zset": scores, "board": scores, "due": scores, "window": expiring(scores),
    "geo": adds("GEOADD", lambda i, n: (*place(n), f"m{i}")),
    "sketch": adds("PFADD", lambda i, _: [f"s{i}"]), "visits": adds("PFADD", lambda i, _: [f"m{i}"]),
    "stream": entries, "log": entries, "pending": pending_entries,
    "group": lambda key, n: [*entries(key, n), ["XGROUP", "CREATE", key, "g", "$"]],
    "keys": many_keys,
}

# For each kind of small key, the command that creates the key with a number.
SMALL_KEYS: dict[str, Callable[[int], Command]] = {
    "string": lambda i: ["SET", f"string:{i:08}", value(32)],
    "counter": lambda i: ["INCR", f"counter:{i:08}"],
    "hash": lambda i: ["HSET", f"hash:{i:08}", *(word for at in range(10) for word in (b"field%d" % at, value(16)))],
}
