"""The writes of one session, and the states that a read may return after them.

A session has one user, who sends one request at a time. A failed write may or may not take effect. An acknowledged write
must be visible at once in its own region, and in the other region after the lag that the servers have reported.
"""
import base64
import dataclasses
import enum
import hashlib
import math

SESSION_BYTES = 2000
FIELDS = 10
# Clients list the keys of this small database. The other sessions are in database 0.
LISTED_DATABASE = 1
# A server with a corrected clock may misplace a deadline by this much.
CLOCK_MARGIN_S = 1
# An attempt that the client has abandoned after its timeout can still run for `LATE_S`.
CLIENT_TIMEOUT_S = 0.5
LATE_S = 10
# The versions of a missing session, of a damaged one, and of one whose reply shows only that it exists.
MISSING, DAMAGED, PRESENT = 0, -1, -2
PTTL_NO_DEADLINE, PTTL_MISSING = -1, -2

Command = list[str]


class Action(enum.Enum):
    READ = enum.auto()
    SAVE = enum.auto()
    REFRESH = enum.auto()
    END = enum.auto()
    LIST = enum.auto()


class Finding(enum.Enum):
    """Each value names a counter of `Tally`. Only a stale read is allowed."""

    LOST = "lost"
    RETURNED = "returned"
    EARLY = "early"
    MISLISTED = "mislisted"
    STALE = "stale"


@dataclasses.dataclass(slots=True)
class Request:
    action: Action
    region: str
    sent_s: float
    # By the reported lag, the region has every write that was acknowledged before this time.
    horizon_s: float = -math.inf
    # The version of the session's latest save, including this request.
    version: int = 0
    ended_s: float = math.inf
    # Whether the write has certainly taken effect.
    is_certain: bool = False

    def must_see(self, write: Request) -> bool:
        is_delivered = write.region == self.region or write.ended_s <= self.horizon_s
        return write.is_certain and write.ended_s <= self.sent_s and is_delivered

    def latest_effect_s(self) -> float:
        is_prompt = self.is_certain and self.ended_s - self.sent_s < CLIENT_TIMEOUT_S
        return self.ended_s + (CLOCK_MARGIN_S if is_prompt else LATE_S)


@dataclasses.dataclass(eq=False, slots=True)
class Session:
    key: str
    is_hash: bool
    ttl_s: int
    home: str
    version: int = 0
    writes: list[Request] = dataclasses.field(default_factory=list)
    # Later saves change one field of the hash, or set the string with `XX`. Both regions must have the first save by then.
    is_updated: bool = False
    uses_getex: bool = False
    database: int = 0

    def text(self, version: int) -> str:
        seed = self.key if self.is_updated else f"{self.key} {version}"
        noise = hashlib.shake_128(seed.encode()).digest(SESSION_BYTES * 3 // 4)
        return f"{version:010}{base64.b64encode(noise).decode()}"[:SESSION_BYTES]

    def commands(self, action: Action, version: int = 0) -> list[Command]:
        """Several commands form a transaction."""
        ttl = str(self.ttl_s)
        if action is Action.READ:
            return [["HGETALL" if self.is_hash else "GET", self.key]]
        if action is Action.REFRESH:
            return [["GETEX", self.key, "EX", ttl] if self.uses_getex else ["EXPIRE", self.key, ttl]]
        if action is Action.END:
            return [["DEL", self.key]]
        text = self.text(version)
        is_update = self.is_updated and version > 1
        if not self.is_hash:
            return [["SET", self.key, text, "EX", ttl, *(["XX"] if is_update else [])]]
        size = SESSION_BYTES // FIELDS
        fields = (word for at in range(1 if is_update else FIELDS) for word in (f"f{at}", text[at * size:][:size]))
        return [["HSET", self.key, *fields], ["EXPIRE", self.key, ttl]]

    def version_in(self, reply: str | dict[str, str] | int | None) -> int:
        if reply in (None, 0, {}):
            return MISSING
        if isinstance(reply, int):
            return PRESENT
        text = "".join(reply[field] for field in sorted(reply)) if isinstance(reply, dict) else str(reply)
        version = int(text[:10]) if text[:10].isdecimal() else DAMAGED
        return version if text == self.text(version) else DAMAGED

    def begin(self, request: Request) -> None:
        self.version += request.action is Action.SAVE
        request.version = self.version
        if request.action is not Action.READ:
            self.writes.append(request)

    def acknowledge(self, request: Request, found: int, may_be_outdated: bool = False) -> Finding | None:
        """Records the reply to a request. Checks the version that a read, a refresh or a rejected save has found."""
        if request.action in (Action.SAVE, Action.END) and found != MISSING:
            request.is_certain = True
            return None
        if request.action is Action.REFRESH and found != MISSING:
            # A save that arrives later keeps its own deadline.
            last_save = [it for it in self.writes if it.action is Action.SAVE][-1]
            request.is_certain = (request.must_see(last_save) and not may_be_outdated) or request.version in (1, found)
        elif request.action is Action.REFRESH and request.ended_s - request.sent_s < CLIENT_TIMEOUT_S:
            self.writes.remove(request)
        if finding := self.violation(request, found):
            return finding
        return Finding.STALE if self.violation(dataclasses.replace(request, horizon_s=math.inf), found) else None

    def violation(self, read: Request, found: int) -> Finding | None:
        possible = [it for it in self.writes if it is not read and it.sent_s <= read.ended_s]
        required = [it for it in possible if read.must_see(it)]
        if found == MISSING:
            may_have_ended = any(it.action is Action.END for it in possible)
            must_live = any(read.ended_s < it.sent_s + self.ttl_s - CLOCK_MARGIN_S for it in required)
            return Finding.EARLY if must_live and not may_have_ended else None
        has_expired = all(read.sent_s > it.latest_effect_s() + self.ttl_s for it in possible)
        if has_expired or any(it.action is Action.END for it in required):
            return Finding.RETURNED
        saved = max((it.version for it in required if it.action is Action.SAVE), default=1)
        return Finding.LOST if found != PRESENT and found < saved else None

    def deadline_violation(self, read: Request, left_ms: int) -> Finding | None:
        """Checks the reply of a `PTTL` that was sent together with this read."""
        if left_ms == PTTL_MISSING:
            return None
        left_s = math.inf if left_ms == PTTL_NO_DEADLINE else left_ms / 1000
        possible = [it for it in self.writes if it.action is not Action.END and it.sent_s <= read.ended_s]
        if any(read.must_see(it) and read.ended_s + left_s < it.sent_s + self.ttl_s - CLOCK_MARGIN_S for it in possible):
            return Finding.EARLY
        is_late = all(read.sent_s + left_s > it.latest_effect_s() + self.ttl_s for it in possible)
        return Finding.RETURNED if is_late else None
