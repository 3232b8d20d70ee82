"""Sends the users' requests and the listings at a fixed rate. A user waits for each reply, and new users arrive meanwhile."""
import collections
import contextlib
import dataclasses
import heapq
import itertools
import json
import os
import queue
import random
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from processes import Trouble

from .cluster import REDIS_PORT, Cluster
from .history import LISTED_DATABASE, Action, Command, Request, Session
from .ledger import Ledger
from .listing import PAGES_MAX, Listing
from .network import REGIONS, Host, other
from .users import Step, Users, Visit

# The clients' own timeouts and retries end much sooner, so a request without a reply stops the run.
REPLY_TIMEOUT_S = 120
# One request in this many starts a listing.
REQUESTS_PER_LISTING = 300


class Relay:
    """A client machine that runs one of the `libraries`."""

    def __init__(self, cluster: Cluster, host: Host, library: str, command: list[str]) -> None:
        self.host = host
        self.name = f"{library} at {host.address}"
        sentinels = [f"{it.address}:{REDIS_PORT}" for it in cluster.machines[host.region]]
        with open(cluster.logs / "clients.log", "ab") as log:
            self.child = subprocess.Popen(
                host.command(*command, *sentinels), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
                env={**os.environ, "PASSWORD": cluster.password, "AUTHORITY": cluster.authority}, start_new_session=True)
        cluster.processes.children.append(self.child)
        assert self.child.stdout
        self.outcomes = map(json.loads, self.child.stdout)
        for database in (0, LISTED_DATABASE):
            self.send(0, database, [["PING"]])
            if error := next(self.outcomes, {"error": "it has exited; see clients.log"}).get("error"):
                raise Trouble(f"{self.name} cannot connect: {error}")

    def send(self, number: int, database: int, commands: list[Command]) -> None:
        print(json.dumps({"id": number, "database": database, "commands": commands}), file=self.child.stdin, flush=True)

    def forward(self, outcomes: queue.Queue[dict[str, Any]]) -> None:
        for outcome in self.outcomes:
            outcomes.put(outcome)


