"""Pairs of commands that session libraries and caches send at one moment, on two connections: whatever their order, a save
stays, a logout stays, and of two transactions that watched one value one is told to try again. Arguments: how many pairs of
each, then the ports of the nodes."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Sequence

import redis

PAIRS = int(sys.argv[1])
PORTS = [int(port) for port in sys.argv[2:]]
SELLERS = 8

Command = tuple[str | int, ...]

# What refreshes a session: django-redis (touch), Spring Session (a marker is touched by appending nothing), and others.
REFRESHES: Sequence[Sequence[Command]] = (
    [("EXPIRE", "s", 900)],
    [("PEXPIRE", "s", 900_000)],
    [("GETEX", "s", "EX", 900)],
    [("APPEND", "s", ""), ("EXPIRE", "s", 900)],
    [("PERSIST", "s")],
)


class Line:
    """A connection on which answers may be read later."""

    def __init__(self, port: int) -> None:
        self.connection = redis.Redis(port=port).connection_pool.get_connection()
        self.owed = 0

    def send(self, *commands: Command) -> None:
        self.connection.send_packed_command(self.connection.pack_commands(commands))
        self.owed += len(commands)

    def answers(self) -> list[object]:
        owed, self.owed = self.owed, 0
        return [self.connection.read_response() for _ in range(owed)]

    def ask(self, *commands: Command) -> list[object]:
        self.send(*commands)
        return self.answers()


def lines(number: int) -> tuple[Line, Line]:
    """Two connections, to the same node or to two."""
    return Line(PORTS[number % len(PORTS)]), Line(PORTS[(number // 2) % len(PORTS)])


def named(commands: Sequence[Command], key: str) -> list[Command]:
    return [tuple(key if word == "s" else word for word in command) for command in commands]


def count(what: str, holds: Callable[[Line, Line, int], bool]) -> int:
    """How many pairs do not hold, over several connections."""
    pairs = [lines(number) for number in range(2 * len(PORTS))]
    failed = sum(not holds(*pairs[number % len(pairs)], number) for number in range(PAIRS))
    print(f"{PAIRS} {what}: {failed} wrong")
    return failed


def save_stays(saver: Line, other: Line, number: int) -> bool:
    key = f"save:{number}"
    saver.ask(("SET", key, "old", "EX", 900))
    other.send(*named(REFRESHES[number % len(REFRESHES)], key))
    saver.send(("SET", key, "new", "EX", 900))
    saver.answers()
    other.answers()
    return other.ask(("GET", key)) == [b"new"]


def logout_stays(leaver: Line, other: Line, number: int) -> bool:
    key = f"logout:{number}"
    # Appending to what is not there makes it, also in Redis.
    refreshes = [commands for commands in REFRESHES if commands[0][0] != "APPEND"]
    leaver.ask(("SET", key, "here", "EX", 900))
    other.send(*named(refreshes[number % len(refreshes)], key))
    leaver.send(("DEL", key))
    leaver.answers()
    other.answers()
    return other.ask(("GET", key)) == [None]


def one_wins(one: Line, other: Line, number: int) -> bool:
    key = f"watched:{number}"
    for line, value in ((one, "one"), (other, "other")):
        line.ask(("WATCH", key), ("GET", key), ("MULTI",), ("SET", key, value))
    one.send(("EXEC",))
    other.send(("EXEC",))
    won = [line.answers()[0] is not None for line in (one, other)]
    return won.count(True) == 1 and one.ask(("GET", key)) == [b"one" if won[0] else b"other"]


def sell(stock: int) -> bool:
    """redis-py's `transaction` from several clients sells exactly what there is."""
    redis.Redis(port=PORTS[0]).set("stock", stock)
    sold = []

    def seller(port: int) -> None:
        client = redis.Redis(port=port)

        def take(pipe: redis.client.Pipeline) -> int:
            left = int(pipe.get("stock"))
            pipe.multi()
            if left > 0:
                pipe.decr("stock")
            return left

        while client.transaction(take, "stock", value_from_callable=True) > 0:
            sold.append(1)

    sellers = [threading.Thread(target=seller, args=(PORTS[at % len(PORTS)],)) for at in range(SELLERS)]
    for thread in sellers:
        thread.start()
    for thread in sellers:
        thread.join()
    left = int(redis.Redis(port=PORTS[0]).get("stock"))
    print(f"stock of {stock}: {len(sold)} sold by {SELLERS} clients, {left} left")
    return (len(sold), left) == (stock, 0)


wrong = count("saves beside refreshes", save_stays)
wrong += count("logouts beside refreshes", logout_stays)
wrong += count("pairs of watched transactions", one_wins)
if not sell(max(PAIRS // 25, 8)) or wrong:
    sys.exit("acknowledged work was lost to the command beside it")
