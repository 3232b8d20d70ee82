"""The loads in which very many keys are created, moved or expired. A call is one key."""
import re
import time

import meter

from commands.fixtures import SERIAL, SMALL_KEYS, parts, value
from commands.link import Command, ask
from commands.load import Load
from commands.stores import Store


class Expiry(Load):
    """A key is written, and expires."""

    runs_once = True

    def __init__(self, store: Store, n: int) -> None:
        super().__init__(store, n)
        self.connect(1)

    def turn(self) -> int:
        for part in parts(self.n):
            writes: list[Command] = [["SET", f"brief:{next(SERIAL)}", value(32), "PX", 300] for _ in part]
            self.call(self.links, [[["MULTI"], *writes, ["EXEC"]]], writes=True)
        time.sleep(2)
        return self.n


class Transfer(Load):
    """A key goes through a command of Moim's command line, or through a pipeline if there is none.

    Valkey runs `SAVE` for an export or a backup, and gets a pipeline for an import or a restore.
    """

    runs_once = True

    def __init__(self, store: Store, n: int, kind: str, command: str) -> None:
        super().__init__(store.other(f"{kind}-{n}"), n)
        store, self.create, self.command = self.store, SMALL_KEYS[kind], command
        store.once("keys", lambda: store.pour(map(self.create, range(n))))
        if store.moim and (source := re.search(r"--from (\S+)", command)):
            words = ["backup", "create"] if "backup" in command else ["export"]
            store.once(source[1], lambda: store.tool(*words, "-n", "0", "--to", source[1]))

    def turn(self) -> int:
        database = 0 if "--to" in self.command else next(self.store.empty_databases)
        if self.store.moim and self.command:
            self.store.tool(*self.command.format(u=next(SERIAL), database=database).split())
        elif database:
            self.store.pour(map(self.create, range(self.n)), database)
        else:
            ask(self.store.ports[0], ["SAVE"])
        return self.n


class Memory(Load):
    """The figure is the bytes by which the resident memory of a new server grows for each key."""

    runs_once, is_timed = True, False

    def __init__(self, store: Store, n: int, kind: str) -> None:
        super().__init__(store.other(f"memory-{kind}-{n}"), n)
        self.create = SMALL_KEYS[kind]

    def round(self, budget_s: float) -> tuple[float, int]:
        """The first fifth of the keys is not counted, because buffers and the state of each partition grow with it."""
        pids, uncounted, resident = self.store.server.pids(), self.n // 5, []
        for numbers in range(uncounted), range(uncounted, self.n):
            self.store.pour(map(self.create, numbers))
            self.store.settle(3)
            resident.append(meter.resident_bytes(pids))
        return (resident[1] - resident[0]) / len(pids) / (self.n - uncounted), self.n
