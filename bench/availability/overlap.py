"""Chooses two or three faults from a seed, and runs them at the same time."""
import dataclasses
import random
import time
from concurrent.futures import ThreadPoolExecutor

from .cluster import SERVERS_PER_REGION, wait_until
from .events import EVENTS, Target
from .ledger import clock
from .network import REGIONS

OVERLAP = "overlap"
TITLE = "Two or three faults overlap"
# Each of these faults destroys a copy. A region survives only one of them at a time.
DISK_LOSSES = ["lost-disk", "old-disk"]
FAULTS = ["kill", "pause", "slow", "unplug", "isolate", "link", "slow-disk", "hung-disk", "restart", "small-clock",
          "cut-regions", "narrow-link", *DISK_LOSSES]
# Faults in one region affect the same quorums, so most faults go there.
SAME_REGION_SHARE = 0.75
# The manual promises that Sentinel clients are back in their region after this time.
RETURN_S = 10


@dataclasses.dataclass(frozen=True)
class Fault:
    """The times are multiples of `--fault-seconds`."""

    name: str
    region: str
    server: int
    delay: float
    length: float


def choose(seed: int, number: int) -> list[Fault]:
    """Returns the faults of the overlap with this number. Each fault has its own server."""
    chance = random.Random(f"{seed} {number}")
    while True:
        regions = chance.sample(REGIONS, 2)
        faults = []
        for name, server in zip(chance.sample(FAULTS, chance.choice([2, 3])), chance.sample(range(SERVERS_PER_REGION), 3)):
            # A server with a lost or old disk returns early, so that its refill meets the other faults.
            length = 0.5 if name in DISK_LOSSES else chance.uniform(1, 1.5)
            region = regions[chance.random() > SAME_REGION_SHARE]
            faults.append(Fault(name, region, server, chance.uniform(0, 0.4), length))
        damaged = [fault.region for fault in faults if fault.name in DISK_LOSSES]
        if len(damaged) == len(set(damaged)):
            return faults


def inject(target: Target, fault: Fault) -> None:
    host = target.cluster.members_in(fault.region)[fault.server]
    fault_s = fault.length * target.fault_s
    time.sleep(fault.delay * target.fault_s)
    print(f"{clock()}   {fault.name} at {host.address} in {host.region}, for {fault_s:.0f} s", flush=True)
    EVENTS[fault.name].run(dataclasses.replace(target, host=host, fault_s=fault_s))


def run(target: Target, faults: list[Fault]) -> None:
    """Returns when the cluster has healed. From then on, every read must be right again."""
    cluster = target.cluster
    target.auditor.ledger.begin_overlap()
    with ThreadPoolExecutor(len(faults)) as pool:
        for injected in [pool.submit(inject, target, fault) for fault in faults]:
            injected.result()
    cluster.wait_until_healthy()
    wait_until("all hints are delivered", lambda: all(map(cluster.has_delivered_hints, cluster.members)))
    time.sleep(RETURN_S)
    target.auditor.wait_until_replicated()
    target.auditor.ledger.end_overlap()
    print(f"{clock()}   the cluster has healed", flush=True)