def start_relays(cluster: Cluster, region: str, libraries: dict[str, list[str]]) -> list[Relay]:
    """A client's address decides its master. Chooses machines so that each server has a client of each library."""
    by_master = collections.defaultdict(list)
    for host in cluster.network.hosts[region][len(cluster.machines[region]):]:
        host.enter()
        try:
            with cluster.client(cluster.members_in(region)[0]) as sentinel:
                by_master[str(sentinel.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"))].append(host)
        finally:
            cluster.network.router.enter()
    return [Relay(cluster, host, *library) for hosts in by_master.values() for host, library in zip(hosts, libraries.items())]


@dataclasses.dataclass(frozen=True)
class Awaited:
    visit: Visit
    session: Session
    request: Request
    description: str
    # The time that the request has already spent in a region that was lost.
    spent_s: float


@dataclasses.dataclass(frozen=True)
class AwaitedPage:
    listing: Listing
    relay: Relay
    description: str
    spent_s: float

    @property
    def request(self) -> Request:
        return self.listing.request


class Application:
    def __init__(self, cluster: Cluster, libraries: dict[str, list[str]], users: Users, ledger: Ledger, rate: int) -> None:
        self.users = users
        self.ledger = ledger
        self.rate = rate
        # The users of this region are sent to the other one. So are the requests that fail there.
        self.closed_region: str | None = None
        self.relays = {region: start_relays(cluster, region, libraries) for region in REGIONS}
        self.outcomes: queue.Queue[dict[str, Any]] = queue.Queue()
        for relay in itertools.chain(*self.relays.values()):
            threading.Thread(target=relay.forward, args=[self.outcomes], daemon=True).start()
        self.awaited: dict[int, Awaited | AwaitedPage] = {}
        # A heap of the visits that pause, by the time of their next step.
        self.pausing: list[tuple[float, int, Visit, Step]] = []
        self.stopping = threading.Event()
        self.is_aborted = False
        self.thread = ThreadPoolExecutor(1).submit(self.run)

    def machines(self, region: str) -> list[Host]:
        return [relay.host for relay in self.relays[region]]

    def stop(self) -> None:
        """Waits for the running requests. Raises the error of the thread if it has crashed."""
        self.stopping.set()
        self.thread.result()

    def abort(self) -> None:
        """Ends the clients without waiting for their requests."""
        self.is_aborted = True
        self.stopping.set()
        for relay in itertools.chain(*self.relays.values()):
            relay.child.kill()
        self.thread.exception()

    def run(self) -> None:
        begun_s = time.monotonic()
        for number in itertools.count():
            while self.receive(begun_s + number / self.rate - time.monotonic()):
                pass
            if self.stopping.is_set():
                break
            self.check_oldest()
            self.send(number)
        while self.awaited and not self.is_aborted:
            self.check_oldest()
            self.receive(1)

    def check_oldest(self) -> None:
        oldest = next(iter(self.awaited.values()), None)
        if oldest and time.monotonic() - oldest.request.sent_s > REPLY_TIMEOUT_S:
            raise Trouble(f"{oldest.description} got no reply in {REPLY_TIMEOUT_S} s")

    def send(self, number: int) -> None:
        if number % REQUESTS_PER_LISTING == 0:
            self.start_listing(number, random.choice(REGIONS), uses_scan=random.random() < 0.5)
            return
        if self.pausing and self.pausing[0][0] <= time.monotonic():
            _, _, visit, step = heapq.heappop(self.pausing)
        else:
            visit = self.users.visit()
            step = next(visit)
        self.send_step(number, visit, step)

    def choose_relay(self, region: str) -> Relay:
        return random.choice(self.relays[other(region) if region == self.closed_region else region])

    def send_step(self, number: int, visit: Visit, step: Step, spent_s: float = 0) -> None:
        relay = self.choose_relay(step.region)
        request = self.ledger.begin(step.session, self.ledger.allowed(step.session, step.action), relay.host.region)
        commands = step.session.commands(request.action, request.version)
        description = f"{commands[0][0]} {step.session.key} of {relay.name}"
        self.awaited[number] = Awaited(visit, step.session, request, description, spent_s)
        relay.send(number, step.session.database, commands)

    def start_listing(self, number: int, region: str, uses_scan: bool, spent_s: float = 0) -> None:
        relay = self.choose_relay(region)
        self.send_page(number, Listing(self.ledger.new_request(Action.LIST, relay.host.region), uses_scan), relay, spent_s)

    def send_page(self, number: int, listing: Listing, relay: Relay, spent_s: float = 0) -> None:
        command = listing.command()
        self.awaited[number] = AwaitedPage(listing, relay, f"{' '.join(command)} of {relay.name}", spent_s)
        relay.send(number, LISTED_DATABASE, [command])

    def receive(self, timeout_s: float) -> bool:
        try:
            outcome = self.outcomes.get(timeout=max(0, timeout_s))
        except queue.Empty:
            return False
        awaited = self.awaited.pop(outcome["id"])
        if isinstance(awaited, Awaited):
            self.receive_step(awaited, outcome)
        else:
            self.receive_page(awaited, outcome)
        return True

    def receive_page(self, awaited: AwaitedPage, outcome: dict[str, Any]) -> None:
        """Each page counts as a request. A failed page ends its listing."""
        listing = awaited.listing
        waited_s = awaited.spent_s + outcome["seconds"]
        error = "the scan does not end" if listing.pages == PAGES_MAX else outcome.get("error")
        if error is not None and listing.request.region == self.closed_region:
            self.start_listing(outcome["id"], listing.request.region, listing.uses_scan, waited_s)
            return
        self.ledger.count(awaited.request, awaited.description, waited_s, error)
        if error is not None:
            return
        listing.add_page(outcome["reply"])
        if listing.is_complete():
            self.ledger.acknowledge_listing(listing.request, listing.keys)
        else:
            self.send_page(outcome["id"], listing, awaited.relay)

    def receive_step(self, awaited: Awaited, outcome: dict[str, Any]) -> None:
        awaited.request.ended_s = time.monotonic()
        waited_s = awaited.spent_s + outcome["seconds"]
        if "error" in outcome and awaited.request.region == self.closed_region:
            step = Step(awaited.session, awaited.request.action, awaited.request.region)
            self.send_step(outcome["id"], awaited.visit, step, waited_s)
            return
        self.ledger.count(awaited.request, awaited.description, waited_s, outcome.get("error"))
        is_found = "error" not in outcome and self.ledger.acknowledge(awaited.session, awaited.request, outcome["reply"])
        with contextlib.suppress(StopIteration):
            step = awaited.visit.send(is_found)
            heapq.heappush(self.pausing, (time.monotonic() + step.pause_s, outcome["id"], awaited.visit, step))
