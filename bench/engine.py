"""What the storage engine costs: beside another program of Moim, and where the data outgrow the object cache.

Unlike the goals beside other servers, these are bounds: a run that exceeds one fails.
"""
import dataclasses
import os
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Callable

import report
from plan import (
    CACHED_OVERHEAD_BYTES,
    MEMORY_BYTES_MIN,
    MEMORY_KEYS_MIN,
    REST_S,
    SIZE,
    Planner,
    Stage,
    Subject,
    Test,
)
from results import Results
from servers import Moim

CACHED, ON_DISK, AT_REST, MISSES = "beside-cached", "beside-on-disk", "beside-at-rest", "misses"
PAIR = ["moim", "other"]
COMPACTING = "GET and SET while compacting"
# The part of a node's memory that its object cache has.
CACHE_PART = 5 / 16
# Data in parts of the object cache, and how many hits a GET may cost then.
MISS_COSTS_MAX = {1.25: 1.5, 4: 2.0}
# Ratios move by so much from run to run.
NO_WORSE = 1.05
CLEARLY_LESS = 0.9


def stages(options: Namespace) -> list[Stage]:
    """Those that the command line asks for."""
    return (beside(options) if options.beside else []) + ([misses(options)] if options.misses else [])


def beside(options: Namespace) -> list[Stage]:
    """Both programs as they are installed, unless --memory gives them less."""
    memory = options.memory or MEMORY_BYTES_MIN
    fit = int(memory * CACHE_PART) // (SIZE + CACHED_OVERHEAD_BYTES)

    def pair(nodes: int = 3, **settings: int) -> list[Subject]:
        programs = [("moim", "this program", options.binary), ("other", "the other", options.beside)]
        settings["NODE_MEMORY_BYTES"] = memory
        return [Subject(key, label, Moim(key, label, program, nodes, settings)) for key, label, program in programs]

    def test(kind: str, pipeline: int = 1) -> Test:
        return Planner(options).load_test(kind, PAIR, pipeline)

    # Both get 45 % of the SETs that the other can take, until there were as many as there are keys: that fills level 0,
    # so each round has its compaction.
    compacting = Test(COMPACTING, 1, 1, PAIR, connections=options.connections, load=2 * 0.45, load_of="SET P1",
                      load_subject="other", requests=2 * 4 * fit, rounds_max=3)
    resting = pair(1, CLUSTER_N=1, NODE_LOG_REST_MS=REST_S * 1000)
    return [
        Stage(CACHED, fit // 2, SIZE, pair(), [test(kind, depth) for kind in ("GET", "SET") for depth in (1, 16)]),
        Stage(ON_DISK, 4 * fit, SIZE, pair(), [test("GET"), test("GET", 16), test("SET"), compacting], settles=True),
        Stage(AT_REST, MEMORY_KEYS_MIN, SIZE, resting, [test("GET")], settles=True, rest_s=REST_S),
    ]


def misses(options: Namespace) -> Stage:
    """Clusters that hold the same, and have less and less memory for it."""
    planner, keys = Planner(options), max(options.keys, MEMORY_KEYS_MIN)
    memory = keys * (SIZE + CACHED_OVERHEAD_BYTES) / CACHE_PART
    subjects = [planner.moim("hits", "all in the object cache", keys)] + [
        planner.moim(f"times-{times}", f"{times} times the object cache", keys, NODE_MEMORY_BYTES=int(memory / times))
        for times in MISS_COSTS_MAX]
    names = [subject.key for subject in subjects]
    return Stage(MISSES, keys, SIZE, subjects, [planner.load_test("GET", names, depth) for depth in (1, 16)],
                 settles=True)


@dataclasses.dataclass
class Ratio:
    """`value` is None where its stage was left out, which meets no bound."""
    name: str
    value: float | None
    most: float

    def is_met(self) -> bool:
        return self.value is not None and self.value <= self.most


def ratios(options: Namespace, results: Results) -> list[Ratio]:
    """What the stages of this module have found."""
    found = ratios_beside(options, results) if options.beside else []
    if options.misses:
        found += [Ratio(f"CPU of a {test}, {times} times the object cache / a hit",
                        results.ratio(MISSES, test, f"times-{times}", "hits", "cpu_us"), most)
                  for times, most in MISS_COSTS_MAX.items() for test in ("GET P1", "GET P16")]
    return found


def ratios_beside(options: Namespace, results: Results) -> list[Ratio]:
    def by_rounds(stage: str, test: str, *path: str) -> float | None:
        return results.ratio(stage, test, *PAIR, *path)

    def of_both(figure: Callable[[str], float]) -> float | None:
        ours, theirs = map(figure, PAIR)
        return ours / theirs if ours and theirs else None

    def stored(name: str) -> float | None:
        return of_both(lambda key: (results.storage(AT_REST, key) or {}).get(name, 0))

    # A compaction may fall into the round after the writes that caused it: sums, not medians.
    def in_all(name: str) -> float | None:
        return of_both(lambda key: sum(results.values(ON_DISK, COMPACTING, key, name)))

    return [
        *(Ratio(f"CPU of a {test}, cached", by_rounds(CACHED, test, "cpu_us"), NO_WORSE)
          for test in ("GET P1", "GET P16", "SET P1", "SET P16")),
        *(Ratio(f"CPU of a {test}, 4 times the object cache", by_rounds(ON_DISK, test, "cpu_us"), NO_WORSE)
          for test in ("GET P1", "GET P16", "SET P1")),
        *(Ratio(f"p99 of {kind} while compacting", by_rounds(ON_DISK, COMPACTING, kind, "p99_ms"), NO_WORSE)
          for kind in ("reads", "writes")),
        Ratio("CPU meanwhile", in_all("cpu_us"), CLEARLY_LESS),
        Ratio("bytes written meanwhile", in_all("written_bytes"), CLEARLY_LESS),
        Ratio("memory meanwhile", in_all("resident_bytes"), NO_WORSE),
        Ratio("memory for a session", stored("memory_per_key"), NO_WORSE),
        Ratio("disk for a session at rest", stored("disk_per_key"), NO_WORSE),
        Ratio("size of the program, stripped", stripped_bytes(options.binary) / stripped_bytes(options.beside),
              CLEARLY_LESS),
    ]


def stripped_bytes(program: str) -> int:
    with tempfile.TemporaryDirectory() as directory:
        copy = os.path.join(directory, "moim")
        subprocess.run(["strip", "-o", copy, program], check=True)
        return os.path.getsize(copy)


def table(found: list[Ratio]) -> str:
    rows = [[ratio.name, report.number(ratio.value, 2), f"≤ {ratio.most:g}", "met" if ratio.is_met() else "missed"]
            for ratio in found]
    return report.table(["ratio", "measured", "bound", ""], rows)
