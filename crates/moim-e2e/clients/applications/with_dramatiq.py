"""Dramatiq with Moim as broker and result backend. Arguments: Redis URLs. The worker uses the last, and the caller the first."""

import os
import subprocess
import sys

import dramatiq  # type: ignore[import-not-found]
from dramatiq.brokers.redis import RedisBroker  # type: ignore[import-not-found]
from dramatiq.middleware import CurrentMessage  # type: ignore[import-not-found]
from dramatiq.results import Results  # type: ignore[import-not-found]
from dramatiq.results.backends import RedisBackend  # type: ignore[import-not-found]

TIMEOUT_MS = 180_000
URL = os.environ.get("WORKER_URL") or sys.argv[1]
broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL)))
broker.add_middleware(CurrentMessage())
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def add(left: int, right: int) -> int:
    return left + right


@dramatiq.actor(store_results=True, min_backoff=100)
def retried() -> int:
    retries = CurrentMessage.get_current_message().options.get("retries", 0)
    if retries < 2:
        raise RuntimeError("the first two attempts fail on purpose")
    return retries


def check() -> None:
    messages = [add.send(number, 1) for number in range(50)]
    assert [message.get_result(block=True, timeout=TIMEOUT_MS) for message in messages] == list(range(1, 51))
    assert add.send_with_options(args=(2, 2), delay=1_000).get_result(block=True, timeout=TIMEOUT_MS) == 4
    assert retried.send().get_result(block=True, timeout=TIMEOUT_MS) == 2
    assert (add.message(1, 2) | add.message(3)).run().get_result(block=True, timeout=TIMEOUT_MS) == 6
    broker.join("default", timeout=TIMEOUT_MS)


if __name__ == "__main__":
    command = [sys.executable, "-m", "dramatiq", "with_dramatiq", "--processes", "1", "--threads", "4"]
    with subprocess.Popen(command, env=os.environ | {"WORKER_URL": sys.argv[-1]}) as worker:
        try:
            check()
        finally:
            worker.terminate()
