"""Runs all clients through each fault, and shows the results."""
import argparse
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import document
import report
import saved_run
from processes import Processes, Trouble, until
from results import Results

from failures.libraries import cluster, history, programs
from failures.libraries.cluster import Server

MARKERS = "<!-- libraries: begin -->", "<!-- libraries: end -->"
KEYS = 30
# A request without a reply counts as failed this long after the end of a trial.
REPLY_TIMEOUT_MS = 20_000


class Trial(NamedTuple):
    label: str
    fault: Callable[[Server], None]
    servers: int = 1
    settings: str = "default"


TRIALS = {
    "restart": Trial("rolling restart", Server.restart, servers=3),
    "kill": Trial("killed", Server.kill),
    "pause": Trial("paused", Server.pause),
    "tuned-restart": Trial("tuned: one restart", Server.restart, settings="tuned"),
    "tuned-pause": Trial("tuned: paused", Server.pause, settings="tuned"),
}


def now_ms() -> int:
    return time.time_ns() // 10**6


def run(trial: Trial, commands: dict[str, list[str]], processes: Processes, binary: str) -> dict[str, Any]:
    servers = cluster.start_servers(processes, binary)
    proxy = cluster.start_proxy(processes, servers, trial.settings == "tuned")
    ports = [",".join(str(server.ports[kind]) for server in servers) for kind in ("redis", "cluster")]
    children = [processes.start([*command, trial.settings, str(proxy), *ports], f"{processes.directory}/{name}.log")
                for name, command in commands.items()]

    def requests(from_ms: int, to_ms: int) -> dict[str, dict[int, history.Request]]:
        return history.parse("".join(Path(child.log).read_text() for child in children), from_ms, to_ms)

    def is_warm() -> bool:
        recent = requests(now_ms() - 3_000, now_ms())
        return all(sum(not it.error for it in recent[name].values()) >= 12 for name in programs.CLIENTS)

    until("every client gets replies", is_warm, children)
    # Requests that are under way when the fault begins count too.
    began_ms = now_ms() - 200
    for server in servers[:trial.servers]:
        trial.fault(server)
        time.sleep(cluster.AWAY_S)
    ended_ms = now_ms()

    def is_answered() -> bool:
        return all(it.ended_ms for client in requests(began_ms, ended_ms).values() for it in client.values())

    until("all requests end", lambda: is_answered() or now_ms() > ended_ms + REPLY_TIMEOUT_MS, children)
    sent = requests(began_ms, ended_ms)
    read_ms = now_ms()
    processes.stop(children)
    clients = {}
    with servers[-1].connect() as reader:
        for name in programs.CLIENTS:
            stored = [int(number) for key in range(KEYS) for number in reader.lrange(f"{name}:{key}", 0, -1)]
            clients[name] = history.figures(sent[name], stored, read_ms)
    return {"clients": clients, "stop_s": max(server.stop_s for server in servers)}


def latest(results: Results) -> dict[str, dict[str, Any]]:
    return {name: it for name in TRIALS for it in results.records if it.get("library_trial") == name}


def measure(names: list[str], options: argparse.Namespace, results: Results) -> None:
    missing = [name for name in names if options.fresh or name not in latest(results)]
    if not missing:
        return
    commands = programs.install()
    for name in missing:
        print(f"bench: {len(programs.CLIENTS)} clients, {TRIALS[name].label}", file=sys.stderr)
        with Processes(options.directory) as processes:
            results.add(kind="libraries", library_trial=name, **run(TRIALS[name], commands, processes, options.binary))


def cell(figures: dict[str, Any]) -> str:
    counts = [f"{figures[name]} {name}" for name in ("lost", "failed", "repeated") if figures[name]]
    return ", ".join([*counts, f"{figures['wait_ms'] / 1000:.1f} s"])


def table(results: Results) -> str:
    trials = latest(results)
    rows = [[name.replace("/", ", "), *(cell(trial["clients"][name]) for trial in trials.values())]
            for name in programs.CLIENTS]
    clean = [sum(not (it["lost"] or it["failed"] or it["repeated"]) for it in trial["clients"].values())
             for trial in trials.values()]
    rows.append(["no error and no repeat", *(f"{count} of {len(programs.CLIENTS)}" for count in clean)])
    text = report.table(["client", *(TRIALS[name].label for name in trials)], rows)
    if stop_s := max((trial["stop_s"] for trial in trials.values()), default=0):
        text += f"\nThe slowest server exited {stop_s:.1f} s after SIGTERM.\n"
    return text


def write_document(results: Results) -> None:
    if absent := [name for name in TRIALS if name not in latest(results)]:
        raise Trouble(f"--document also needs the results of --libraries {' '.join(absent)}")
    peers = ", ".join(f"{name} {version}" for name, version in programs.VERSIONS.items())
    command = 'make bench ARGS="--failures --libraries --document"'
    method = document.method(command, {**results.machine()["facts"], "peers": peers})
    document.write_section(saved_run.BENCHMARKS_PAGE, MARKERS, f"{table(results)}\n{method}")
