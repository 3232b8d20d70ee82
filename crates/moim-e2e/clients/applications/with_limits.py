"""The moving window of `limits`, shared by concurrent clients of all servers. Arguments: Redis URLs."""

import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

from limits import parse, storage, strategies  # type: ignore[import-not-found]

LIMIT = parse("100/hour")
USER = uuid.uuid4().hex
limiters = [strategies.MovingWindowRateLimiter(storage.storage_from_string(url)) for url in sys.argv[1:]]

with ThreadPoolExecutor(8) as pool:
    hits = list(pool.map(lambda limiter: limiter.hit(LIMIT, USER), limiters * 80))
assert hits.count(True) == 100, hits.count(True)
assert all(limiter.get_window_stats(LIMIT, USER).remaining == 0 for limiter in limiters)
limiters[0].clear(LIMIT, USER)
assert limiters[-1].hit(LIMIT, USER, cost=100) and not limiters[0].test(LIMIT, USER)
