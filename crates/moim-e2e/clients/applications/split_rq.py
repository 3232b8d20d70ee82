"""Enqueues RQ jobs. Arguments: a Redis URL, and the numbers of the jobs.

Without numbers it runs a worker, which appends each number to `DONE_FILE`.
"""

import os
import sys
import time

from redis import Redis  # type: ignore[import-not-found]
from redis.backoff import ConstantBackoff  # type: ignore[import-not-found]
from redis.retry import Retry  # type: ignore[import-not-found]
from rq import Queue, Worker  # type: ignore[import-not-found]


def work(number: str) -> None:
    time.sleep(0.5)
    with open(os.environ["DONE_FILE"], "a") as done:
        done.write(f"{number}\n")


if __name__ == "__main__" and len(sys.argv) == 2:
    # RQ retries only while it waits for a job. A busy worker exits on LOADING, unless its connection retries.
    Worker(["default"], connection=Redis.from_url(sys.argv[1], retry=Retry(ConstantBackoff(1), 60))).work()
elif __name__ == "__main__":
    queue = Queue(connection=Redis.from_url(sys.argv[1]))
    for number in sys.argv[2:]:
        queue.enqueue("split_rq.work", number)
