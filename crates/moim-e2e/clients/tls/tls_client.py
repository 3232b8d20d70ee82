"""redis-py over TLS as a restricted user. See tests/tls/libraries.rs."""

import sys

import redis  # type: ignore[import-not-found]

for kind, port in zip([redis.Redis, redis.RedisCluster], sys.argv[2:], strict=True):
    client = kind("127.0.0.1", int(port), ssl=True, ssl_ca_certs=sys.argv[1], username="app", password="s3cret")
    for number in range(20):
        value = f"redis-py {port} {number};".encode() * 2_000
        client.set(f"app:{number}", value)
        assert client.get(f"app:{number}") == value
    try:
        client.get("other")
    except redis.exceptions.NoPermissionError as error:
        print(error)
