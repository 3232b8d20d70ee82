"""The clients of redis-py. `__init__.py` describes the arguments and the output."""
import itertools
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import redis
from redis.backoff import ExponentialWithJitterBackoff
from redis.cluster import ClusterNode
from redis.retry import Retry

HOST = "127.0.0.1"
Push = Callable[[str, int], object]


def connect(settings: str, proxy: str, plain_ports: str, cluster_ports: str) -> dict[str, Push]:
    options: dict[str, Any] = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5} if settings == "tuned" else {}
    sentinels = [(HOST, int(port)) for port in plain_ports.split(",")]
    master = redis.Sentinel(sentinels, **options).master_for("mymaster")
    retry = Retry(ExponentialWithJitterBackoff(base=0.01, cap=1), 10)

    def push_with_retries(key: str, number: int) -> object:
        return retry.call_with_retry(lambda: master.rpush(key, number), lambda error: None)

    seeds = [ClusterNode(HOST, int(port)) for port in cluster_ports.split(",")]
    return {"redis-py/plain": redis.Redis(HOST, int(proxy), **options).rpush,
            "redis-py/Sentinel": push_with_retries if options else master.rpush,
            "redis-py/cluster": redis.RedisCluster(startup_nodes=seeds, **options).rpush}


def send(name: str, push: Push, number: int) -> None:
    def log(event: str, error: str = "") -> None:
        os.write(sys.stdout.fileno(), f"{event} {name} {number} {time.time_ns() // 10**6} {error}\n".encode())

    log("sent")
    try:
        push(f"{name}:{number % 30}", number)
        log("ended")
    except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
        log("ended", f"{type(error).__name__}: {error}")


def main() -> None:
    clients = connect(*sys.argv[1:])
    for number in itertools.count():
        for name, push in clients.items():
            threading.Thread(target=send, args=(name, push, number)).start()
        time.sleep(0.2)


if __name__ == "__main__":
    main()
