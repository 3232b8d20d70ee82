"""The faults. Each function returns when its fault has lasted for `FAULT_S`, and the repair has begun."""
import signal
import time

from failures.network import Host
from failures.store import Store

FAULT_S = 12
# A split has a cluster of its own, with at least this many servers.
SPLIT, SPLIT_SERVERS = "split", 5


def kill(store: Store, host: Host) -> None:
    store.kill(host)
    time.sleep(FAULT_S)
    store.restart(host)


def freeze(store: Store, host: Host, seconds: float) -> None:
    store.send_signal(host, signal.SIGSTOP)
    time.sleep(seconds)
    store.send_signal(host, signal.SIGCONT)


def pause(store: Store, host: Host) -> None:
    freeze(store, host, FAULT_S)


def cut_off(store: Store, side: list[Host]) -> None:
    """The clients still reach all servers."""
    links = [(host, other) for host in side for other in store.hosts if other not in side]
    for host, other in links:
        host.cut(other)
    time.sleep(FAULT_S)
    for host, other in links:
        host.heal(other)


def cut(store: Store, host: Host) -> None:
    cut_off(store, [host])


def split(store: Store, host: Host) -> None:
    cut_off(store, [host, store.companion(host)])


def slow(store: Store, host: Host) -> None:
    """The server runs for 10 ms of every 100 ms, like a throttled container."""
    end = time.monotonic() + FAULT_S
    while time.monotonic() < end:
        freeze(store, host, 0.09)
        time.sleep(0.01)


def lose_disk(store: Store, host: Host) -> None:
    store.kill(host)
    time.sleep(FAULT_S)
    store.replace(host)


# The restarts come last, so that a reused cluster stays warm for as long as possible.
FAULTS = {"slow": slow, "pause": pause, "cut": cut, "kill": kill, "disk": lose_disk, SPLIT: split}
LABELS = {"kill": "killed", "pause": "paused", "cut": "cut off", "slow": "slowed down", "disk": "disk lost",
          SPLIT: "split"}
