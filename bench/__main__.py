"""Measures Moim beside other stores on this machine.

    make bench                                     the cost and latency of sessions, beside Valkey and Kvrocks: as root
    make bench ARGS="--beside PROGRAM"             the same, and also another program of Moim, such as the last release
    make bench ARGS="--failures"                   one server fails, beside Valkey and Cassandra: 20 minutes, as root
    make bench ARGS="--failures --libraries"       only its 18 Redis clients, through restarts and failures: three minutes
    make bench ARGS="--regions"                    sessions in two data centres: five minutes
    make bench ARGS="--ycsb"                       YCSB beside Cassandra, Kvrocks and Valkey: 15 minutes
    make bench ARGS="--sessions"                   disk writes of sessions, and a check of `moim plan`: five minutes
    make bench ARGS="--costs"                      common commands and small keys, beside Valkey and Kvrocks: five minutes

The default benchmark is --mix. Add --help to a benchmark's flag for its options, as in ARGS="--mix --help".
With --document, a benchmark writes its tables into the manual. An interrupted run resumes, unless the program has changed.

The most reliable figure is the CPU time of all server processes for each request. On a shared machine it varies by
about 10 %, while throughput can vary by a factor of two.
"""
import argparse, hashlib, os, shlex, sys

import costs, machine, saved_run
import failures.command, mix.command, regions.command, sessions.command, ycsb.command
from processes import Trouble, leave_on_signals
from results import Results

CLIENTS = 48


def parse(arguments):
    """Parses the options of --costs."""
    parser = saved_run.parser("costs", costs.__doc__)
    add = parser.add_argument
    add("--engine", default="lsm")
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=costs.SECONDS, help="of each run")
    add("--keys", type=int, default=50_000, help="how many keys servers are filled with")
    add("--connections", type=int, default=CLIENTS, metavar="COUNT")
    add("--without", type=lambda text: text.split(","), default=[], metavar="NAME,…",
        help="servers to leave out: valkey, kvrocks, leases")
    return parser.parse_args(arguments)


def results_of(options):
    """Rounds of the same program, measured in the same way, are one run."""
    clients = "" if options.connections == CLIENTS else f"-{options.connections}c"
    without = "".join(f"-no-{name}" for name in sorted(set(options.without)))
    directory = os.path.abspath(options.directory).encode() if options.directory else b""
    place = f"-at-{hashlib.sha256(directory).hexdigest()[:8]}" if directory else ""
    shape = f"{options.keys}-{options.seconds:g}s-{options.engine}{clients}{without}{place}-costs-{options.rounds}"
    path = options.results or os.path.join(
        os.path.dirname(os.path.dirname(os.path.abspath(options.binary))), "bench",
        f"{machine.fingerprint(options.binary)}-{shape}.jsonl")
    if options.fresh and os.path.exists(path):
        os.remove(path)
    return Results(path)


def command(arguments):
    """How to repeat it: without what `make` adds by itself."""
    own = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    for name in ("--binary", "--engine", "--results", "--directory"):
        own.add_argument(name)
    _, rest = own.parse_known_args(arguments)
    return " ".join(["make bench", *([f'ARGS="{shlex.join(rest)}"'] if rest else [])])


def main():
    leave_on_signals()
    for flag, benchmark in (("--failures", failures.command), ("--regions", regions.command), ("--ycsb", ycsb.command),
                            ("--sessions", sessions.command), ("--mix", mix.command)):
        if flag in sys.argv:
            return benchmark.main(sys.argv[1:])
    if "--costs" in sys.argv:
        options = parse(sys.argv[1:])
        print(costs.measure(options, command(sys.argv[1:]), saved_run.PAGE, results_of(options)))
    elif "--help" in sys.argv or "-h" in sys.argv:
        print(__doc__, end="")
    else:
        mix.command.main(sys.argv[1:])


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("bench: interrupted; run again, it goes on where it was")
    except Trouble as trouble:
        sys.exit(f"bench: {trouble}")
