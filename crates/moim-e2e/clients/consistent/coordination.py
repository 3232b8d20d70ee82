"""Uses locks and watches through several servers, until the standard input closes.

Usage: coordination.py DATABASE REDIS_PORT:HTTP_PORT...

The program prints these lines. Times are in microseconds.

    redis-py FROM UNTIL           a thread was sure to hold redis-py's lock
    moim-lock FROM UNTIL          the same for MOIM.LOCK
    fence NUMBER ASKED ANSWERED   MOIM.LOCK returned a fencing number
    written VALUE                 INCR of the watched counter returned this value
    polled VALUE PORT             MOIM.WATCH reported this value
    streamed VALUE PORT           a server-sent event reported this value
"""

import http.client
import itertools
import json
import os
import sys
import threading
import time
import traceback
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.exceptions import LockNotOwnedError
from redis.retry import Retry

DATABASE = int(sys.argv[1])
REDIS_PORTS = [int(pair.split(":")[0]) for pair in sys.argv[2:]]
HTTP_PORTS = [int(pair.split(":")[1]) for pair in sys.argv[2:]]
LEASE_MS = 3000
TIMEOUT_S = 2
COUNTER = "watched"
# A watcher moves to the next server after this many changes, and after each failure.
CHANGES_PER_SERVER = 10

stopped = threading.Event()
printing = threading.Lock()
# The watchers end when they have seen this value.
last_value = sys.maxsize


def report(*words: object) -> None:
    with printing:
        print(*words, flush=True)


def now() -> int:
    return time.monotonic_ns() // 1000


def connect(port: int) -> Any:
    return redis.Redis("127.0.0.1", port, DATABASE, socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0), protocol=2)


def attempt(action: Callable[[], None]) -> bool:
    """Returns whether the action succeeded. Only the errors that a fault can cause are tolerated."""
    try:
        action()
        return True
    except (redis.ConnectionError, redis.TimeoutError, LockNotOwnedError, OSError, http.client.IncompleteRead):
        pass
    except redis.ResponseError as error:
        if not str(error).startswith(("NOQUORUM", "TIMEOUT", "OVERLOADED")):
            raise
    time.sleep(0.2)
    return False


def repeat(action: Callable[[], None]) -> None:
    while not stopped.wait(0.05):
        attempt(action)


def hold(name: str, asked: int) -> None:
    """Keeps a lock for a moment. Its lease began no earlier than the request."""
    since = now()
    time.sleep(0.05)
    until = min(now(), asked + LEASE_MS * 1000)
    if since < until:
        report(name, since, until)


def use_library_lock(client: Any) -> None:
    lock, asked = client.lock("redis-py-lock", timeout=LEASE_MS / 1000), now()
    if lock.acquire(blocking=False):
        hold("redis-py", asked)
        lock.release()


def take_moim_lock(client: Any, holder: str) -> bool:
    asked = now()
    fence = client.execute_command("MOIM.LOCK", "moim-lock", holder, LEASE_MS)
    if fence is not None:
        report("fence", fence, asked, now())
    return fence is not None


def use_moim_lock(client: Any) -> None:
    holder, asked = uuid.uuid4().hex, now()
    if take_moim_lock(client, holder):
        hold("moim-lock", asked)
        # The second call extends the lease.
        take_moim_lock(client, holder)
        client.execute_command("MOIM.UNLOCK", "moim-lock", holder)


def increment(client: Any) -> None:
    report("written", client.incr(COUNTER))


class Watcher:
    """Follows the counter, and resumes on another server from the last position that it has received."""

    def __init__(self, position: str) -> None:
        self.position = position
        self.value = 0

    def follow(self, read: Callable[[Watcher, int], None], ports: list[int]) -> None:
        for port in itertools.cycle(ports):
            if self.value >= last_value:
                return
            attempt(partial(read, self, port))

    def poll(self, port: int) -> None:
        goal = self.value + CHANGES_PER_SERVER
        with connect(port) as client:
            while self.value < min(goal, last_value):
                position, changes = client.execute_command("MOIM.WATCH", COUNTER, "AFTER", self.position, "BLOCK", 500)
                self.position = position.decode()
                for _stamp, _key, _kind, value in changes:
                    self.value = int(value)
                    report("polled", self.value, port)

    def stream(self, port: int) -> None:
        goal = self.value + CHANGES_PER_SERVER
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        try:
            connection.request("GET", f"/v1/watch/{DATABASE}/{COUNTER}", headers={"Last-Event-ID": self.position})
            response = connection.getresponse()
            if response.status in (503, 504):
                raise ConnectionError(response.read())
            assert response.status == 200, response.read()
            event: dict[str, str] = {}
            while self.value < min(goal, last_value) and (line := response.readline().decode()):
                if line.strip():
                    name, _, text = line.partition(":")
                    event[name] = text.strip()
                else:
                    self.receive(event, port)
                    event = {}
        finally:
            connection.close()

    def receive(self, event: dict[str, str], port: int) -> None:
        assert event.get("event") != "gone", event
        self.position = event.get("id", self.position)
        if event.get("event") == "change":
            for change in json.loads(event["data"])["changes"]:
                self.value = int(change["value"])
                report("streamed", self.value, port)


def start(target: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


def exit_on_error(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main() -> None:
    threading.excepthook = exit_on_error
    position = connect(REDIS_PORTS[0]).execute_command("MOIM.WATCH", COUNTER)[0].decode()
    watchers = [
        start(Watcher(position).follow, Watcher.poll, REDIS_PORTS),
        start(Watcher(position).follow, Watcher.stream, HTTP_PORTS),
    ]
    actions = (use_library_lock, use_moim_lock, increment)
    workers = [start(repeat, partial(action, connect(port))) for port in REDIS_PORTS for action in actions]
    sys.stdin.read()
    stopped.set()
    for worker in workers:
        worker.join()

    def write_last(port: int) -> None:
        global last_value
        last_value = connect(port).incr(COUNTER)
        report("written", last_value)

    for port in itertools.cycle(REDIS_PORTS):
        if attempt(partial(write_last, port)):
            break
    for watcher in watchers:
        watcher.join()


main()
