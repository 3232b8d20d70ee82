"""The visits of the users. The number of live sessions stays constant, so the servers' data should not grow."""
import dataclasses
import itertools
import random
from collections.abc import Generator

from .history import CLOCK_MARGIN_S, LISTED_DATABASE, Action, Session
from .network import REGIONS, other

MEMBER_TTL_S = 7 * 86_400
GUEST_TTL_S = 16
# A visit has several saves, so that a save that takes effect late can replace a newer one.
ACTIONS = 20 * [Action.READ] + 2 * [Action.SAVE] + 2 * [Action.REFRESH]
THINK_S = 0.2
# A third of the stored bytes expire in an hour, so a server that never frees them fails the check of growth.
GUEST_SHARE = 0.6
MOVING_SHARE = 0.1
LOGOUT_SHARE = 0.2
# The listed database has this many sessions. This share of the visits replaces one of them.
LISTED_SESSIONS = 100
LISTED_SHARE = 0.05


@dataclasses.dataclass(frozen=True)
class Step:
    """A request, and the pause before it."""

    session: Session
    action: Action
    region: str
    pause_s: float = THINK_S


# After each step, the visit learns whether the request has succeeded and found its session.
Visit = Generator[Step, bool]


class Users:
    def __init__(self, members: int) -> None:
        self.random = random.Random(1)
        self.numbers = itertools.count()
        # The sessions of the members who are not visiting.
        self.idle = [self.new_session(MEMBER_TTL_S) for _ in range(members)]
        for session in self.idle[::2]:
            session.is_updated = True
        self.listed = [self.new_session(MEMBER_TTL_S, LISTED_DATABASE) for _ in range(LISTED_SESSIONS)]

    def new_session(self, ttl_s: int, database: int = 0) -> Session:
        kind = self.random.choice(["string", "hash"])
        return Session(f"{kind}:{next(self.numbers)}", kind == "hash", ttl_s, self.random.choice(REGIONS),
                       uses_getex=kind == "string" and self.random.random() < 0.5, database=database)

    def visit(self) -> Visit:
        if self.listed and self.random.random() < LISTED_SHARE:
            return self.replace_listed(self.listed.pop(self.random.randrange(len(self.listed))))
        moves = self.random.random() < MOVING_SHARE
        if not self.idle or self.random.random() < GUEST_SHARE:
            return self.guest(self.new_session(GUEST_TTL_S), moves)
        return self.member(self.idle.pop(self.random.randrange(len(self.idle))), moves)

    def replace_listed(self, session: Session) -> Visit:
        yield Step(session, Action.END, session.home)
        session = self.new_session(MEMBER_TTL_S, LISTED_DATABASE)
        yield Step(session, Action.SAVE, session.home)
        self.listed.append(session)

    def guest(self, session: Session, moves: bool) -> Visit:
        """Creates a session and refreshes it. Reads it shortly before and after its deadline."""
        yield Step(session, Action.SAVE, session.home)
        if moves:
            session.home = other(session.home)
        yield Step(session, Action.REFRESH, session.home, GUEST_TTL_S / 2)
        yield Step(session, Action.READ, session.home, GUEST_TTL_S - 2 * CLOCK_MARGIN_S)
        yield Step(session, Action.READ, session.home, 4 * CLOCK_MARGIN_S)

    def member(self, session: Session, moves: bool) -> Visit:
        """Uses a stored session. The first request is a read, so that no save hides a loss."""
        for number, action in enumerate([Action.READ, *self.random.choices(ACTIONS, k=len(ACTIONS))]):
            if moves and number == len(ACTIONS) // 2:
                session.home = other(session.home)
            is_found = yield Step(session, action, session.home)
            if number == 0 and not is_found:
                break
        if self.random.random() < LOGOUT_SHARE:
            yield Step(session, Action.END, session.home)
            # A refresh must not undo the logout, even in a region that has not heard of it yet.
            yield Step(session, Action.REFRESH, other(session.home) if moves else session.home, 0)
            yield Step(session, Action.READ, session.home)
            session = self.new_session(MEMBER_TTL_S)
            yield Step(session, Action.SAVE, session.home)
        self.idle.append(session)
