"""Records the requests of all threads, and counts their outcomes."""
import math
import threading
import time
from dataclasses import dataclass, field
from typing import Any

from .history import DAMAGED, MISSING, PRESENT, Action, Finding, Request, Session

SLOW_S = 1.0
# For each event, this many failed or slow requests are described, and as many wrong sessions.
DETAILS_MAX = 200


@dataclass
class Tally:
    """The outcomes between the start of one event and the start of the next."""

    event: str = ""
    requests: int = 0
    failed: int = 0
    slow: int = 0
    lost: int = 0
    returned: int = 0
    early: int = 0
    stale: int = 0
    longest_s: float = 0
    begun_s: float = field(default_factory=time.monotonic, compare=False)
    details: list[str] = field(default_factory=list)
    wrong_sessions: list[str] = field(default_factory=list)
    # Why the event did not end with a healthy cluster.
    problem: str = ""


class Ledger:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.tally = Tally()
        # The monitor keeps the `Request.horizon_s` of each region here.
        self.horizons_s: dict[str, float] = {}
        # Both regions have reported that they have all writes before this time. A later, higher lag does not undo that.
        self.replicated_s = -math.inf
        self.sessions: set[Session] = set()
        self.unaudited: set[Session] = set()
        self.counted: set[tuple[Session, Finding, int]] = set()
        self.waits_s: dict[str, list[float]] = {}
        # Whether the cluster has recovered from the last event.
        self.is_quiet = False
        self.quiet_reads_s: list[float] = []

    def begin(self, session: Session, action: Action, region: str) -> Request:
        with self.lock:
            horizon_s = max(self.horizons_s.get(region, -math.inf), self.replicated_s)
            request = Request(action, region, time.monotonic(), horizon_s)
            session.begin(request)
            if action is not Action.READ:
                self.sessions.add(session)
                self.unaudited.add(session)
        return request

    def acknowledge(self, session: Session, request: Request, reply: Any, left_ms: int | None = None) -> bool:
        """Checks a reply and a `PTTL`, and returns whether the request has found or written its session."""
        found = session.version_in(reply) if request.action in (Action.READ, Action.REFRESH) else PRESENT
        with self.lock:
            request.ended_s = time.monotonic()
            finding = session.acknowledge(request, found)
            if finding is None and left_ms is not None:
                finding = session.deadline_violation(request, left_ms)
            if finding and (session, finding, request.version) not in self.counted:
                setattr(self.tally, finding.value, getattr(self.tally, finding.value) + 1)
                if finding is not Finding.STALE:
                    self.counted.add((session, finding, request.version))
                    append(self.tally.wrong_sessions, f"{finding.value}: {explain(session, request, found, left_ms)}")
        return found != MISSING

    def count(self, action: Action, description: str, waited_s: float, error: str | None) -> None:
        with self.lock:
            self.tally.requests += 1
            self.tally.failed += error is not None
            self.tally.slow += waited_s > SLOW_S
            self.tally.longest_s = max(self.tally.longest_s, waited_s)
            self.waits_s.setdefault("reads" if action is Action.READ else "writes", []).append(waited_s)
            if self.is_quiet and action is Action.READ:
                self.quiet_reads_s.append(waited_s)
            if error is not None or waited_s > SLOW_S:
                append(self.tally.details, f"{description} took {waited_s:.2f} s: {error or 'OK'}")

    def take_unaudited(self) -> set[Session]:
        with self.lock:
            sessions = self.unaudited
            self.unaudited = set()
        return sessions

    def take_waits_s(self) -> dict[str, list[float]]:
        with self.lock:
            waits_s = self.waits_s
            self.waits_s = {}
        return waits_s

    def take_tally(self) -> Tally:
        with self.lock:
            tally = self.tally
            self.tally = Tally()
        return tally


def explain(session: Session, read: Request, found: int, left_ms: int | None) -> str:
    state = {MISSING: "nothing", DAMAGED: "a damaged value", PRESENT: "the key"}.get(found, f"version {found}")
    if left_ms is not None:
        state += f" with a PTTL of {left_ms}"
    writes = (f"{it.action.name} of version {it.version} in {it.region} from {it.sent_s - read.sent_s:.2f} to "
              f"{it.ended_s - read.sent_s:.2f} s{'' if it.is_certain else ' (uncertain)'}" for it in session.writes)
    return (f"a {read.action.name} of {session.key} in {read.region} found {state}. The lifetime is {session.ttl_s} s, and "
            f"the lag at most {read.sent_s - read.horizon_s:.2f} s. The writes: {'; '.join(writes)}")


def append(details: list[str], text: str) -> None:
    if len(details) < DETAILS_MAX:
        details.append(f"{clock()} {text}")


def quantile(values: list[float], share: float) -> float:
    return sorted(values)[int(share * len(values))]


def clock() -> str:
    """Returns the time in UTC, as in the servers' logs."""
    now = time.time()
    return f"{time.strftime('%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03}"
