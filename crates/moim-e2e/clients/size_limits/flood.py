"""Floods a cache through django-redis and pymemcache. Any error, and any hit with an old value, ends the program.

Arguments: a Redis URL, the address of a Memcached port, and the number of bytes that both write together.
"""

import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings  # type: ignore[import-not-found]

VALUE_BYTES = 50_000
WRITERS = ["default", "memcached"] * 8

settings.configure(
    CACHES={
        "default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": sys.argv[1]},
        "memcached": {"BACKEND": "django.core.cache.backends.memcached.PyMemcacheCache", "LOCATION": sys.argv[2]},
    }
)

from django.core.cache import caches  # type: ignore[import-not-found]


def flood(backend: str) -> int:
    """Writes new keys, and overwrites, deletes and reads recent ones. Returns the number of hits."""
    cache, prefix, hits = caches[backend], os.urandom(4).hex(), 0
    latest: dict[str, int] = {}

    def write(key: str, size: int) -> None:
        value = os.urandom(size)
        cache.set(key, value, timeout=random.choice([None, 3_600]))
        latest[key] = hash(value)

    for number in range(int(sys.argv[3]) // VALUE_BYTES // len(WRITERS) + 1):
        write(f"{prefix}:{number}", VALUE_BYTES)
        changed, read = (f"{prefix}:{random.randint(number - 6, number)}" for _ in range(2))
        if number % 8 == 0:
            cache.delete(changed)
            latest.pop(changed, None)
        elif number % 4 == 1:
            write(changed, 100)
        if (found := cache.get(read)) is not None:
            assert hash(found) == latest.get(read), f"{read} has an overwritten or deleted value"
            hits += 1
    return hits


with ThreadPoolExecutor(len(WRITERS)) as pool:
    assert all(list(pool.map(flood, WRITERS))), "a writer has had no hit"
