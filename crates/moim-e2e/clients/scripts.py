"""Libraries that send scripts or transactions, against the plain ports given as arguments. Somebody kills a node meanwhile."""

import sys
import threading
import time

import redis
from limits import RateLimitItemPerMinute, storage, strategies

PORTS = [int(port) for port in sys.argv[1:]]
CLIENTS = 8
STOCK = 200
STOCK_KEY, SOLD_KEY = "{shop}:stock", "{shop}:sold"
# Makes the sale last until the node that is killed is back.
PAUSE_S = 0.2
TIMEOUT_S = 2
# Laravel's Cache::add (Illuminate\Cache\LuaScripts::add).
ADD = "return redis.call('exists',KEYS[1])<1 and redis.call('setex',KEYS[1],ARGV[2],ARGV[1])"
UNKNOWN = (redis.ConnectionError, redis.TimeoutError, redis.ResponseError)


def equal(found, expected, what):
    assert found == expected, f"{what}: {found!r} instead of {expected!r}"


class Client:
    """Knows all nodes; where one does not answer, the next is asked."""

    def __init__(self, number):
        self.at = number
        self.unsure = 0
        self.connect()

    def connect(self):
        port = PORTS[self.at % len(PORTS)]
        self.redis = redis.Redis(port=port, socket_timeout=TIMEOUT_S, socket_connect_timeout=TIMEOUT_S)

    def until_answered(self, do):
        deadline = time.monotonic() + 60
        while True:
            try:
                return do(self.redis)
            except UNKNOWN as error:
                assert time.monotonic() < deadline, f"nobody answers: {error}"
                self.unsure += 1
                self.at += 1
                self.connect()
                time.sleep(0.05)


def buy(client):
    """One piece of what is in stock; says whether there was one."""

    def sell(pipe):
        left = int(pipe.get(STOCK_KEY))
        pipe.multi()
        if left > 0:
            pipe.decr(STOCK_KEY)
            pipe.incr(SOLD_KEY)

    return len(client.transaction(sell, STOCK_KEY)) == 2


def sales():
    first = Client(0)
    first.until_answered(lambda r: r.mset({STOCK_KEY: STOCK, SOLD_KEY: 0}))
    sold, clients, seen = [0] * CLIENTS, [Client(number) for number in range(CLIENTS)], []

    def work(number):
        while clients[number].until_answered(buy):
            sold[number] += 1
            time.sleep(PAUSE_S)

    def watch():
        observer = Client(1)
        while threads[0].is_alive():
            seen.append(observer.until_answered(lambda r: r.pipeline().get(STOCK_KEY).get(SOLD_KEY).execute()))

    threads = [threading.Thread(target=work, args=(number,)) for number in range(CLIENTS)]
    onlooker = threading.Thread(target=watch)
    for thread in [*threads, onlooker]:
        thread.start()
    for thread in [*threads, onlooker]:
        thread.join()
    left, gone = (int(first.until_answered(lambda r, key=key: r.get(key))) for key in (STOCK_KEY, SOLD_KEY))
    unsure = sum(client.unsure for client in clients)
    equal((left, gone), (0, STOCK), "stock and sales at the end")
    assert sum(sold) <= STOCK <= sum(sold) + unsure, f"{sum(sold)} sales confirmed, {unsure} calls unanswered"
    halves = [pair for pair in seen if sum(map(int, pair)) != STOCK]
    equal(halves, [], f"sales seen half done, of {len(seen)} looks")
    print(f"redis-py transaction(): {CLIENTS} clients sold {STOCK} of {STOCK}; {unsure} calls had to be repeated")


def limiters():
    minute = RateLimitItemPerMinute(50)
    for kind in (strategies.FixedWindowRateLimiter, strategies.SlidingWindowCounterRateLimiter):
        granted = []

        def work(port):
            limiter = kind(storage.storage_from_string(f"redis://127.0.0.1:{port}"))
            granted.extend(limiter.hit(minute, kind.__name__) for _ in range(30))

        threads = [threading.Thread(target=work, args=(port,)) for port in PORTS for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        equal((granted.count(True), len(granted)), (50, 30 * len(threads)), f"limits: {kind.__name__}")
        print(f"limits: {kind.__name__} lets 50 of {len(granted)} through")


def caches():
    clients = [redis.Redis(port=port) for port in PORTS]
    added = [client.eval(ADD, 1, "cache:added", number, 100) for number, client in enumerate(clients)]
    equal(added, [b"OK"] + [None] * (len(PORTS) - 1), "Cache::add")
    equal((clients[-1].get("cache:added"), clients[0].ttl("cache:added") > 90), (b"0", True), "what was added")
    print("Laravel's Cache::add adds once")
    sha = clients[0].script_load("return ARGV[1]")
    equal([client.evalsha(sha, 0, "x") for client in clients], [b"x"] * len(PORTS), "a loaded script at all nodes")
    script = clients[0].register_script("return redis.call('incrby', KEYS[1], ARGV[1])")
    sums = [script(["sum"], [2], client) for client in clients]
    equal(sums, [2, 4, 6], "a registered script at all nodes")
    pipes = [client.pipeline() for client in clients]
    for pipe in pipes:
        script(["sum"], [1], pipe)
    equal([pipe.execute() for pipe in pipes], [[7], [8], [9]], "a registered script in transactions")
    print("redis-py: registered scripts run at all nodes, also in transactions")


def locks():
    first, other = redis.Redis(port=PORTS[0]), redis.Redis(port=PORTS[-1])
    lock, same = first.lock("lock", timeout=10), other.lock("lock", timeout=10, blocking_timeout=0.1)
    equal((lock.acquire(), same.acquire(), lock.extend(5), lock.reacquire()), (True, False, True, True), "a lock")
    lock.release()
    equal(same.acquire(), True, "the lock once it is released")
    same.release()
    print("redis-py: locks as expected")


def django():
    from django.conf import settings

    places = [f"redis://127.0.0.1:{port}/1" for port in PORTS]
    backend = {"BACKEND": "django_redis.cache.RedisCache"}
    settings.configure(CACHES={f"{at}" if at else "default": {**backend, "LOCATION": place} for at, place in enumerate(places)})
    from django.core.cache import caches as django_caches

    first, other = django_caches["default"], django_caches["1"]
    first.set("n", 1, timeout=100)
    equal((other.incr("n", 4), first.get("n"), other.add("n", 9)), (5, 5, False), "django-redis: incr, add")
    try:
        first.incr("nothing")
    except ValueError:
        pass
    else:
        raise AssertionError("django-redis: incr of nothing")
    with first.lock("django-lock", timeout=5):
        equal(other.lock("django-lock", timeout=5).acquire(blocking=False), False, "django-redis: a lock")
    print("django-redis: counters and locks as expected")


def await_all():
    deadline = time.monotonic() + 60
    for port in PORTS:
        while True:
            try:
                redis.Redis(port=port, socket_timeout=TIMEOUT_S).set("awaited", port)
                break
            except UNKNOWN as error:
                assert time.monotonic() < deadline, f"{port} does not serve again: {error}"
                time.sleep(0.1)


sales()
await_all()
for step in (limiters, caches, locks, django):
    step()
