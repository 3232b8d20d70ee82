"""SAQ. Arguments: Redis URLs. The worker uses the last, and the caller the first."""

import asyncio
import sys
import time
from typing import Any

from saq import Queue, Status, Worker  # type: ignore[import-not-found]

TIMEOUT_SECONDS = 180


async def add(context: dict[str, Any], *, number: int) -> int:
    job = context["job"]
    if job.attempts < job.retries:
        raise RuntimeError("the first attempts fail on purpose")
    return number + job.attempts


async def main() -> None:
    queue = Queue.from_url(sys.argv[1])
    options: list[dict[str, int]] = [{}, {}, {}, {}, {}, {}, {"retries": 3}, {"scheduled": int(time.time()) + 1}]
    jobs = [await queue.enqueue("add", number=at, timeout=TIMEOUT_SECONDS, **it) for at, it in enumerate(options)]
    assert await queue.enqueue("add", number=0, key=jobs[0].key) is None
    # A sweep aborts a job that a worker has taken but not yet marked as active, so it must not run beside the worker.
    assert await queue.sweep(lock=TIMEOUT_SECONDS) == []
    worker = Worker(Queue.from_url(sys.argv[-1]), functions=[add], concurrency=4)
    running = asyncio.create_task(worker.start())
    async with asyncio.timeout(TIMEOUT_SECONDS):
        for job in jobs:
            while job.status != Status.COMPLETE:
                await asyncio.sleep(0.1)
                await job.refresh()
    assert [job.result for job in jobs] == [1, 2, 3, 4, 5, 6, 9, 8]
    assert await queue.count("incomplete") == 0
    await worker.stop()
    running.cancel()


asyncio.run(main())
