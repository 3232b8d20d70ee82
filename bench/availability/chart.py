"""Plots the latency, lag, memory and disk use of a run, below the names of its events."""
import itertools
import math
from collections.abc import Iterator

import plot

from .record import Record

PANELS = {"p99_ms": "p99 of the requests, ms", "lag_s": "reported lag, s", "memory_mib": "largest process, MiB",
          "disk_mib": "largest data directory, MiB"}
LEFT = 55
RIGHT = plot.WIDTH - 60
TOP = 130
HEIGHT = 100
GAP = 35
TIME_TICKS = 6
LABEL_PX = 9


def position(record: Record, time_s: float) -> int:
    first_s = min(record.samples[0].time_s, record.tallies[0].begun_s)
    return round(LEFT + (RIGHT - LEFT) * (time_s - first_s) / max(1, record.samples[-1].time_s - first_s))


def panel(record: Record, figure: str, top: int) -> list[str]:
    """Each pixel shows the highest of its samples. The scale of the latency is logarithmic."""
    columns = {x: [getattr(sample, figure) for sample in samples]
               for x, samples in itertools.groupby(record.samples, lambda it: position(record, it.time_s))}
    values = [pair for column in columns.values() for sample in column for pair in sample.items()]
    most = max([2, *(value for _, value in values)])
    is_logarithmic = figure == "p99_ms"
    ticks = [10**power for power in range(int(math.log10(most)) + 1)] if is_logarithmic else [0, most // 2, int(most)]

    def height(value: float) -> int:
        return round(top + HEIGHT * (1 - (math.log(max(1, value), most) if is_logarithmic else value / most)))

    parts = [plot.text(LEFT, top - 8, PANELS[figure])]
    parts += [f'<path d="M{position(record, it.begun_s)} {top}v{HEIGHT}" stroke="#ddd"/>' for it in record.tallies]
    for tick in ticks:
        parts += [f'<path d="M{LEFT} {height(tick)}H{RIGHT}" stroke="#ddd"/>',
                  plot.text(LEFT - 6, height(tick) + 4, f"{tick:,.0f}", "end")]
    for number, name in enumerate(sorted(dict(values))):
        path = ""
        pen = "M"
        for x, column in columns.items():
            if known := [sample[name] for sample in column if name in sample]:
                path += f"{pen}{x},{height(max(known))}"
            pen = "L" if known else "M"
        parts += [f'<path d="{path}" fill="none" stroke="{plot.COLOURS[number]}"/>',
                  plot.text(RIGHT + 8, top + 12 + 14 * number, name, colour=plot.COLOURS[number])]
    return parts


def labels(record: Record) -> Iterator[str]:
    """The labels of short events move to the right, and a line leads from each to its event."""
    places = [position(record, it.begun_s) for it in record.tallies]
    shifted = list(itertools.accumulate(places, lambda last, x: max(x, last + LABEL_PX)))
    for tally, x, label_x, later in zip(record.tallies, places, shifted, range(len(places), 0, -1)):
        label_x = min(label_x, plot.WIDTH - later * LABEL_PX)
        yield f'<text transform="translate({label_x + 3},{TOP - 36}) rotate(-90)" font-size="{LABEL_PX}">{tally.event}</text>'
        yield f'<path d="M{label_x} {TOP - 34}L{x} {TOP - 20}" stroke="#ddd"/>'


def draw(record: Record) -> str:
    parts = list(labels(record))
    for number, figure in enumerate(PANELS):
        parts += panel(record, figure, TOP + number * (HEIGHT + GAP))
    bottom = TOP + len(PANELS) * (HEIGHT + GAP)
    first_s = record.samples[0].time_s
    minutes = (record.samples[-1].time_s - first_s) / 60
    for minute in range(0, int(minutes) + 1, max(1, round(minutes / TIME_TICKS))):
        parts.append(plot.text(position(record, first_s + 60 * minute), bottom - 18, f"{minute} min", "middle"))
    return plot.page(bottom, "A session store in two regions", parts)
