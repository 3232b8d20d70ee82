"""The cost of hashes, large collections and a job queue, beside Valkey and Kvrocks with the same durability.

`valkey-benchmark` generates the load, because it can send `WAIT` after each write. An *operation* is one command, except
for lists: there it is one `LPUSH` and one `RPOP`, so that the list keeps its length.
"""
import csv
import dataclasses
import math
import os
import random
import re
import statistics
import subprocess
from argparse import Namespace
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator

import document
import machine
import meter
import report
from alternatives import Kvrocks, Valkey
from installers import provide_npm_packages
from load import await_quiet
from packages import provide
from processes import Processes, Trouble
from servers import Moim, Server, fetch

MARKERS = "<!-- data-types: begin -->", "<!-- data-types: end -->"
PROGRAMS = {**Valkey.programs, **Kvrocks.programs, "valkey-benchmark": "conda-forge::valkey-server",
            "redis-cli": "redis-tools", "npm": "npm"}
NPM_PACKAGES = ["bullmq@6.9.0", "ioredis@6.2.0"]
JOBS_PROGRAM = os.path.join(os.path.dirname(os.path.abspath(__file__)), "jobs.js")
# BullMQ needs a database whose keys share a slot.
JOBS_DATABASE = 1
# Both large collections must fit into a node's object cache.
MEMORY_BYTES = 4 << 30
COPIES = 3
SMALL_ELEMENTS = 100
SESSIONS_MAX, FIELDS, FIELD_BYTES = 10_000, 10, 200
ELEMENTS_PER_FILL_COMMAND = 1_000
RUN_SECONDS_MAX = 1_800
# valkey-benchmark replaces this with a random number of twelve digits.
RANDOM = "__rand_int__"

# Each write puts a new number into every field, so that no store can skip it.
SESSION = [word for field in range(FIELDS)
           for word in (f"field{field}", RANDOM + random.Random(field).randbytes(FIELD_BYTES).hex()[:FIELD_BYTES - 12])]


@dataclasses.dataclass
class Load:
    """Commands that each client repeats. Their random numbers are below `numbers`."""

    commands: list[list[str]]
    numbers: int
    clients: int
    writes: bool = True


@dataclasses.dataclass
class Cost:
    """The figures of one run. CPU time and bytes are for one operation, and bytes are for one replica."""

    rate: float
    cpu_us: float
    disk_bytes: float
    # Only Moim reports the bytes of its log. Unlike the kernel's count, they are not rounded up to whole pages.
    log_bytes: float | None


def collection_loads(size: str, elements: int, clients: int) -> dict[str, Load]:
    """All collections share a slot, so that the same node serves both sizes."""
    # The score has a random fraction too. Otherwise a ZADD to a small set would often repeat the member's score.
    add = [["ZADD", f"{{c}}board:{elements}", f"{RANDOM}.{RANDOM}", f"member:{RANDOM}"]]
    queue = [["LPUSH", f"{{c}}queue:{elements}", f"member:{RANDOM}"], ["RPOP", f"{{c}}queue:{elements}"]]
    return {f"ZADD, {size}": Load(add, elements, clients), f"LPUSH + RPOP, {size}": Load(queue, elements, clients)}


def loads_of(options: Namespace, sessions: int) -> dict[str, Load]:
    clients = options.connections
    return {
        "SET": Load([["SET", f"string:{RANDOM}", "".join(SESSION)]], sessions, clients),
        "HSET": Load([["HSET", f"hash:{RANDOM}", *SESSION]], sessions, clients),
        "GET": Load([["GET", f"string:{RANDOM}"]], sessions, clients, writes=False),
        "HGETALL": Load([["HGETALL", f"hash:{RANDOM}"]], sessions, clients, writes=False),
        **collection_loads("small", SMALL_ELEMENTS, clients),
        **collection_loads("large", options.elements, clients),
        **collection_loads("large, one client", options.elements, 1),
    }


