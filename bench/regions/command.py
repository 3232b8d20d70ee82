"""Measures sessions in two data centres that are 100 ms apart: at local levels, and with a majority across both.

The run takes about five minutes. The result of each stage is saved, so an interrupted run resumes.
"""
import statistics
import sys
from collections.abc import Callable
from typing import Any

import document
import report
import saved_run
from failures import redis_clients
from processes import Processes, Trouble

from regions import healthy, outage
from regions.cluster import LEVELS, Cluster

MARKERS = "<!-- regions: begin -->", "<!-- regions: end -->"
STAGES: dict[str, Callable[[Cluster], dict[str, dict[str, Any]]]] = {
    "healthy": healthy.measure,
    "killed": lambda cluster: outage.measure(cluster, is_cut_first=False),
    "cut": lambda cluster: outage.measure(cluster, is_cut_first=True),
}


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.1f} ({max(values):.0f})"


def share(values: list[float]) -> str:
    return f"{sum(map(bool, values))} of {len(values)}"


def column(stages: dict[str, dict[str, Any]]) -> dict[str, str]:
    """Returns the cells of one configuration, by the names of their rows."""
    found = stages["healthy"]
    cells = {f"{name} (`{command}`) in {centre}, ms": spread(latencies[name])
             for name, command in (("save", "SET"), ("read", "GET"), ("refresh", "GETEX"))
             for centre, latencies in zip("AB", found["latencies_ms"], strict=True)}
    cells["stale reads in B directly after a save in A"] = share(found["staleness_ms"])
    cells["time for which B is stale, ms"] = spread(found["staleness_ms"])
    cells["locks that both A and B got (`SET NX`)"] = share(found["locked_twice"])
    for stage, label in (("killed", "A dies"), ("cut", f"A is cut off for {outage.CUT_S} s and dies")):
        found = stages[stage]
        cells[f"{label}: later saves that fail in B"] = f"{found['failed']} of {found['later']}"
        cells[f"{label}: its sessions that B lacks"] = f"{found['missing']} of {found['acknowledged']}"
        repair = f"over {outage.REPAIR_S}" if found["repair_s"] is None else f"{found['repair_s']:.0f}"
        cells[f"{label}: time until B has them after A returns, s"] = repair
        cells[f"{label}: lost after A returns"] = str(found["lost"])
    return cells


def table(stages: dict[str, dict[str, dict[str, Any]]]) -> str:
    columns = [column({stage: found[namespace] for stage, found in stages.items()}) for namespace in LEVELS]
    return report.table(["measurement", *(f"`{level}`" for level in LEVELS.values())],
                        [[name, *(cells[name] for cells in columns)] for name in columns[0]])


def main(arguments: list[str]) -> None:
    options = saved_run.parser("regions", __doc__).parse_args(arguments)
    results = saved_run.results("regions", options)
    redis_clients.install()
    from redis import RedisError
    stages = {it["stage"]: it["found"] for it in results.records if it["kind"] == "stage" and not options.fresh}
    for stage, measure in STAGES.items():
        if stage not in stages:
            print(f"bench: two regions: {stage}", file=sys.stderr)
            with Processes(options.directory) as processes:
                try:
                    stages[stage] = measure(Cluster(processes, options.binary))
                except RedisError as error:
                    raise Trouble(f"a request failed in the stage '{stage}': {error}") from error
            results.add(kind="stage", stage=stage, found=stages[stage])
    print(table(stages))
    if options.document:
        method = document.method('make bench ARGS="--regions --document"', results.machine()["facts"])
        document.write_section(saved_run.PAGE, MARKERS, f"{table(stages)}\n{method}")
