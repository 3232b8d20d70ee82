"""Measures one load on one store."""
import contextlib
import math
import re
import subprocess
import time
from collections.abc import Iterator

import meter
from processes import Trouble
from servers import Moim, Server, fetch

from mix import client
from mix.loads import Load

COPIES = 3
METRICS = {"turns": "moim_turns_total", "peer_bytes": "moim_peer_sent_bytes_total",
           "log_bytes": "moim_storage_log_bytes_total"}


def counters(server: Server) -> dict[str, float]:
    found: dict[str, float] = {"disk_bytes": meter.transferred_bytes(server.pids())[1]}
    if isinstance(server, Moim):
        text = "".join(fetch(f"http://{http}/metrics") for http in server.https)
        for name, metric in METRICS.items():
            if values := re.findall(rf"(?m)^{metric}\S* (\S+)$", text):
                found[name] = sum(map(float, values))
    return found


@contextlib.contextmanager
def counting_calls(server: Server, totals: dict[str, float]) -> Iterator[None]:
    """Adds the system calls to `totals`. Counting slows them down, so the times of such a run are not used."""
    command = ["perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", ",".join(map(str, server.pids())),
               "--", "sh", "-c", "echo counting; cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as perf:
        assert perf.stdout
        perf.stdout.readline()
        yield
        output = perf.communicate()[1]
    if not (count := re.search(r"(?m)^(\d+),,raw_syscalls", output)):
        raise Trouble(f"perf cannot count system calls; run this as root, or choose other parts with --only:\n{output}")
    totals["calls"] = int(count[1])


def per_request(totals: dict[str, float], requests: list[client.Request]) -> dict[str, float]:
    """The bytes of the log and the disk are for one copy of a write. The others are for a request on all servers."""
    copies = COPIES * sum(writes for _, _, writes in requests)
    return {name: total / (copies if name in ("log_bytes", "disk_bytes") else len(requests))
            for name, total in totals.items()}


def measure(server: Server, load: Load, requests: list[client.Request], counts_calls: bool) -> dict[str, float]:
    """The figures include the work that the writes leave behind."""
    totals: dict[str, float] = {}
    before = counters(server)
    with counting_calls(server, totals) if counts_calls else contextlib.nullcontext():
        cpu_s = meter.cpu_s(server)
        waits_s = client.send(server, requests, load.rate, load.connections)
        time.sleep(meter.LAST_VOTE_S)
        meter.await_quiet(server)
        totals["cpu_us"] = 1e6 * (meter.cpu_s(server) - cpu_s)
    totals |= {name: count - before[name] for name, count in counters(server).items()}
    figures = per_request(totals, requests)
    if math.isfinite(load.rate):
        for name, share in (("p50_ms", 0.5), ("p999_ms", 0.999)):
            figures[name] = 1000 * waits_s[int(share * len(waits_s))]
    return figures
