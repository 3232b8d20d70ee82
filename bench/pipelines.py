"""The cost of a command on three, five and nine servers, for plain clients and for cluster clients.

Plain clients run twice: with the default order, and with `pipeline_order=slot`. A cluster client divides each pipeline
between the servers. The terminal also shows the logged bytes, the bytes between the servers, and the syncs.
"""
import binascii
import contextlib
import dataclasses
import random
import re
import statistics
import sys
import time
from collections.abc import Callable

import document
import meter
import report
import saved_run
from commands.link import Command, Link, Refused, ask, burst, encode, exchange
from commands.stores import SLOTS, port_of
from processes import Processes, Trouble
from servers import Moim, fetch

MARKERS = "<!-- pipelines: begin -->", "<!-- pipelines: end -->"
PLAIN, UNORDERED, CLUSTER = CLIENTS = "plain", "unordered", "cluster"
COUNTERS = {"logged bytes": "moim_storage_log_bytes_total", "peer bytes": "moim_peer_sent_bytes_total",
            "syncs": "moim_storage_log_syncs_total"}
CPU = "CPU µs"
KEYS = 20_000
SHORT, SESSION = "v" * 32, "s" * 2048
# The owners of a group finish its last vote within this time after the write.
LAST_VOTE_S = 0.25


def key(kind: str) -> str:
    return f"{kind}:{random.randrange(KEYS)}"


def strings(writes: int, length: int = 16) -> list[Command]:
    commands: list[Command] = [["SET", key("short"), SHORT] if at < writes else ["GET", key("short")] for at in range(length)]
    return random.sample(commands, length)


def session() -> Command:
    name = key("session")
    commands: list[Command] = [["GET", name], ["EXPIRE", name, 1800], ["SET", name, SESSION, "EX", 1800]]
    return random.choices(commands, [2, 2, 1])[0]


@dataclasses.dataclass
class Load:
    pipeline: Callable[[], list[Command]]
    connections: int = 18


LOADS = {
    "sessions, one command at a time": Load(lambda: [session()], 54),
    "sessions, 16 commands at a time": Load(lambda: [session() for _ in range(16)]),
    "the same with a popular key": Load(lambda: [["GET", "short:0"], *(session() for _ in range(15))]),
    "16 `GET`s": Load(lambda: strings(0)),
    "13 `GET`s and 3 `SET`s": Load(lambda: strings(3)),
    "16 `SET`s": Load(lambda: strings(16)),
    "1,000 `SET`s": Load(lambda: strings(1000, 1000), 3),
}


def ports_by_slot(server: Moim) -> list[int]:
    ports = [0] * SLOTS
    for line in ask(port_of(server.clusters[0]), ["CLUSTER", "NODES"]).decode().splitlines():
        words = line.split()
        for span in words[8:]:
            first, _, last = span.partition("-")
            for slot in range(int(first), int(last or first) + 1):
                ports[slot] = port_of(words[1].partition("@")[0])
    return ports


def counters(server: Moim) -> dict[str, float]:
    pages = "".join(fetch(f"http://{address}/metrics") for address in server.https)
    found = {name: sum(map(float, re.findall(rf"^{metric}\S* (\S+)$", pages, re.MULTILINE))) for name, metric in COUNTERS.items()}
    return {CPU: meter.cpu_s(server) * 1e6, **found}


def run(server: Moim, load: Load, clients: str, seconds: float) -> dict[str, float]:
    """Returns the costs of one command. In a round, each client sends one pipeline and waits for its replies."""
    ports = [port_of(it) for it in server.addresses]
    by_slot = ports_by_slot(server) if clients == CLUSTER else []
    rounds = []
    for _ in range(40):
        batches: dict[tuple[int, int], list[Command]] = {}
        for client in range(load.connections):
            for command in load.pipeline():
                slot = binascii.crc_hqx(str(command[1]).encode(), 0) % SLOTS
                batches.setdefault((client, by_slot[slot] if by_slot else ports[client % len(ports)]), []).append(command)
        rounds.append({to: (encode(batch), len(batch)) for to, batch in batches.items()})
    with contextlib.ExitStack() as stack:
        links = {to: stack.enter_context(contextlib.closing(Link(to[1], int(clients == UNORDERED))))
                 for to in {to for requests in rounds for to in requests}}
        before, commands, until = counters(server), 0, time.monotonic() + seconds
        while time.monotonic() < until:
            requests = random.choice(rounds)
            burst([links[to] for to in requests], [request for request, _ in requests.values()])
            for to, (_, count) in requests.items():
                links[to].read(count)
                commands += count
        time.sleep(LAST_VOTE_S)
        return {name: (value - before[name]) / commands for name, value in counters(server).items()}


def fill(server: Moim) -> None:
    for database in (0, 1):
        with contextlib.closing(Link(port_of(server.addresses[0]), database)) as link:
            for kind, value in (("short", SHORT), ("session", SESSION)):
                for first in range(0, KEYS, 500):
                    exchange([link], [[["SET", f"{kind}:{at}", value] for at in range(first, first + 500)]])
    meter.await_quiet(server)


def main(arguments: list[str]) -> None:
    parser = saved_run.parser("pipelines", __doc__)
    parser.add_argument("--servers", type=int, nargs="+", default=[3, 5, 9])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.5, help="of each run")
    options = parser.parse_args(arguments)
    results = saved_run.results("pipelines", options)
    costs = {it["servers"]: it["found"] for it in results.records if it["kind"] == "size" and not options.fresh}
    for size in sorted(set(options.servers) - set(costs)):
        print(f"bench: pipelines on {size} servers", file=sys.stderr)
        with Processes(options.directory) as processes:
            server = Moim("moim", "Moim", options.binary, size, {"NODE_MEMORY_BYTES": 1 << 30, "NODE_DISK_USED_PERCENT_MAX": 100})
            server.flags = ["--namespace", "1:pipeline_order=slot"]
            server.start(processes)
            try:
                fill(server)
                runs = [{f"{name}/{clients}": run(server, load, clients, options.seconds)
                         for name, load in LOADS.items() for clients in CLIENTS} for _ in range(options.rounds)]
            except Refused as error:
                raise Trouble(f"a request failed on {size} servers: {error}") from error
        costs[size] = {row: {cost: statistics.median(it[row][cost] for it in runs) for cost in (CPU, *COUNTERS)} for row in runs[0]}
        results.add(kind="size", servers=size, found=costs[size])

    def table(cost: str) -> str:
        rows = [[f"{name}: {clients}", *(report.number(costs[size][f"{name}/{clients}"][cost], 2 if cost == "syncs" else 0)
                                         for size in options.servers)] for name in LOADS for clients in CLIENTS]
        return report.table([f"{cost} for each command", *(f"{size} servers" for size in options.servers)], rows)

    print(*map(table, (CPU, *COUNTERS)), sep="\n")
    if options.document:
        method = document.method('make bench ARGS="--pipelines --document"', results.machine()["facts"])
        document.write_section(saved_run.PAGE, MARKERS, f"{table(CPU)}\n{method}")
