"""What software written for Redis takes for granted, against the plain ports given as arguments."""

import sys
import time

import redis

PORTS = [int(port) for port in sys.argv[1:]]
CLUSTER_PORT_DISTANCE = 100
KEYS = 3_000


def equal(found, expected, what):
    assert found == expected, f"{what}: {found!r} instead of {expected!r}"


def refused(do, *words):
    """Says why, and how to go on."""
    try:
        found = do()
    except redis.ResponseError as error:
        for word in words:
            assert word in str(error), f"{error} lacks {word}"
        return str(error)
    raise AssertionError(f"{found!r} instead of an error with {words}")


def cluster_clients(r):
    cluster = redis.RedisCluster(host="127.0.0.1", port=PORTS[0] + CLUSTER_PORT_DISTANCE)
    for at in range(KEYS):
        cluster.set(f"spread:{at}", at)
    # On its own, `dbsize()` asks all nodes in some releases of redis-py, and one in others.
    counts = cluster.execute_command("DBSIZE", target_nodes=redis.RedisCluster.PRIMARIES)
    equal(sum(counts.values()) if isinstance(counts, dict) else counts, KEYS, "DBSIZE of all nodes")
    equal(len(set(cluster.scan_iter(count=1000))), KEYS, "RedisCluster.scan_iter()")
    equal(cluster.exists(*[f"spread:{at}" for at in range(100)]), 100, "EXISTS over many slots")
    cluster.flushall()
    equal(r.dbsize(), 0, "DBSIZE after RedisCluster.flushall()")
    print(f"redis-py's RedisCluster counts {KEYS} keys, lists them and deletes them, on all nodes")


def exporters(r, other):
    r.set("stays", 1)
    r.set("ends", 1, ex=3600)
    for client in (r, other):
        db0 = client.info("keyspace")["db0"]
        equal((db0["keys"], db0["expires"]), (2, 1), "INFO keyspace")
        # Deadlines are known to an eighth of a life, and taken to be in the middle of it.
        assert abs(db0["avg_ttl"] - 3_600_000) < 3_600_000 / 16 + 10_000, db0
    equal("db5" in r.info(), False, "a database without keys")
    info = r.info()
    numbers = ["used_memory", "used_memory_rss", "used_memory_peak", "total_system_memory", "maxmemory",
               "instantaneous_ops_per_sec", "instantaneous_input_kbps", "instantaneous_output_kbps",
               "total_commands_processed", "connected_clients", "blocked_clients", "expired_keys", "evicted_keys",
               "keyspace_hits", "keyspace_misses", "uptime_in_seconds", "mem_fragmentation_ratio", "loading"]
    for name in numbers:
        assert isinstance(info[name], (int, float)), f"{name}: {info.get(name)!r}"
    for name in ["used_memory", "used_memory_rss", "used_memory_peak", "total_system_memory", "maxmemory"]:
        assert info[f"{name}_human"][-1] in "BKMG", info[f"{name}_human"]
    print(f"INFO keyspace: {info['db0']}; {len(numbers)} more fields that exporters read are there")
    before = sum(redis.Redis(port=port).info("stats")["expired_keys"] for port in PORTS)
    for at in range(20):
        r.set(f"soon:{at}", 1, px=500)
    deadline = time.monotonic() + 60
    expired = 0
    while expired < 20 and time.monotonic() < deadline:
        time.sleep(0.5)
        expired = sum(redis.Redis(port=port).info("stats")["expired_keys"] for port in PORTS) - before
    equal(expired, 20, "expired_keys of all nodes")
    print("20 keys expire: expired_keys of all nodes together counts 20")


def small_databases(r):
    five = redis.Redis(port=PORTS[0], db=5)
    five.set("solo", 1)
    equal(five.execute_command("SCAN", "0", "COUNT", 1_000_000), (0, [b"solo"]), "SCAN of one key")
    for cursor in ["", "0", "-0", "+0", "00"]:
        equal(r.execute_command("SCAN", cursor, "COUNT", 1000)[0], 0, f"SCAN {cursor!r}")
    refused(lambda: r.execute_command("SCAN", "x"), "invalid cursor")
    print("SCAN takes the cursors that Redis takes, and one page for a small database")


def settings(r):
    for name, value, remedy in [
        ("notify-keyspace-events", "Ex!", "Invalid event class"),
        ("latency-monitor-threshold", "1", "LATENCY HISTOGRAM"),
        ("appendonly", "no", "node.durability"),
        ("timeout", "-5", "between 0 and"),
    ]:
        print(f"CONFIG SET {name} {value}: {refused(lambda: r.config_set(name, value), remedy)}")
    r.config_set("slowlog-log-slower-than", 0)
    r.get("stays")
    r.config_set("slowlog-log-slower-than", 10_000)
    commands = [entry["command"].split()[0].lower() for entry in r.slowlog_get()]
    assert b"get" in commands, commands
    print("SLOWLOG has the commands that were slower than slowlog-log-slower-than")


def test_suites(r):
    for what in ["keys", "nothing"]:
        began = time.monotonic()
        r.flushall()
        took_ms = (time.monotonic() - began) * 1000
        equal(r.dbsize(), 0, f"DBSIZE after FLUSHALL of {what}")
        print(f"FLUSHALL of {what}: {took_ms:.0f} ms")


def values_that_move(r):
    equal(r.object("freq", "nothing"), None, "OBJECT FREQ of nothing")
    assert r.memory_stats()["total.allocated"] > 0
    r.set("page", b"abc" * 1000)
    dump = r.dump("page")
    r.restore("copy", 0, dump)
    equal(r.get("copy"), b"abc" * 1000, "RESTORE of what DUMP gave")
    refused(lambda: r.restore("copy", 0, dump), "BUSYKEY")
    # As Redis 7.0 dumps 100 times an 'a'.
    r.restore("of-redis", 60_000, bytes.fromhex("00c3094064016161e057000161610a00e8a3b507b06df271"))
    equal(r.get("of-redis"), b"a" * 100, "RESTORE of what Redis gave")
    print("DUMP and RESTORE move values between Moim and Redis")


def main():
    r, other = redis.Redis(port=PORTS[0]), redis.Redis(port=PORTS[1])
    cluster_clients(r)
    exporters(r, other)
    small_databases(r)
    settings(r)
    values_that_move(r)
    test_suites(r)


main()
