"""What clients expect of connections, against the ports given as arguments: one base, nodes 1 to 3.

A word on its own says what to do: `work` has a cluster client write for so many seconds and prints what failed.
"""

import collections
import socket
import sys
import time

import redis
from redis.cluster import ClusterNode, RedisCluster

STEP, BASE = sys.argv[1], int(sys.argv[2])
PLAIN, CLUSTER = BASE + 1, BASE + 101


def equal(found, expected, what):
    assert found == expected, f"{what}: {found!r} instead of {expected!r}"


def command(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)


def connect():
    connection = socket.create_connection(("127.0.0.1", PLAIN))
    connection.settimeout(60)
    return connection


def read(connection, count):
    pieces, missing = [], count
    while missing:
        piece = connection.recv(min(missing, 1 << 20))
        assert piece, f"the connection ended {missing} of {count} bytes too early"
        pieces.append(piece)
        missing -= len(piece)
    return b"".join(pieces)


def pipelines():
    sets = int(sys.argv[3])
    gets = sets // 5
    with connect() as connection:
        began = time.time()
        connection.sendall(command("GET", "pipeline:none") * gets)
        equal(read(connection, 5 * gets), b"$-1\r\n" * gets, f"{gets} GET written at once")
        print(f"{gets} GET written before the first answer is read: {time.time() - began:.1f} s")
        began = time.time()
        connection.sendall(b"".join(command("SET", f"pipeline:{i % 1000}", i) for i in range(sets)))
        equal(read(connection, 5 * sets), b"+OK\r\n" * sets, f"{sets} SET written at once")
        print(f"{sets} SET written before the first answer is read: {time.time() - began:.1f} s")


def late_reader():
    r = redis.Redis(port=PLAIN)
    r.set("late", b"x" * 10_000)
    with connect() as connection:
        connection.sendall(command("GET", "late") * 1_500)
        time.sleep(70)
        reply = b"$10000\r\n" + b"x" * 10_000 + b"\r\n"
        equal(read(connection, len(reply) * 1_500), reply * 1_500, "answers that are read after 70 s")
        print("15 MB of answers, read 70 s after they were asked for: all there")


def limits():
    # A million keys may take longer than the five seconds that redis-py 8 waits, and then it sends them again.
    r = redis.Redis(port=PLAIN, socket_timeout=600)
    r.ping()
    before = r.client_id()
    try:
        r.set("x", b"v" * 20_000_000)
    except redis.ResponseError as error:
        assert str(error).startswith("TOOLARGE "), error
        print(f"SET of 20 MB: {error}")
    else:
        raise AssertionError("SET of 20 MB was taken")
    equal(r.client_id(), before, "the connection after a SET of 20 MB")
    keys = [f"key:{i}" for i in range(int(sys.argv[3]) // 10 * 11)]
    r.mset({keys[0]: 1, keys[-1]: 1})
    began = time.time()
    equal(r.delete(*keys), 2, f"DEL of {len(keys)} keys")
    print(f"DEL of {len(keys)} keys: {time.time() - began:.1f} s")


def work():
    seconds = float(sys.argv[3])
    r = RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", CLUSTER + 1)])
    print("begun", flush=True)
    done, failed, end = 0, collections.Counter(), time.time() + seconds
    while time.time() < end:
        try:
            r.set(f"work:{done}", "v" * 500)
        except redis.RedisError as error:
            failed[f"{type(error).__name__} {str(error):.60}"] += 1
        done += 1
        time.sleep(0.002)
    print(f"{done} SET of a cluster client around a disk that fails, {sum(failed.values())} failed", dict(failed))
    # One may have been on its way.
    assert sum(failed.values()) <= 1, failed


{"pipelines": pipelines, "late": late_reader, "limits": limits, "work": work}[STEP]()
