"""Formats the saved rows: one line for each, and the manual's tables by kind."""
import statistics
from collections import defaultdict
from typing import Any

import report

MOIM, BESIDE, VALKEY, KVROCKS = "moim", "beside", "valkey", "kvrocks"
LABELS = {MOIM: "Moim", BESIDE: "beside", VALKEY: "Valkey", KVROCKS: "Kvrocks"}
OTHERS = [VALKEY, KVROCKS, BESIDE]

# A saved row. Its `figures` and its `errors` are by store.
Record = dict[str, Any]


def ratio(record: Record, other: str) -> float | None:
    figures = record["figures"]
    return figures[MOIM] / figures[other] if MOIM in figures and figures.get(other) else None


def heading(stores: list[str]) -> str:
    others = [f"/ {LABELS[store]}" for store in OTHERS if store in stores]
    titles = [*(LABELS[store] for store in stores), *others, "peer bytes", "log bytes"]
    return f"{'CPU µs for a call':26}" + "".join(f"{title:>11}" for title in titles)


def line(record: Record, stores: list[str]) -> str:
    cells = [*(report.number(record["figures"].get(store), 0) for store in stores),
             *(report.number(ratio(record, store), 2) for store in OTHERS if store in stores),
             *(report.number(count, 0) for count in record["bytes"])]
    errors = "".join(f"  {LABELS[store]}: {text[:80]}" for store, text in record["errors"].items())
    return f"{record['name']:26}" + "".join(f"{cell:>11}" for cell in cells) + errors


def median(values: list[float | None], digits: int) -> str:
    known = [value for value in values if value is not None]
    return report.number(statistics.median(known) if known else None, digits)


def by_kind(records: list[Record]) -> str:
    """Each cell is the median of a kind's rows. A ratio is therefore not the quotient of two cells."""
    timed = [record for record in records if record["is_timed"] and MOIM in record["figures"]]
    others = [store for store in OTHERS if any(store in record["figures"] for record in timed)]
    kinds: dict[str, list[Record]] = defaultdict(list)
    for record in timed:
        kinds[record["group"]].append(record)
    rows = [[kind, len(some), median([it["figures"][MOIM] for it in some], 0),
             *(median([ratio(it, store) for it in some], 2) for store in others)]
            for kind, some in [*kinds.items(), ("all", timed)]]
    return str(report.table(["kind of call", "rows", "CPU µs", *(f"Moim / {LABELS[store]}" for store in others)], rows))


def leases(records: list[Record]) -> list[str]:
    """Returns the table from which `moim plan` takes the gain of read leases, if it has been measured."""
    costs = {record["name"]: report.number(record["figures"][MOIM], 1) for record in records}
    row = [costs.get("get/32"), costs.get("leased-get/32")]
    return [report.table(["CPU µs for 32 bytes", "Moim", "with read leases"], [["GET", *row]])] if all(row) else []


def without_beside(record: Record) -> Record:
    return {**record, "figures": {store: it for store, it in record["figures"].items() if store != BESIDE}}


def memory(records: list[Record]) -> list[str]:
    """Returns the table of memory, if it has been measured."""
    sized = [record for record in records if not record["is_timed"]]
    stores = [store for store in LABELS if any(store in record["figures"] for record in sized)]
    rows = [[record["group"], *(report.number(record["figures"].get(store), 0) for store in stores)] for record in sized]
    return [report.table(["bytes of memory for one copy of", *(LABELS[store] for store in stores)], rows)] if rows else []
