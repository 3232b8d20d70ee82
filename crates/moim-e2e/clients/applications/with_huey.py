"""huey with its plain and its priority queue. Arguments: Redis URLs. The worker uses the last, and the caller the first."""

import os
import subprocess
import sys

from huey import PriorityRedisHuey, RedisHuey  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 180
URL = os.environ.get("WORKER_URL") or sys.argv[1]
plain = RedisHuey("plain", url=URL)
by_priority = PriorityRedisHuey("priority", url=URL)


def add(left: int, right: int) -> int:
    return left + right


TASKS = {"plain": plain.task()(add), "by_priority": by_priority.task(priority=1)(add)}


def check(name: str) -> None:
    task = TASKS[name]
    results = [task(number, 1) for number in range(50)]
    assert [result(blocking=True, timeout=TIMEOUT_SECONDS) for result in results] == list(range(1, 51))
    assert task.schedule((2, 2), delay=1)(blocking=True, timeout=TIMEOUT_SECONDS) == 4
    pipeline = task.huey.enqueue(task.s(1, 2).then(task, 3))
    assert pipeline.get(blocking=True, timeout=TIMEOUT_SECONDS) == [3, 6]
    with task.huey.lock_task("lock"):
        assert task.huey.pending_count() == 0


def main() -> None:
    for name in TASKS:
        command = [sys.executable, "-m", "huey.bin.huey_consumer", f"with_huey.{name}", "--workers", "4", "--quiet"]
        with subprocess.Popen(command, env=os.environ | {"WORKER_URL": sys.argv[-1]}) as worker:
            try:
                check(name)
            finally:
                worker.terminate()


if __name__ == "__main__":
    # A task's name includes its module, so the caller must import the module as the worker does.
    import with_huey

    with_huey.main()
