"""One client's load. Each client is a process, so that its CPU time holds no other client's interpreter lock."""
import signal
import time
from collections import defaultdict
from contextlib import closing
from multiprocessing.connection import Connection

from processes import PR_SET_PDEATHSIG

from failures.accounting import Request, amount, counter, key, server_at, times_applied, value
from failures.network import LIBC, Host
from failures.store import Client, Store

CLIENTS = 12
INTERVAL_S = 0.125
RATE = CLIENTS / INTERVAL_S
KINDS = ("write", "read", "increment")


class Load:
    """Writes, reads and increments in turn, one request at a time. It skips the turns that pass while it waits."""

    def __init__(self, client: Client, offset_s: float) -> None:
        self.client = client
        self.offset_s = offset_s
        self.history: list[Request] = []
        self.last_written: int | None = None
        # The numbers of the acknowledged increments, by counter.
        self.increments: defaultdict[str, list[int]] = defaultdict(list)

    def step(self) -> None:
        time.sleep((self.offset_s - time.monotonic()) % INTERVAL_S)
        number, kind = divmod(len(self.history), len(KINDS))
        request = Request(KINDS[kind], number, time.monotonic())
        self.client.sent_to = request.sent_to
        try:
            self.send(request)
        except self.client.errors as error:
            # redis-py puts the command in front of the error of a pipeline.
            request.error = f"{type(error).__name__}: {str(error).rpartition('caused error: ')[2][:40]}"
        request.ended_s = time.monotonic()
        self.history.append(request)

    def send(self, request: Request) -> None:
        if request.kind == "write":
            self.client.write(key(request.number), value(request.number))
            self.last_written = request.number
        elif request.kind == "increment":
            total = self.client.increment(counter(request.number), amount(request.number))
            numbers = self.increments[counter(request.number)]
            numbers.append(request.number)
            request.is_wrong = total is not None and not all(times_applied(number, total) for number in numbers)
        else:
            found = self.client.read(key(self.last_written or 0))
            request.is_wrong = self.last_written is not None and found != value(self.last_written)


def read_back(client: Client, history: list[Request]) -> None:
    """Sets `applied` in each write and increment."""
    writes = [it for it in history if it.kind == "write"]
    increments = [it for it in history if it.kind == "increment"]
    values, totals = client.stored([key(it.number) for it in writes], [counter(it.number) for it in increments])
    for request, found in zip(writes, values, strict=True):
        request.applied = int(found == value(request.number))
    for request, total in zip(increments, totals, strict=True):
        request.applied = times_applied(request.number, total)


def run(store: Store, number: int, tag: str, host: Host, parent: Connection) -> None:
    """The main function of the process. `trial.run` is the other side of the pipe."""
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with host.entered():
        with closing(store.client(number, tag)) as client:
            load = Load(client, number / RATE)
            while not (server := server_at(load.history, time.monotonic())):
                load.step()
            parent.send(server)
            while not parent.poll():
                load.step()
            end_s = parent.recv()
            while time.monotonic() < end_s:
                load.step()
        parent.send("stopped")
        parent.recv()
        with closing(store.client(number, tag)) as client:
            read_back(client, load.history)
        parent.send(load.history)
