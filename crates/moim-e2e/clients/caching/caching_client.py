"""Reads the key on each line of the input through redis-py's cache, and prints its value."""

import sys

import redis
from redis.cache import CacheConfig

client = redis.Redis(sys.argv[1], int(sys.argv[2]), protocol=3, cache_config=CacheConfig())
for line in sys.stdin:
    try:
        value = client.get(line.strip())
        print(value.decode() if isinstance(value, bytes) else value, flush=True)
    except redis.RedisError as error:
        print(repr(error), flush=True)
