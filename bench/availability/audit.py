"""Creates the stored sessions, and reads sessions back in both regions. These requests are checked, but not counted."""
import contextlib
import functools
import math
import time
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .cluster import Cluster, wait_until
from .history import Action, Request, Session
from .ledger import Ledger, clock
from .network import REGIONS, Host
from .users import MEMBER_TTL_S

BATCH_SESSIONS = 50
# Both regions are filled at once, in parts of this size. An interrupt waits for the current part.
FILL_SESSIONS = 5000


class Auditor:
    def __init__(self, cluster: Cluster, ledger: Ledger) -> None:
        self.cluster = cluster
        self.ledger = ledger

    def fill(self, sessions: list[Session]) -> None:
        """Saves half of the sessions twice, because a store in use has old versions on disk."""
        with ThreadPoolExecutor(len(REGIONS)) as pool:
            for saved in (sessions, [session for session in sessions if not session.is_updated]):
                for first in range(0, len(saved), FILL_SESSIONS):
                    list(pool.map(functools.partial(self.save_at_home, saved[first:first + FILL_SESSIONS]), REGIONS))
        self.ledger.take_unaudited()
        self.warm_caches(sessions)

    def save_at_home(self, sessions: list[Session], region: str) -> None:
        self.send([session for session in sessions if session.home == region], Action.SAVE, region)

    def warm_caches(self, sessions: list[Session]) -> None:
        self.audit(sessions[::10])

    def audit(self, sessions: Collection[Session]) -> None:
        self.wait_until_replicated()
        for region in REGIONS:
            self.send(list(sessions), Action.READ, region)

    def wait_until_replicated(self) -> None:
        now_s = time.monotonic()
        wait_until("both regions report that they have caught up",
                   lambda: all(self.ledger.horizons_s.get(region, -math.inf) > now_s for region in REGIONS))
        self.ledger.replicated_s = now_s

    def send(self, sessions: list[Session], action: Action, region: str) -> None:
        for database in {session.database for session in sessions}:
            self.send_batches([session for session in sessions if session.database == database], action, region)

    def send_batches(self, sessions: list[Session], action: Action, region: str) -> None:
        """The sessions must be in one database."""
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(self.cluster.client(host, sessions[0].database))
                       for host in self.cluster.members_in(region)]
            for number, first in enumerate(range(0, len(sessions), BATCH_SESSIONS)):
                batch = sessions[first:first + BATCH_SESSIONS]
                # A retry must repeat the same versions, because a later save may need the first one.
                requests = {session: self.ledger.begin(session, action, region) for session in batch}
                wait_until(f"a {action.name} of {batch[0].key} succeeds in {region}",
                           functools.partial(self.attempt, clients[number % len(clients)], requests, action, region))

    def attempt(self, client: Any, requests: dict[Session, Request], action: Action, region: str) -> bool:
        from redis import RedisError
        pipeline = client.pipeline(transaction=False)
        positions = {}
        for session, request in requests.items():
            positions[session] = len(pipeline)
            for command in session.commands(action, request.version):
                pipeline.execute_command(*command)
            if action is Action.READ:
                pipeline.pttl(session.key)
        try:
            replies = pipeline.execute()
        except RedisError as error:
            print(f"{clock()} the operator retries in {region}: {error}", flush=True)
            return False
        for session, request in requests.items():
            at = positions[session]
            self.ledger.acknowledge(session, request, replies[at], replies[at + 1] if action is Action.READ else None)
        return True

    def damage(self, host: Host, is_hash: bool, database: int) -> None:
        """Undoes a save, undoes a logout and deletes a session, without telling the ledger. The audit must find all three."""
        lost, returned, early = (Session(f"{name}:{clock()}", is_hash, MEMBER_TTL_S, host.region, database=database)
                                 for name in ("lost", "returned", "early"))
        self.send([lost, returned, early], Action.SAVE, host.region)
        self.send([lost], Action.SAVE, host.region)
        self.send([returned], Action.END, host.region)
        with self.cluster.client(host, database) as client:
            for session, action in ((lost, Action.SAVE), (returned, Action.SAVE), (early, Action.END)):
                for command in session.commands(action, version=1):
                    client.execute_command(*command)
