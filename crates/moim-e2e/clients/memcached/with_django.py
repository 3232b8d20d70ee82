"""Uses Django's Memcached backend for a cache, cached pages and sessions.

The arguments are the addresses of Memcached ports. The cache `default` uses all of them, and `last` only the last one.
"""

import asyncio
import sys
import time

import django  # type: ignore[import-not-found]
from django.conf import settings  # type: ignore[import-not-found]

BACKEND = "django.core.cache.backends.memcached.PyMemcacheCache"
settings.configure(
    SECRET_KEY="only for this test",
    ALLOWED_HOSTS=["testserver"],
    CACHES={
        "default": {"BACKEND": BACKEND, "LOCATION": sys.argv[1:]},
        "last": {"BACKEND": BACKEND, "LOCATION": sys.argv[-1]},
    },
)
django.setup()

from django.contrib.sessions.backends.cache import SessionStore  # type: ignore[import-not-found]
from django.core.cache import cache, caches  # type: ignore[import-not-found]
from django.http import HttpRequest, HttpResponse  # type: ignore[import-not-found]
from django.test import RequestFactory  # type: ignore[import-not-found]
from django.views.decorators.cache import cache_page  # type: ignore[import-not-found]
from pymemcache.exceptions import MemcacheServerError  # type: ignore[import-not-found]

DAY = 24 * 60 * 60


def values_keep_their_types() -> None:
    values = {"bytes": b"\r\n\x00\xff", "text": "모임", "int": 42, "none": None, "nested": {"a": [1.5, (2,)]}}
    assert cache.set_many(values) == []
    assert caches["last"].get_many([*values, "missing"]) == values
    cache.delete_many(["bytes", "text"])
    assert set(cache.get_many(values)) == {"int", "none", "nested"}
    assert asyncio.run(cache.aget("int")) == 42


def conditions_and_counters() -> None:
    assert cache.add("n", 41) and not caches["last"].add("n", 0)
    assert (cache.incr("n"), cache.decr("n", 40), cache.incr("n", -5), cache.get("n")) == (42, 2, 0, 0)
    assert cache.get_or_set("n", 7) == 0
    assert cache.incr_version("n") == 2 and cache.get("n") is None and cache.get("n", version=2) == 0
    assert cache.delete("n", version=2) and not cache.delete("n", version=2)
    try:
        cache.incr("n")
    except ValueError:
        return
    raise AssertionError("incr created a key")


def timeouts() -> None:
    cache.set("zero", 1, 0)
    cache.set("far", 1, 31 * DAY)
    cache.set("forever", 1, None)
    cache.set("brief", 1, DAY)
    assert cache.touch("brief", 1) and not cache.touch("zero")
    deadline = time.monotonic() + 60
    while cache.has_key("brief"):
        assert time.monotonic() < deadline, "the key did not expire"
        time.sleep(0.1)
    assert set(cache.get_many(["zero", "far", "forever"])) == {"far", "forever"}


def a_failed_set_leaves_no_old_value() -> None:
    cache.set("large", "small")
    try:
        cache.set("large", "x" * (2 << 20))
    except MemcacheServerError:
        pass
    assert caches["last"].get("large") is None


def pages_are_cached() -> None:
    calls: list[HttpRequest] = []

    @cache_page(DAY)
    def view(request: HttpRequest) -> HttpResponse:
        calls.append(request)
        return HttpResponse(f"call {len(calls)}")

    assert [view(RequestFactory().get("/")).content for _ in range(2)] == [b"call 1"] * 2
    cache.clear()
    assert view(RequestFactory().get("/")).content == b"call 2"


def sessions() -> None:
    session = SessionStore()
    session["user"] = "ada"
    session.save()
    first_key = session.session_key
    session.cycle_key()
    assert SessionStore(session.session_key)["user"] == "ada"
    assert not session.exists(first_key)


for check in [
    values_keep_their_types,
    conditions_and_counters,
    timeouts,
    a_failed_set_leaves_no_old_value,
    pages_are_cached,
    sessions,
]:
    check()
print("all checks passed")
