"""The loads that `--costs` measures, the keys that they use, and their client.

`valkey-benchmark` generates the load, because it can send `WAIT` after each pipeline of writes.
"""
import csv
import dataclasses
import hashlib
import itertools
import os
import random
import subprocess
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

from alternatives import Kvrocks
from processes import Trouble
from servers import Moim, Server

PROGRAMS = {"valkey-benchmark": "conda-forge::valkey-server", "valkey-cli": "conda-forge::valkey-server"}
NODES = 3
RUN_SECONDS_MAX = 1_800
# valkey-benchmark replaces this with a random number of twelve digits.
RANDOM = "__rand_int__"
PIPELINE = 16
SMALL_SET = 100
ITEMS_PER_FILL_COMMAND = 100
SCRIPT = "if redis.call('incr', KEYS[1]) > tonumber(ARGV[1]) then return 0 end return 1"
# Each write has a new number, so that no store can skip it. A value has 32 bytes, and a field's value has 16.
VALUE = "a-value-of-32-bytes-" + RANDOM
FIELDS = [word for field in range(10) for word in (f"field{field}", "new-" + RANDOM)]

Command = list[str]


@dataclasses.dataclass(frozen=True)
class Load:
    """An *operation* consists of `commands`. Each client sends `pipeline` operations, and then waits for their replies."""

    commands: list[Command]
    writes: bool = True
    pipeline: int = 1
    is_alone: bool = False
    # The random numbers are below this. The default is the number of keys.
    numbers: int | None = None

    @property
    def first_read(self) -> Command | None:
        """A command that reads one of the load's keys, if the load reads any."""
        keys = self.commands[0][1:2]
        return ["TYPE", *keys] if keys and not self.writes else None


def variants(name: str, load: Load, alone: bool = True) -> dict[str, Load]:
    loads = {name: load, f"{name}, pipelined": dataclasses.replace(load, pipeline=PIPELINE)}
    return {**loads, f"{name}, one client": dataclasses.replace(load, is_alone=True)} if alone else loads


