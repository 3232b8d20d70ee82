"""RQ, which keeps the results of jobs in streams. Arguments: Redis URLs. The worker uses the last, and the caller the first."""

import subprocess
import sys
from datetime import timedelta

from redis import Redis  # type: ignore[import-not-found]
from rq import Queue, Retry, get_current_job  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 180


def add(left: int, right: int) -> int:
    return left + right


def retried() -> str:
    if get_current_job().retries_left:
        raise RuntimeError("the first two attempts fail on purpose")
    return "done"


def check(queue: Queue) -> None:
    jobs = [queue.enqueue("with_rq.add", number, 1) for number in range(20)]
    jobs.append(queue.enqueue("with_rq.add", 20, 1, depends_on=jobs[-1]))
    jobs.append(queue.enqueue_in(timedelta(seconds=1), "with_rq.add", 21, 1))
    assert [job.latest_result(timeout=TIMEOUT_SECONDS).return_value for job in jobs] == list(range(1, 23))
    job = queue.enqueue("with_rq.retried", retry=Retry(max=2))
    follower = queue.enqueue("with_rq.add", 1, 1, depends_on=job)
    assert follower.latest_result(timeout=TIMEOUT_SECONDS).return_value == 2
    assert job.return_value(refresh=True) == "done"
    failure = queue.enqueue("with_rq.add", 1, "text").latest_result(timeout=TIMEOUT_SECONDS)
    assert "TypeError" in failure.exc_string


if __name__ == "__main__":
    command = [sys.executable, "-m", "rq.cli", "worker", "--with-scheduler", "--quiet", "--url", sys.argv[-1]]
    with subprocess.Popen(command) as worker:
        try:
            check(Queue(connection=Redis.from_url(sys.argv[1], socket_timeout=TIMEOUT_SECONDS)))
        finally:
            worker.terminate()
