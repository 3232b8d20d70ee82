"""Compares the clients' requests with the data that a store has afterwards.

Each write has its own key. Each increment adds 1 to its own digit of a counter, so the counter shows how often the
store has applied it. A lost increment therefore cannot hide a repeated one.
"""
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

# The base exceeds the attempts of any client, and the digits fit in a signed 64-bit integer.
BASE, DIGITS = 32, 12
BUCKET_S = 0.25


@dataclass
class Request:
    kind: str
    # A write, a read and an increment share each number.
    number: int
    began_s: float = 0.0
    ended_s: float = 0.0
    sent_to: list[str] = field(default_factory=list)
    error: str | None = None
    # How often the store has applied the request, according to the final data.
    applied: int = 0
    # Whether the reply misses an earlier acknowledged write.
    is_wrong: bool = False


def key(number: int) -> str:
    return f"key{number}"


def value(number: int) -> bytes:
    return b"%064d" % number


def counter(number: int) -> str:
    return f"counter{number // DIGITS}"


def amount(number: int) -> int:
    return BASE ** (number % DIGITS)


def times_applied(number: int, total: int) -> int:
    return total // amount(number) % BASE


def server_at(history: list[Request], time_s: float) -> str | None:
    """Returns the server that a client was using at this time."""
    return next((it.sent_to[0] for it in reversed(history) if not it.error and it.ended_s <= time_s), None)


def longest_wait_ms(requests: list[Request]) -> int | None:
    return max((round(1000 * (it.ended_s - it.began_s)) for it in requests), default=None)


def figures(histories: list[list[Request]], victim: str, fault_s: float) -> dict[str, Any]:
    """Returns the results of one fault, which began at `fault_s`. There is one history for each client."""
    requests = [it for history in histories for it in history]
    writes = [it for it in requests if it.kind != "read"]
    later = [it for it in requests if it.ended_s > fault_s]
    bystanders: list[Request] = []
    moved: list[Request] = []
    for history in histories:
        if server_at(history, fault_s) == victim:
            moved += [it for it in history if it.ended_s > fault_s and it.sent_to and it.sent_to[-1] != victim]
        else:
            bystanders += [it for it in history if it.ended_s > fault_s]
    return {
        "acknowledged": sum(not it.error for it in writes),
        "lost": sum(not it.error and it.applied == 0 for it in writes),
        "wrong": sum(it.is_wrong for it in requests),
        "repeated_by_store": sum(max(0, it.applied - len(it.sent_to)) for it in writes),
        "repeated_by_client": sum(max(0, min(it.applied, len(it.sent_to)) - 1) for it in writes),
        "failed": sum(bool(it.error) for it in later),
        "failed_elsewhere": sum(bool(it.error) for it in bystanders + moved),
        "wait_ms": longest_wait_ms(later),
        "wait_elsewhere_ms": longest_wait_ms(bystanders),
        "wait_before_ms": longest_wait_ms([it for it in requests if it.ended_s <= fault_s]),
        "clients_of_victim": sum(server_at(history, fault_s) == victim for history in histories),
        "errors": dict(Counter(f"{it.kind}: {it.error}" for it in requests if it.error)),
    }


def timeline(histories: list[list[Request]], start_s: float, seconds: float) -> dict[str, list[int]]:
    """Counts the requests that ended in each interval, by their outcome."""
    buckets = round(seconds / BUCKET_S)
    counts = {outcome: [0] * buckets for outcome in ("served", "lost", "failed")}
    for history in histories:
        for it in history:
            bucket = int((it.ended_s - start_s) // BUCKET_S)
            if 0 <= bucket < buckets:
                is_lost = it.kind != "read" and it.applied == 0
                counts["failed" if it.error else "lost" if is_lost else "served"][bucket] += 1
    return counts
