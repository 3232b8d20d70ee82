"""Records the requests of all threads, and counts their outcomes."""
import math
import threading
import time
from dataclasses import dataclass, field
from typing import Any

from .history import DAMAGED, LISTED_DATABASE, MISSING, PRESENT, Action, Finding, Request, Session

SLOW_S = 1.0
# For each event, this many failed or slow requests are described, and as many wrong sessions.
DETAILS_MAX = 200
KINDS = {Action.READ: "reads", Action.LIST: "listings"}


@dataclass
class Tally:
    """The outcomes between the start of one event and the start of the next."""

    event: str = ""
    requests: int = 0
    failed: int = 0
    # The failed requests that began before the cluster had healed from overlapping faults.
    excused_failures: int = 0
    slow: int = 0
    lost: int = 0
    returned: int = 0
    early: int = 0
    mislisted: int = 0
    stale: int = 0
    listings: int = 0
    longest_s: float = 0
    begun_s: float = field(default_factory=time.monotonic, compare=False)
    details: list[str] = field(default_factory=list)
    wrong_sessions: list[str] = field(default_factory=list)
    # The wrong reads before the cluster had healed from overlapping faults.
    excused: list[str] = field(default_factory=list)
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
        # All sessions of the listed database by their keys, and the keys of those without a logout.
        self.listable: dict[str, Session] = {}
        self.unended_keys: set[str] = set()
        # Overlapping faults excuse a wrong read that was sent before this time.
        self.healed_s = -math.inf
        # The sessions with such a read, until the audit.
        self.doubted: set[Session] = set()
        # The audit counts a finding again, which tells a lasting fault from a brief one.
        self.counted: set[tuple[Session, Finding, int, bool]] = set()
        self.waits_s: dict[str, list[float]] = {}
        # Whether the cluster has recovered from the last event.
        self.is_quiet = False
        self.quiet_reads_s: list[float] = []

    def begin_overlap(self) -> None:
        self.healed_s = math.inf

    def end_overlap(self) -> None:
        self.healed_s = time.monotonic()

    def new_request(self, action: Action, region: str) -> Request:
        horizon_s = max(self.horizons_s.get(region, -math.inf), self.replicated_s)
        return Request(action, region, time.monotonic(), horizon_s)

    def allowed(self, session: Session, action: Action) -> Action:
        """Replaces a save or a logout with a read if it could hide a loss from the audit."""
        return Action.READ if action in (Action.SAVE, Action.END) and session in self.doubted else action

    def begin(self, session: Session, action: Action, region: str) -> Request:
        with self.lock:
            request = self.new_request(action, region)
            session.begin(request)
            if action is not Action.READ:
                self.sessions.add(session)
                self.unaudited.add(session)
            if session.database == LISTED_DATABASE and action is Action.SAVE:
                self.listable[session.key] = session
                self.unended_keys.add(session.key)
            if action is Action.END:
                self.unended_keys.discard(session.key)
        return request

    def acknowledge(self, session: Session, request: Request, reply: Any, left_ms: int | None = None) -> bool:
        """Checks a reply and a `PTTL`, and returns whether the request has found or written its session."""
        found = session.version_in(reply) if request.action in (Action.READ, Action.REFRESH) else PRESENT
        with self.lock:
            request.ended_s = time.monotonic()
            if request.action is Action.SAVE and not session.is_hash and reply is None:
                # A `SET … XX` has missed its session, and has told the client so.
                found = MISSING
            finding = session.acknowledge(request, found, may_be_outdated=request.sent_s < self.healed_s)
            if finding is None and left_ms is not None:
                finding = session.deadline_violation(request, left_ms)
            if finding:
                self.report(finding, session, request, found, left_ms)
        return found != MISSING

    def acknowledge_listing(self, request: Request, keys: set[str]) -> None:
        """Checks a complete listing. It is a read of each session that lasts from the first page to the last."""
        with self.lock:
            request.ended_s = time.monotonic()
            self.tally.listings += 1
            for key in keys | self.unended_keys:
                found = PRESENT if key in keys else MISSING
                if key not in self.listable:
                    self.tally.mislisted += 1
                    append(self.tally.wrong_sessions, f"mislisted: a LIST in {request.region} found the unknown key {key}")
                elif self.listable[key].violation(request, found):
                    self.report(Finding.MISLISTED, self.listable[key], request, found, None)

    def report(self, finding: Finding, session: Session, request: Request, found: int, left_ms: int | None) -> None:
        if finding is Finding.STALE:
            self.tally.stale += 1
        elif request.sent_s < self.healed_s and found != DAMAGED:
            # The audit after the overlap must find this session right.
            self.tally.stale += 1
            self.unaudited.add(session)
            self.doubted.add(session)
            append(self.tally.excused, f"{finding.value}: {explain(session, request, found, left_ms)}")
        elif (key := (session, finding, request.version, left_ms is not None)) not in self.counted:
            self.counted.add(key)
            setattr(self.tally, finding.value, getattr(self.tally, finding.value) + 1)
            append(self.tally.wrong_sessions, f"{finding.value}: {explain(session, request, found, left_ms)}")

    def count(self, request: Request, description: str, waited_s: float, error: str | None) -> None:
        with self.lock:
            self.tally.requests += 1
            self.tally.failed += error is not None
            self.tally.excused_failures += error is not None and request.sent_s < self.healed_s
            self.tally.slow += waited_s > SLOW_S
            self.tally.longest_s = max(self.tally.longest_s, waited_s)
            self.waits_s.setdefault(KINDS.get(request.action, "writes"), []).append(waited_s)
            if self.is_quiet and request.action is Action.READ:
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
