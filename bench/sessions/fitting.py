"""Fits the prices of `moim plan` to measured runs. The formulas are those of crates/moim-tools/src/capacity."""
import dataclasses
import math
from collections.abc import Callable

from sessions.runs import COPIES, Run

Prices = dict[str, float]

SEARCH_STEPS_MAX = 2000
TABLE_BESIDES_BYTES = 110
RUNS_PER_COMPACTION = 8
RUN_SHARE_MAX = 0.9


def kind(run: Run) -> str:
    return "hash" if run.load.is_hash else "string"


def records(run: Run) -> float:
    return run.writes * COPIES


def cpu_us(prices: Prices, run: Run) -> float:
    nodes = run.load.nodes
    forwarded = (run.reads + run.writes) * (1 - COPIES / nodes) if run.load.is_plain else 0
    requests_us = (run.reads * prices[f"{kind(run)}_read_us"] + run.writes * prices[f"{kind(run)}_write_us"]
                   + forwarded * prices["forward_us"]) / nodes
    fixed_us = prices["fixed_us"] * requests_us / (requests_us + prices["fixed_half_us"])
    return nodes * (prices["idle_us"] + requests_us + fixed_us)


def syncs(prices: Prices, run: Run) -> float:
    return records(run) / (1 + records(run) / run.load.nodes * prices[f"{kind(run)}_sync_us"] / 1e6)


def table_bytes(prices: Prices, run: Run) -> float:
    share = min(RUN_SHARE_MAX, prices[f"{kind(run)}_run_memtables"] / run.load.memtables)
    times = (share + 1 / RUNS_PER_COMPACTION) / -math.log1p(-share)
    return run.writes * COPIES * (run.load.pair_bytes + TABLE_BESIDES_BYTES) * times


def search(start: Prices, runs: list[Run], ratio: Callable[[Prices, Run], float]) -> Prices:
    """Returns the positive prices that bring each run's ratio of prediction to measurement closest to 1."""
    def error(prices: Prices) -> float:
        return sum(math.log(ratio(prices, run)) ** 2 for run in runs)

    best = start
    for step in (1.2, 1.05, 1.01, 1.002, 1.0004):
        for _ in range(SEARCH_STEPS_MAX):
            near = min((best | {name: best[name] * by} for name in best for by in (step, 1 / step)), key=error)
            if error(near) >= error(best):
                break
            best = near
    return best


def fit_cpu(runs: list[Run]) -> Prices:
    """A request's price is its whole cost on saturated nodes, so the planner errs on the high side for a busy node.

    The slope between two rates would be too low, because nodes that share cores batch more as the cores fill up.
    """
    prices = next({"idle_us": run.cpu_us / run.load.nodes} for run in runs if not run.reads + run.writes)
    saturated = {run.load: run.cpu_us / (run.reads + run.writes) for run in runs if run.load.saturates}
    for load, request_us in saturated.items():
        if load.is_plain:
            direct_us = saturated[dataclasses.replace(load, is_plain=False)]
            prices["forward_us"] = (request_us - direct_us) / (1 - COPIES / load.nodes)
        elif load.nodes == COPIES:
            prices[f"{'hash' if load.is_hash else 'string'}_{'read' if load.reads else 'write'}_us"] = request_us
    return prices | search({"fixed_us": 2e5, "fixed_half_us": 2e4}, [run for run in runs if not run.load.saturates],
                           lambda fixed, run: cpu_us(prices | fixed, run) / run.cpu_us)


def fit(runs: list[Run]) -> Prices:
    """Ignores the runs with refreshes, because the planner has only reads and writes."""
    runs = [run for run in runs if not run.load.refreshes]
    prices = fit_cpu(runs)
    writing = [run for run in runs if run.writes and not run.load.saturates]
    padding_bytes = sum(run.disk_bytes - run.log_bytes - run.table_bytes for run in writing)
    prices["sync_padding_bytes"] = padding_bytes / sum(run.syncs for run in writing)
    for name in ("string", "hash"):
        own = [run for run in writing if kind(run) == name]
        # Only the run with the most writes has several compactions.
        longest = max(own, key=lambda run: run.load.saves * run.load.seconds / run.load.nodes)
        prices[f"{name}_log_besides_bytes"] = longest.log_bytes / records(longest) - longest.load.pair_bytes
        prices |= search({f"{name}_sync_us": 1000}, own, lambda prices, run: syncs(prices, run) / run.syncs)
        prices |= search({f"{name}_run_memtables": 1}, [longest],
                         lambda prices, run: table_bytes(prices, run) / run.table_bytes)
    return prices
