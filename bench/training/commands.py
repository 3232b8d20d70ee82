"""Sends the common commands of all data types, singly and in pipelines."""
import concurrent.futures
import hashlib
import io
import shlex

from mix.client import TIMEOUT_S, connect
from processes import Trouble
from sessions.clients import encode

SCRIPT = ("local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 60000) "
          "return {n, cjson.decode(cjson.encode({a = ARGV[1]})).a, cmsgpack.unpack(cmsgpack.pack(ARGV))}")
SCRIPT_SHA = hashlib.sha1(SCRIPT.encode()).hexdigest()
# Each line is one pipeline. `@` becomes the client's hash tag, and `#` the number of the round.
PIPELINES = f"""
PING; SET @s value#; GET @s; GET @missing; EXISTS @s; TYPE @s; APPEND @s #; STRLEN @s; GETRANGE @s 0 3
SETEX @t 60 #; TTL @t; PEXPIRE @t 90000; PTTL @t; PERSIST @t; GETDEL @t; PSETEX @short# 200 #
SET @lock # NX PX 9000; SETNX @lock #; DEL @lock; INCR @n; DECRBY @n 2; INCRBYFLOAT @f 0.5
MSET @a # @b #; MGET @a @b; RENAME @a @c; UNLINK @b @c
HSET @h f# # g #; HGET @h g; HMGET @h g f#; HINCRBY @h n 1; HEXISTS @h g; HLEN @h; HDEL @h g; HSCAN @h 0
LPUSH @l a# b#; RPUSH @l c# d#; LRANGE @l 0 9; LLEN @l; RPOP @l; BLPOP @l 1; LMOVE @l @m RIGHT LEFT; LREM @m 1 c#
SADD @e a# b# c#; SISMEMBER @e a#; SCARD @e; SREM @e b#; SPOP @e; SMEMBERS @e; SINTER @e @e
ZADD @z # a# 2 b# 3 c#; ZINCRBY @z 1.5 a#; ZRANGEBYSCORE @z 0 9; ZREM @z b#; ZPOPMIN @z; ZREMRANGEBYSCORE @z 0 1
ZREVRANGE large 0 99 WITHSCORES; ZRANK large member:000000000007; ZSCORE large member:000000000007; ZCARD large
XADD @x MAXLEN ~ 100 * f #; XREADGROUP GROUP g c STREAMS @x >; XACK @x g 1-1; XRANGE @x - + COUNT 5
SETBIT @bits # 1; BITCOUNT @bits; PFADD @p #; PFCOUNT @p
GEOADD @g 13.# 52.# m#; GEOSEARCH @g FROMLONLAT 13 52 BYRADIUS 50 km ASC
WATCH @h; HGETALL @h; MULTI; HSET @h seen #; EXPIRE @h 600; SADD @e #; EXEC
EVALSHA {SCRIPT_SHA} 1 @limit #; EVALSHA {SCRIPT_SHA} 1 @limit #
PUBLISH news #; SCAN 0 MATCH s* COUNT 20
""".strip().splitlines()
# Concurrent clients would conflict in these, because the keys are in different slots.
ACROSS_SLOTS = "MSET a# # b# # c# #; MGET a# b# c#; MULTI; INCR a#; INCR b#; EXEC; DEL a# b# c#"


def read_reply(replies: io.BufferedReader, errors: list[bytes]) -> None:
    line = replies.readline()
    kind = line[:1]
    if not kind:
        raise Trouble("a server has closed a connection")
    if kind == b"-":
        errors.append(line)
    elif kind in b"$=" and int(line[1:]) >= 0:
        replies.read(int(line[1:]) + 2)
    elif kind in b"*~>%":
        for _ in range(int(line[1:]) * (2 if kind == b"%" else 1)):
            read_reply(replies, errors)


def send(address: str, pipelines: list[str]) -> None:
    errors: list[bytes] = []
    with connect(address) as stream, stream.makefile("rb") as replies:
        stream.settimeout(TIMEOUT_S)
        for pipeline in pipelines:
            commands = [encode(*map(str.encode, shlex.split(command))) for command in pipeline.split(";")]
            stream.sendall(b"".join(commands))
            for _ in commands:
                read_reply(replies, errors)
            # After a rejected command, the commands that need its result fail too.
            if errors and not errors[0].startswith(b"-OVERLOADED"):
                raise Trouble(f"'{pipeline}' failed: {errors[0]!r}")


def requests(client: int, database: int, pipelines: list[str], rounds: int) -> list[str]:
    """Every second client uses RESP3, and every second round sends one command at a time."""
    lines = [f"HELLO {2 + client % 2}", f"SELECT {database}", f'SCRIPT LOAD "{SCRIPT}"',
             "XGROUP CREATE @x g $ MKSTREAM", "INFO"]
    for number in range(rounds):
        for pipeline in pipelines:
            line = pipeline.replace("#", str(number))
            lines += line.split(";") if number % 2 else [line]
    return [line.replace("@", f"{{{client}}}") for line in lines]


def run(addresses: list[str], database: int, clients: int, rounds: int) -> None:
    """Runs one client alone, and then many at once."""
    with connect(addresses[0]) as subscriber, concurrent.futures.ThreadPoolExecutor(clients) as pool:
        subscriber.sendall(encode(b"SUBSCRIBE", b"news"))
        send(addresses[0], requests(clients, database, [*PIPELINES, ACROSS_SLOTS], rounds))
        running = [pool.submit(send, addresses[client % len(addresses)], requests(client, database, PIPELINES, rounds))
                   for client in range(clients)]
        for future in running:
            future.result()
