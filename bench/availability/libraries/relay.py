"""The client of redis-py. `__init__.py` describes the input and the output."""
import json
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis
from redis.backoff import ExponentialWithJitterBackoff
from redis.retry import Retry

THREADS = 8
# These are the default retries of `redis.Redis`. They wrap each command, because a Sentinel connection would send its own
# retries to the old master: https://github.com/redis/redis-py/issues/3874
RETRY = Retry(ExponentialWithJitterBackoff(base=0.01, cap=1), 10)
OUTPUT = threading.Lock()


def options(timeout_s: float) -> dict[str, Any]:
    return {"password": os.environ["PASSWORD"], "ssl": True, "ssl_ca_certs": os.environ["AUTHORITY"],
            "socket_timeout": timeout_s, "socket_connect_timeout": timeout_s}


def attempt(client: redis.Redis, commands: list[list[str]]) -> Any:
    if len(commands) == 1:
        return client.execute_command(*commands[0])
    transaction = client.pipeline()
    for command in commands:
        transaction.execute_command(*command)
    return transaction.execute()


def serve(client: redis.Redis, request: dict[str, Any], begun_s: float) -> None:
    try:
        outcome = {"reply": RETRY.call_with_retry(lambda: attempt(client, request["commands"]), lambda error: None)}
    except Exception as error:  # noqa: BLE001 - Every exception fails the application's request.
        outcome = {"error": f"{type(error).__name__}: {error}"}
    outcome |= {"id": request["id"], "seconds": time.monotonic() - begun_s}
    with OUTPUT:
        print(json.dumps(outcome), flush=True)


def main() -> None:
    addresses = [(host, int(port)) for host, port in (address.split(":") for address in sys.argv[1:])]
    sentinel = redis.Sentinel(addresses, sentinel_kwargs=options(0.2))
    clients = [sentinel.master_for("mymaster", db=database, decode_responses=True, encoding_errors="replace", **options(0.5))
               for database in (0, 1)]
    with ThreadPoolExecutor(THREADS) as pool:
        for line in sys.stdin:
            request = json.loads(line)
            pool.submit(serve, clients[request["database"]], request, time.monotonic())


if __name__ == "__main__":
    main()
