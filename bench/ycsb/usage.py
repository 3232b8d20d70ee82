"""Measures the resources that a store uses during a workload."""
import time
from collections.abc import Callable

import meter
from servers import Server

from ycsb import jvm

# A store is quiet when it uses less than this part of a core for one interval.
QUIET_PART, QUIET_INTERVAL_S = 0.25, 0.5
AFTER_WORKLOAD_S_MAX = 3


def counters(store: Server) -> dict[str, float]:
    compiler_s = sum(jvm.compilers(store.pids()).values())
    return {"cpu_s": meter.cpu_s(store) - compiler_s, "compiler_s": compiler_s,
            "read_bytes": meter.transferred_bytes(store.pids())[0]}


def await_quiet(store: Server, timeout_s: float) -> bool:
    """Returns False after a timeout."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        before = counters(store)["cpu_s"]
        time.sleep(QUIET_INTERVAL_S)
        if counters(store)["cpu_s"] - before < QUIET_PART * QUIET_INTERVAL_S:
            return True
    return False


def measure(store: Server, work: Callable[[], dict[str, float]]) -> dict[str, float]:
    """Adds the store's usage to the client's counts. It includes the work of replicas that finish late."""
    before = counters(store)
    counts = work()
    resident_bytes = max(meter.resident_bytes([pid]) for pid in store.pids())
    await_quiet(store, AFTER_WORKLOAD_S_MAX)
    used = {name: value - before[name] for name, value in counters(store).items()}
    return {**counts, **used, "resident_bytes": resident_bytes}
