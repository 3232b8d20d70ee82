"""Reads the output of the client programs, and counts each client's errors, repeats and waits."""
import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from typing import Any

EVENT = re.compile(r"^(sent|ended) (\S+) (\d+) (\d+) ?(.*)\n", re.MULTILINE)


@dataclass
class Request:
    sent_ms: int
    ended_ms: int | None = None
    error: str = "no reply"


def parse(output: str, from_ms: float, to_ms: float) -> dict[str, dict[int, Request]]:
    """Returns the requests that were sent between two times, by client and number."""
    clients: dict[str, dict[int, Request]] = defaultdict(dict)
    for event, name, number, at_ms, error in EVENT.findall(output):
        if event == "sent" and from_ms <= int(at_ms) <= to_ms:
            clients[name][int(number)] = Request(int(at_ms))
        elif event == "ended" and (request := clients[name].get(int(number))):
            request.ended_ms = int(at_ms)
            request.error = error
    return clients


def figures(requests: dict[int, Request], stored: list[int], now_ms: int) -> dict[str, Any]:
    """`stored` has the numbers in the client's lists."""
    copies = Counter(stored)
    errors = Counter(request.error for request in requests.values() if request.error)
    return {"sent": len(requests), "failed": errors.total(), "errors": dict(errors),
            "lost": sum(not request.error and not copies[number] for number, request in requests.items()),
            "repeated": sum(copies[number] > 1 for number in requests),
            "wait_ms": max((request.ended_ms or now_ms) - request.sent_ms for request in requests.values())}
