"""The speed of commands that run in a slot's queue, as a multiple of simpler commands on the same server.

`redis-benchmark` generates the load, because `moim bench` sends only GET and SET. Redis is measured in the same rounds.
"""
import csv
import hashlib
import statistics
import subprocess
from argparse import Namespace

import report
from packages import provide
from processes import Processes, Trouble
from servers import Moim, Redis, Server

SCRIPT = "return redis.call('incr', KEYS[1])"
ONE_KEY = ["-c", "50", "-n", "50000"]
PIPELINE = ["-c", "1", "-P", "1000", "-n", "100000", "-r", "100000"]
LOADS = {
    "SET of one key, 50 clients": [*ONE_KEY, "SET", "value", "1"],
    "INCR of one key, 50 clients": [*ONE_KEY, "INCR", "counter"],
    "SET in pipelines of 1,000": [*PIPELINE, "SET", "set:__rand_int__", "1"],
    "INCR in pipelines of 1,000": [*PIPELINE, "INCR", "incr:__rand_int__"],
    "EVALSHA in pipelines of 1,000": [*PIPELINE, "EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), "1",
                                      "script:__rand_int__"],
}
# Each load whose rate is compared, and the load that it is compared with.
RATIOS = {
    "INCR / SET of one key": ("INCR of one key, 50 clients", "SET of one key, 50 clients"),
    "EVALSHA / INCR in pipelines": ("EVALSHA in pipelines of 1,000", "INCR in pipelines of 1,000"),
}


def run(program: str, server: Server, arguments: list[str]) -> str:
    """Runs one of Redis's tools against the server's first address, and returns its output."""
    host, port = server.addresses[0].rsplit(":", 1)
    command = [program, "-h", host, "-p", port, *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    if ended.returncode:
        raise Trouble(f"{program} {' '.join(arguments)} failed on {server.label}:\n{ended.stderr[-2000:]}")
    return ended.stdout


def rate(server: Server, load: list[str]) -> float:
    """Returns the requests per second of one run. `redis-benchmark` fails if a request gets an error."""
    *_, row = csv.reader(run("redis-benchmark", server, ["--csv", *load]).splitlines())
    return float(row[1])


def measure(options: Namespace) -> str:
    """Returns a table of the median rates and of their ratios."""
    provide({"redis-server": "redis-server", "redis-benchmark": "redis-tools"})
    servers: list[Moim | Redis] = [Moim("moim", "Moim, 3 nodes, sync", options.binary),
                                   Redis("always", "Redis, AOF always", "always")]
    rates: dict[tuple[str, str], list[float]] = {(server.key, name): [] for server in servers for name in LOADS}
    with Processes(options.directory) as processes:
        for server in servers:
            server.start(processes)
            run("redis-cli", server, ["SCRIPT", "LOAD", SCRIPT])
        for _ in range(options.rounds):
            for name, load in LOADS.items():
                for server in servers:
                    rates[server.key, name].append(rate(server, load))

    def ratio(server: Server, upper: str, lower: str) -> float:
        return statistics.median(a / b for a, b in zip(rates[server.key, upper], rates[server.key, lower]))

    rows = [[name, *(report.number(statistics.median(rates[server.key, name]), 0) for server in servers)] for name in LOADS]
    rows += [[name, *(f"{ratio(server, *pair):.2f}" for server in servers)] for name, pair in RATIOS.items()]
    return report.table(["requests/s", *(server.label for server in servers)], rows)
