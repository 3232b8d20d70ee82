"""Enqueues Celery tasks. Arguments: a Redis URL, and the numbers of the tasks.

A worker appends each number to `DONE_FILE`.
"""

import os
import sys
import time

from celery import Celery  # type: ignore[import-not-found]

app = Celery("split_celery")


@app.task(name="work")
def work(number: str) -> None:
    time.sleep(0.5)
    with open(os.environ["DONE_FILE"], "a") as done:
        done.write(f"{number}\n")


if __name__ == "__main__":
    app.conf.broker_url = sys.argv[1]
    for number in sys.argv[2:]:
        work.delay(number)
