"""The base of all loads, which measures their rounds."""
import time
from collections.abc import Callable, Sequence

from commands.link import TIMEOUT_S, Command, Link, burst, encode
from commands.stores import Store

CONNECTIONS = 48
# Kvrocks gets this long for its reply to `WAIT`.
STALLED_S = 0.3


class Load:
    """One row at one size on one store. The constructor creates its data and its connections."""

    # Whether one turn takes so long that the row has neither a warm-up nor a second round.
    runs_once = False
    # The figure is the CPU time of a call in µs, unless a load says otherwise.
    is_timed = True

    def __init__(self, store: Store, n: int) -> None:
        self.store, self.n = store, n
        self.links: list[Link] = []
        # Work before each round that is not measured.
        self.before: Callable[[], object] | None = None

    def turn(self) -> int:
        """Makes some calls, and returns their number."""
        raise NotImplementedError

    def connect(self, count: int, database: int = 0, ports: Sequence[int] = ()) -> list[Link]:
        ports = ports or self.store.ports
        links = [Link(ports[at % len(ports)], database) for at in range(count)]
        self.links += links
        return links

    def call(self, links: Sequence[Link], calls: Sequence[Sequence[Command]], writes: bool = False) -> int:
        """Sends one call on each link, and waits for the replies. The other stores must confirm a second copy of a write."""
        wait: list[Command] = [["WAIT", 1, 200]] if writes and not self.store.moim else []
        burst(links, [encode([*call, *wait]) for call in calls])
        for link, call in zip(links, calls):
            link.read(len(call))
        deadline = time.monotonic() + (STALLED_S if self.store.key == "kvrocks" else TIMEOUT_S)
        for link in links if wait else []:
            link.confirm(deadline)
        return len(links)

    def round(self, budget_s: float) -> tuple[float, int]:
        """Returns the figure and the number of calls. A round ends after `budget_s` of CPU time, or if it takes too long."""
        store, calls = self.store, 0
        if self.before:
            self.before()
            store.settle(0.5)
        cpu_s, began = store.cpu_s(), time.monotonic()
        for _ in range(1 if self.runs_once else max(1, int(200 * budget_s))):
            calls += self.turn()
            if self.before or store.cpu_s() - cpu_s > budget_s or time.monotonic() > began + 12 * budget_s:
                break
        store.settle(3 if self.runs_once else 0.5)
        spent_s = store.cpu_s() - cpu_s
        return 1e6 * max(spent_s - store.idle_rate * (time.monotonic() - began), spent_s / 10) / calls, calls

    def close(self) -> None:
        for link in self.links:
            link.close()
