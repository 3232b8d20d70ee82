"""Kills the first data centre while clients save sessions in both, and looks for the acknowledged sessions."""
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from regions.cluster import FIRST, LEVELS, NODES, SECOND, Cluster
from regions.healthy import SESSION, TTL_S

INTERVAL_S = 0.03
BEFORE_S, CUT_S, AFTER_S = 2, 3, 6
BATCH_KEYS = 100
REPAIR_S, POLL_S = 1200, 5


@dataclass
class Save:
    key: str
    began_s: float
    is_acknowledged: bool


def save_sessions(cluster: Cluster, namespace: str, node: int, stop: threading.Event) -> list[Save]:
    from redis import RedisError
    saves: list[Save] = []
    with cluster.client(namespace, node) as client:
        while not stop.wait((INTERVAL_S * node / len(NODES) - time.monotonic()) % INTERVAL_S):
            key = f"session:{node}:{len(saves)}"
            began_s = time.monotonic()
            try:
                saves.append(Save(key, began_s, client.set(key, SESSION, ex=TTL_S)))
            except RedisError:
                saves.append(Save(key, began_s, False))
    return saves


def missing(cluster: Cluster, namespace: str, keys: list[str], level: str) -> int:
    """Counts the sessions that no server of the second data centre finds at this read level."""
    for node in SECOND:
        values = []
        with cluster.client(namespace, node) as client:
            for start in range(0, len(keys), BATCH_KEYS):
                pipeline = client.pipeline(transaction=False).execute_command("MOIM.LEVEL", "READ", level)
                for key in keys[start:start + BATCH_KEYS]:
                    pipeline.get(key)
                values += pipeline.execute()[1:]
        keys = [key for key, value in zip(keys, values, strict=True) if value != SESSION]
    return len(keys)


def repair_s(cluster: Cluster, namespace: str, keys: list[str]) -> float | None:
    """Returns the time until the second data centre has all sessions by itself, or None after `REPAIR_S`."""
    began_s = time.monotonic()
    while (waited_s := time.monotonic() - began_s) < REPAIR_S:
        if not (count := missing(cluster, namespace, keys, "LOCAL_QUORUM")):
            return waited_s
        print(f"bench: {waited_s:.0f} s: the repair has {count} sessions left", file=sys.stderr)
        time.sleep(POLL_S)
    return None


def measure(cluster: Cluster, is_cut_first: bool) -> dict[str, dict[str, Any]]:
    stop = threading.Event()
    with ThreadPoolExecutor(len(LEVELS) * len(NODES)) as pool:
        try:
            running = {(namespace, node): pool.submit(save_sessions, cluster, namespace, node, stop)
                       for namespace in LEVELS for node in NODES}
            time.sleep(BEFORE_S)
            if is_cut_first:
                cluster.dev("cut", "--dc")
                time.sleep(CUT_S)
            cluster.dev("kill", *FIRST)
            killed_s = time.monotonic()
            time.sleep(AFTER_S)
        finally:
            stop.set()
    found: dict[str, dict[str, Any]] = {}
    keys = {}
    for namespace in LEVELS:
        keys[namespace] = [it.key for node in FIRST for it in running[namespace, node].result() if it.is_acknowledged]
        later = [it for node in SECOND for it in running[namespace, node].result() if it.began_s > killed_s]
        found[namespace] = {"acknowledged": len(keys[namespace]), "later": len(later),
                            "failed": sum(not it.is_acknowledged for it in later),
                            "missing": missing(cluster, namespace, keys[namespace], "LOCAL_QUORUM")}
    cluster.dev("heal")
    cluster.dev("start", *FIRST)
    cluster.await_ready()
    for namespace in LEVELS:
        found[namespace]["repair_s"] = repair_s(cluster, namespace, keys[namespace])
        found[namespace]["lost"] = missing(cluster, namespace, keys[namespace], "ALL")
    return found