def contents(sessions: int, sizes: Iterable[int]) -> Iterator[list[str]]:
    """Returns the commands that create every key and element which the loads use."""
    for number in range(sessions):
        yield ["SET", f"string:{number:012}", "".join(SESSION)]
        yield ["HSET", f"hash:{number:012}", *SESSION]
    for elements in sizes:
        for first in range(0, elements, ELEMENTS_PER_FILL_COMMAND):
            numbers = range(first, min(elements, first + ELEMENTS_PER_FILL_COMMAND))
            yield ["ZADD", f"{{c}}board:{elements}", *(word for n in numbers for word in (str(n), f"member:{n:012}"))]
            yield ["LPUSH", f"{{c}}queue:{elements}", *(f"member:{n:012}" for n in numbers)]


def run(command: list[str], text: str = "", modules: str = "", timeout_s: float = RUN_SECONDS_MAX) -> str:
    """Runs a client with this input, and returns its output. Each client fails if a request gets an error."""
    ended = subprocess.run(command, input=text, capture_output=True, text=True, timeout=timeout_s, check=False,
                           env={**os.environ, "NODE_PATH": modules})
    if ended.returncode:
        raise Trouble(f"{' '.join(command)[:200]} failed:\n{(ended.stdout + ended.stderr)[-2000:]}")
    return ended.stdout


def address_flags(server: Server) -> list[str]:
    host, port = server.addresses[0].rsplit(":", 1)
    return ["-h", host, "-p", port]


def fill(server: Server, commands: Iterable[list[str]]) -> None:
    encoded = (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in commands)
    run(["redis-cli", *address_flags(server), "--pipe", "--pipe-timeout", "0"], "".join(encoded))
    await_quiet(server)


def send(server: Server, load: Load, seconds: int) -> float:
    """Runs a load, and returns the number of operations."""
    commands = load.commands + ([["WAIT", "1", "0"]] if load.writes and not isinstance(server, Moim) else [])
    words = [word for command in commands for word in (";", *command)][1:]
    flags = ["-c", str(load.clients), "-r", str(load.numbers), "--duration", str(seconds), "--csv"]
    *_, row = csv.reader(run(["valkey-benchmark", *address_flags(server), *flags, "--", *words]).splitlines())
    # The reported rate counts every command.
    return float(row[1]) * seconds / len(commands)


def log_bytes(server: Server) -> float:
    pages = [fetch(f"http://{address}/metrics") for address in server.https] if isinstance(server, Moim) else []
    return sum(float(count) for page in pages for count in re.findall(r"(?m)^moim_storage_log_bytes_total\S* (\S+)", page))


def cost_of(server: Server, seconds: int, work: Callable[[], float]) -> Cost:
    """Measures `work`, which lasts for `seconds` and returns its number of operations."""
    def counters() -> list[float]:
        return [sum(meter.cpu_us(server.pids())), meter.transferred_bytes(server.pids())[1], log_bytes(server)]

    os.sync()
    before = counters()
    operations = work()
    if not operations:
        raise Trouble(f"{server.label} completed no operation in {seconds} s")
    await_quiet(server)
    cpu_us, disk, log = ((after - earlier) / operations for after, earlier in zip(counters(), before))
    return Cost(operations / seconds, cpu_us, disk / COPIES, log / COPIES if isinstance(server, Moim) else None)


# The costs in each round, by load and store.
Costs = dict[tuple[str, str], list[Cost]]


