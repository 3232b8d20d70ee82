"""Increments a counter through redis-py's Sentinel client. The arguments are the Sentinels' ports."""

import sys
import time

import redis

sentinel = redis.Sentinel([("127.0.0.1", int(port)) for port in sys.argv[1:]])
master = sentinel.master_for("mymaster")
while True:
    try:
        print(master.incr("count"), master.info("server")["tcp_port"], flush=True)
    except redis.ConnectionError as error:
        print(error, file=sys.stderr)
    time.sleep(0.05)
