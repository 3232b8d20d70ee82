"""Celery with Moim as broker and result backend. Arguments: Redis URLs. The worker uses the last, and the caller the first."""

import os
import subprocess
import sys

from celery import Celery, chain, chord  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 180
URL = os.environ.get("WORKER_URL") or sys.argv[1]
app = Celery("with_celery", broker=URL, backend=URL)


@app.task(name="add")
def add(left: int, right: int) -> int:
    return left + right


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(name="retried", bind=True)
def retried(task: Celery.Task) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return task.request.retries


def check() -> None:
    results = [add.apply_async((number, 1), priority=number % 10) for number in range(50)]
    assert [result.get(TIMEOUT_SECONDS) for result in results] == list(range(1, 51))
    assert chain(add.s(1, 2), add.s(3), add.s(4))().get(TIMEOUT_SECONDS) == 10
    assert chord(add.s(number, number) for number in range(10))(total.s()).get(TIMEOUT_SECONDS) == 90
    assert retried.delay().get(TIMEOUT_SECONDS) == 2
    assert add.apply_async((2, 2), countdown=1).get(TIMEOUT_SECONDS) == 4
    assert len(app.control.ping(timeout=TIMEOUT_SECONDS, limit=1)) == 1


if __name__ == "__main__":
    command = [sys.executable, "-m", "celery", "-A", "with_celery", "worker", "--concurrency", "2"]
    with subprocess.Popen(command, env=os.environ | {"WORKER_URL": sys.argv[-1]}) as worker:
        try:
            check()
        finally:
            worker.terminate()
