"""The table and the plot of the results."""
from typing import Any

import plot
import report

from failures.accounting import BUCKET_S
from failures.faults import FAULT_S, LABELS
from failures.trial import BEFORE_S, SECONDS
from failures.worker import RATE

PLOTTED = ("kill", "pause", "cut")
OUTCOMES = {"served": ("served", "#4c78a8"), "lost": ("acknowledged, then lost", "#b2182b"),
            "failed": ("failed", "#f5b041")}
OVERLOAD_NOTE = "\n† The store served under 90 % even before the fault, so this row also shows an overloaded machine.\n"
LEFT, TOP, PANEL_WIDTH, PANEL_HEIGHT, GAP = 180, 70, 180, 60, 14


def served_percent(trial: dict[str, Any]) -> float:
    """Returns the share of the scheduled requests that were served during the fault, and were not lost."""
    during = trial["timeline"]["served"][round(BEFORE_S / BUCKET_S):round((BEFORE_S + FAULT_S) / BUCKET_S)]
    return 100 * sum(during) / (RATE * FAULT_S)


def was_overloaded(trial: dict[str, Any]) -> bool:
    return sum(trial["timeline"]["served"][:round(BEFORE_S / BUCKET_S)]) < 0.9 * RATE * BEFORE_S


def summary(trial: dict[str, Any]) -> str:
    store, fault = trial["store"], trial["fault"]
    line = f"{store}, {fault}: {trial['lost']} lost, {trial['wrong']} wrong, {trial['failed']} failed"
    line += f", longest wait {trial['wait_ms']} ms"
    if was_overloaded(trial):
        line += f". Warning: overloaded before the fault. Repeat with --fresh --stores {store} --faults {fault}"
    return line


def table(trials: list[dict[str, Any]]) -> str:
    columns = {"lost": "lost", "wrong": "wrong replies", "repeated_by_store": "repeated by the store", "repeated_by_client": "by a retry",
               "failed": "failed", "failed_elsewhere": "at other servers", "wait_ms": "longest wait, ms",
               "wait_elsewhere_ms": "at other servers"}
    rows = [[f"{label}: {trial['label']}{' †' if was_overloaded(trial) else ''}",
             *(report.number(trial[name], 0) for name in columns), f"{served_percent(trial):.0f} %"]
            for fault, label in LABELS.items() for trial in trials if trial["fault"] == fault]
    note = OVERLOAD_NOTE if any(map(was_overloaded, trials)) else ""
    return report.table(["fault and store", *columns.values(), "served"], rows) + note


def panel(timeline: dict[str, list[int]], left: int, bottom: int, scale: float) -> list[str]:
    """Draws the outcomes as stacked areas. One request is `scale` pixels high."""
    second = PANEL_WIDTH / SECONDS
    shade = (f'<rect x="{left + BEFORE_S * second:g}" y="{bottom - PANEL_HEIGHT}" width="{FAULT_S * second:g}" '
             f'height="{PANEL_HEIGHT}" fill="#e8e8e8"/>')
    areas = []
    totals = [0] * len(timeline["served"])
    for outcome, (_, colour) in OUTCOMES.items():
        if any(timeline[outcome]):
            totals = [total + count for total, count in zip(totals, timeline[outcome], strict=True)]
            steps = "".join(f"V{bottom - total * scale:.0f}h{BUCKET_S * second:g}" for total in totals)
            areas.append(f'<path d="M{left} {bottom}{steps}V{bottom}z" fill="{colour}" shape-rendering="crispEdges"/>')
    return [shade, *reversed(areas), f'<path d="M{left} {bottom}h{PANEL_WIDTH}" stroke="#222"/>']


def svg(trials: list[dict[str, Any]]) -> str:
    """Draws one row for each store, and one column for each fault in `PLOTTED`."""
    timelines = {(trial["label"], trial["fault"]): trial["timeline"] for trial in trials}
    stores = list(dict.fromkeys(trial["label"] for trial in trials))
    scale = PANEL_HEIGHT / (RATE * BUCKET_S * 1.2)
    lefts = {fault: LEFT + column * (PANEL_WIDTH + GAP) for column, fault in enumerate(PLOTTED)}
    parts = []
    for left, (label, colour) in zip(lefts.values(), OUTCOMES.values(), strict=True):
        parts += [f'<rect x="{left - LEFT + 10}" y="29" width="10" height="10" fill="{colour}"/>',
                  plot.text(left - LEFT + 25, 38, label)]
    bottom = TOP - GAP
    for store in stores:
        bottom += PANEL_HEIGHT + GAP
        parts.append(plot.text(10, bottom - 22, store))
        parts += [plot.text(LEFT - 5, bottom - rate * BUCKET_S * scale + 4, f"{rate:.0f}", "end") for rate in (0, RATE)]
        for fault, left in lefts.items():
            if (store, fault) in timelines:
                parts += panel(timelines[store, fault], left, bottom, scale)
    for fault, left in lefts.items():
        parts.append(plot.text(left + PANEL_WIDTH / 2, TOP - 7, f"server {LABELS[fault]}", "middle"))
        parts += [plot.text(left + (BEFORE_S + second) * PANEL_WIDTH / SECONDS, bottom + 15, f"{second} s", "middle")
                  for second in range(0, FAULT_S + 1, 4)]
    return plot.page(bottom + 26, f"Requests per second while one server fails for {FAULT_S} s (grey)", parts)