def run_rounds(options: Namespace, moim: Moim, valkey: Valkey, kvrocks: Kvrocks) -> Costs:
    modules, seconds = provide_npm_packages(NPM_PACKAGES), math.ceil(options.seconds)
    sessions = min(options.keys, SESSIONS_MAX)
    costs: Costs = defaultdict(list)

    def measure_load(server: Server, name: str, load: Load) -> None:
        costs[name, server.label].append(cost_of(server, seconds, lambda: send(server, load, seconds)))

    def measure_jobs(server: Server, label: str, replicas: int) -> None:
        command = ["node", JOBS_PROGRAM, f"redis://{server.addresses[0]}/{JOBS_DATABASE}", str(seconds), str(replicas)]
        costs["BullMQ", label].append(cost_of(server, seconds, lambda: int(run(command, modules=modules))))

    for server in (moim, valkey, kvrocks):
        fill(server, contents(sessions, {SMALL_ELEMENTS, options.elements}))
    for _ in range(options.rounds):
        for name, load in loads_of(options, sessions).items():
            for server in (moim, valkey, kvrocks) if load.clients > 1 else (moim,):
                measure_load(server, name, load)
        measure_jobs(moim, moim.label, 0)
        measure_jobs(valkey, valkey.label, 1)
        measure_jobs(valkey, "Valkey without WAIT", 0)
    return costs


def goals(costs: Costs) -> str:
    def ratio(figure: str, upper: tuple[str, str], lower: tuple[str, str]) -> float:
        return statistics.median(getattr(a, figure) / getattr(b, figure) for a, b in zip(costs[upper], costs[lower]))

    rows = [[f"CPU of {upper} / {lower}", f"{ratio('cpu_us', (upper, 'Moim'), (lower, 'Moim')):.2f}", "≤ 1.5"]
            for upper, lower in (("HSET", "SET"), ("HGETALL", "GET"))]
    for name in ("ZADD", "LPUSH + RPOP"):
        growth = ratio("cpu_us", (f"{name}, large", "Moim"), (f"{name}, small", "Moim"))
        logged = statistics.median(cost.log_bytes or 0 for cost in costs[f"{name}, large, one client", "Moim"])
        rows += [[f"CPU of {name}, large / small", f"{growth:.2f}", "≤ 2"],
                 [f"log bytes per replica of {name}, large, one client", report.number(logged, 0), "< 1,000"]]
    rows.append(["BullMQ jobs/s, Moim / Valkey", f"{ratio('rate', ('BullMQ', 'Moim'), ('BullMQ', 'Valkey')):.2f}", "≥ 1"])
    return report.table(["figure of Moim", "measured", "goal"], rows)


def details(costs: Costs) -> str:
    def median(figures: list[float | None], digits: int) -> str:
        known = [figure for figure in figures if figure is not None]
        return report.number(statistics.median(known) if known else None, digits)

    rows = [[f"{name}: {store}", median([cost.cpu_us for cost in rounds], 1), median([cost.rate for cost in rounds], 0),
             median([cost.disk_bytes for cost in rounds], 0), median([cost.log_bytes for cost in rounds], 0)]
            for (name, store), rounds in costs.items()]
    return report.table(["load and store", "CPU µs/op", "op/s", "disk B/op per replica", "log B/op per replica"], rows)


def documented(costs: Costs) -> Costs:
    """Omits the loads that other tables of the page have."""
    return {(name, store): rounds for (name, store), rounds in costs.items() if name in ("HSET", "HGETALL") or "large" in name}


def measure(options: Namespace, command: str, page: str) -> str:
    """Returns the tables. With `--document`, it also writes the figures into the page, without the goals."""
    provide(PROGRAMS)
    moim = Moim("moim", "Moim", options.binary, settings={"NODE_MEMORY_BYTES": MEMORY_BYTES, "NODE_ENGINE": options.engine})
    moim.flags = ["--namespace", f"{JOBS_DATABASE}:slots=one"]
    valkey, kvrocks = Valkey("valkey", "Valkey"), Kvrocks("kvrocks", "Kvrocks")
    with Processes(options.directory) as processes:
        for server in (moim, valkey, kvrocks):
            server.start(processes)
        costs = run_rounds(options, moim, valkey, kvrocks)
    facts = {**machine.facts(options, {**Valkey.programs, **Kvrocks.programs}),
             "elements": f"{SMALL_ELEMENTS} in a small collection, {options.elements:,} in a large one"}
    if options.document:
        document.write_section(page, MARKERS, "\n".join([details(documented(costs)), document.method(command, facts)]))
    return "\n".join([goals(costs), details(costs), report.facts(facts)])