LOADS = {
    **variants("GET", Load([["GET", f"string:{RANDOM}"]], writes=False)),
    "MGET of 100 keys": Load([["MGET", *[f"string:{RANDOM}"] * 100]], writes=False),
    **variants("HGET", Load([["HGET", f"hash:{RANDOM}", "field5"]], writes=False), alone=False),
    **variants("SET", Load([["SET", f"string:{RANDOM}", VALUE]])),
    **variants("INCR", Load([["INCR", f"counter:{RANDOM}"]])),
    "INCR of one key": Load([["INCR", "counter"]]),
    **variants("HSET", Load([["HSET", f"hash:{RANDOM}", "field5", "new-" + RANDOM]])),
    "HSET of ten fields": Load([["HSET", f"hash:{RANDOM}", *FIELDS]]),
    "ZADD, one small set": Load([["ZADD", "small", f"{RANDOM}.{RANDOM}", f"member:{RANDOM}"]], numbers=SMALL_SET),
    "ZADD, one large set": Load([["ZADD", "large", f"{RANDOM}.{RANDOM}", f"member:{RANDOM}"]]),
    "XADD, one small stream": Load([["XADD", "stream", "MAXLEN", str(SMALL_SET), "*", "field", VALUE]]),
    "LPUSH + RPOP, one list": Load([["LPUSH", "list", VALUE], ["RPOP", "list"]]),
    "a small script": Load([["EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), "1", f"counter:{RANDOM}", "100"]]),
    "INFO, one client": Load([["INFO"]], writes=False, is_alone=True),
}

# For each kind of key, the command that creates the key with a number.
KINDS: dict[str, Callable[[int], Command]] = {
    "a string of 32 bytes": lambda number: ["SET", f"string:{number:012}", VALUE],
    "a hash of ten small fields": lambda number: ["HSET", f"hash:{number:012}", *FIELDS],
    "a counter": lambda number: ["INCR", f"counter:{number:012}"],
}


def run(command: list[str], text: str = "", modules: str = "", timeout_s: float = RUN_SECONDS_MAX) -> str:
    """Runs a client with this input, and returns its output. Each client fails if a request gets an error."""
    ended = subprocess.run(command, input=text, capture_output=True, text=True, timeout=timeout_s, check=False,
                           env={**os.environ, "NODE_PATH": modules})
    if ended.returncode:
        raise Trouble(f"{' '.join(command)[:200]} failed:\n{(ended.stdout + ended.stderr)[-2000:]}")
    return ended.stdout


def address_flags(address: str) -> list[str]:
    host, port = address.rsplit(":", 1)
    return ["-h", host, "-p", port]


def in_transactions(commands: Iterator[Command]) -> Iterator[Command]:
    while some := list(itertools.islice(commands, ITEMS_PER_FILL_COMMAND)):
        yield from (["MULTI"], *some, ["EXEC"])


def fill(server: Server, commands: Iterable[Command]) -> None:
    # Kvrocks syncs each command of a pipeline separately, but a transaction only once.
    sent = in_transactions(iter(commands)) if isinstance(server, Kvrocks) else commands
    encoded = (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in sent)
    run(["valkey-cli", *address_flags(server.addresses[0]), "--pipe", "--pipe-timeout", "0"], "".join(encoded))


def prepare(server: Server, members: int) -> None:
    """Creates the script and the collections that the loads use. The large set gets this many members."""
    for address in server.addresses:
        run(["valkey-cli", "-e", *address_flags(address), "SCRIPT", "LOAD", SCRIPT])
    commands = [["LPUSH", "list", *[VALUE] * SMALL_SET]]
    for key, size in (("small", SMALL_SET), ("large", members)):
        for first in range(0, size, ITEMS_PER_FILL_COMMAND):
            numbers = range(first, min(size, first + ITEMS_PER_FILL_COMMAND))
            commands.append(["ZADD", key, *(word for n in numbers for word in (str(n), f"member:{n:012}"))])
    fill(server, commands)


def read_everywhere(server: Server, command: Command, keys: int) -> None:
    """Reads every key on every node. With leases, a node answers alone only after its first read of a key."""
    flags = ["-c", "4", "-P", "25", "-n", str(keys), "-r", str(keys), "--sequential", "--csv", "--", *command]
    with ThreadPoolExecutor(NODES) as pool:
        list(pool.map(run, [["valkey-benchmark", *address_flags(address), *flags] for address in server.addresses]))


def send(server: Server, load: Load, operations: float, keys: int, connections: int, timeout_s: float) -> tuple[int, float]:
    """Runs about this many operations, and returns their exact number and their seconds. An error reply ends the benchmark.

    Each node of Moim gets a third of the connections. A lone client visits the nodes in turn.
    """
    wait = [["WAIT", "1", "0"]] if load.writes and not isinstance(server, Moim) else []
    commands = load.commands * load.pipeline + wait
    clients = 1 if load.is_alone else max(1, connections // NODES)
    pipelines = max(clients, round(operations / NODES / load.pipeline))
    flags = ["-c", str(clients), "-n", str(pipelines * len(commands)), "-r", str(load.numbers or keys), "--csv"]
    words = [word for command in commands for word in (";", *command)][1:]
    programs = [["valkey-benchmark", *address_flags(address), *flags, "--seed", str(random.getrandbits(30)), "--", *words]
                for address in itertools.islice(itertools.cycle(server.addresses), NODES)]
    with ThreadPoolExecutor(1 if load.is_alone else NODES) as pool:
        outputs = pool.map(lambda program: run(program, timeout_s=timeout_s), programs)
        rates = [float(list(csv.reader(output.splitlines()))[-1][1]) for output in outputs]
    # The reported rate counts every command, and its clock has whole milliseconds.
    seconds = [max(0.001, pipelines * len(commands) / rate) for rate in rates]
    return NODES * pipelines * load.pipeline, sum(seconds) if load.is_alone else max(seconds)
