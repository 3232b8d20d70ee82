"""Measures Moim beside other servers in one interleaved run.

The first stage compares three nodes of Moim with Valkey and Kvrocks, each as a primary with two synced replicas. Later
stages compare it with Redis in several configurations, with a Redis Cluster and with etcd. The servers of a stage run at
the same time on loopback, in temporary directories, and each round of load visits them in turn.

The most reliable figure is the CPU time of all server processes for each request. On a shared machine it varies by
about 10 %, while throughput can vary by a factor of two.

    make bench                                     about ten minutes on two cores
    make bench ARGS="--stages alternatives"        only Valkey and Kvrocks: about three minutes
    make bench ARGS="--full"                       longer rounds, all sweeps: hours
    make bench ARGS="--sweep connections,sizes"    these sweeps as well
    make bench ARGS="--document"                   write the figures into docs/performance.md
    make bench ARGS="--beside PROGRAM"             instead: beside another program of Moim, such as the last release
    make bench ARGS="--failures"                   instead: one server fails, beside Valkey and Cassandra: 20 minutes, as root
    make bench ARGS="--failures --libraries"       only its 18 Redis clients, through restarts and failures: three minutes
    make bench ARGS="--regions"                    instead: sessions in two data centres: five minutes
    make bench ARGS="--ycsb"                       instead: YCSB beside Cassandra, Kvrocks and Valkey: 15 minutes
    make bench ARGS="--mix"                        instead: the cost and latency of sessions, beside Valkey and Kvrocks: as root
    make bench ARGS="--sessions"                   instead: disk writes of sessions, and a check of `moim plan`: five minutes
    make bench ARGS="--misses"                     instead: GETs of more data than the object cache holds
    make bench ARGS="--costs"                      instead: common commands and small keys, beside Valkey and Kvrocks: five minutes
    make bench ARGS="--data-types"                 instead: hashes, large collections and BullMQ: about six minutes
    make bench ARGS="--consistent"                 instead: consistent namespaces beside etcd: about three minutes

Each round is saved in a file. An interrupted run continues from that file, unless the program has changed.
"""
import argparse, hashlib, os, shlex, sys

import alternatives, consistent, costs, data_types, document, engine, machine, report
import failures.command, mix.command, regions.command, sessions.command, ycsb.command
from packages import provide
from plan import CLIENTS, SIZE, SWEEPS, Planner
from processes import Trouble, leave_on_signals
from results import Results
from runner import Runner

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
QUICK = {"rounds": 3, "seconds": 2.0, "keys": 50_000}
FULL = {"rounds": 5, "seconds": 10.0, "keys": 100_000}


def listed(allowed=None):
    def parse(text):
        names = [name for name in text.split(",") if name]
        for name in names:
            if allowed and name not in allowed:
                raise argparse.ArgumentTypeError(f"'{name}': one of {', '.join(allowed)} is expected")
        return names
    return parse


def program(path: str) -> str:
    if not os.path.isfile(path) or not os.access(path, os.X_OK):
        raise argparse.ArgumentTypeError(f"'{path}' is no program that may be run")
    return os.path.abspath(path)


def parse(arguments):
    parser = argparse.ArgumentParser(prog="bench", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--binary", default=os.path.join(ROOT, "target/tune/moim"))
    add("--engine", default="lsm")
    add("--full", action="store_true", help="five rounds of ten seconds, and every sweep")
    add("--rounds", type=int)
    add("--seconds", type=float, help="of each run")
    add("--keys", type=int, help="how many keys servers are filled with")
    add("--connections", type=int, default=CLIENTS, metavar="COUNT",
        help="at once, and in the sweep over nodes a third of it for each node")
    add("--sweep", type=listed(SWEEPS), default=[], metavar="NAME,…", help="also: " + ", ".join(SWEEPS))
    add("--only-sweeps", action="store_true", help="without the comparison")
    add("--stages", type=listed(), default=[], metavar="NAME,…", help="run only these stages, such as alternatives or figures")
    add("--costs", action="store_true", help="compare the CPU time of common commands with Valkey and Kvrocks")
    add("--data-types", action="store_true", help="compare hashes, large collections and BullMQ with Valkey and Kvrocks")
    add("--consistent", action="store_true", help="compare consistent namespaces with etcd")
    add("--elements", type=int, default=1_000_000, metavar="COUNT", help="of the large collections of --data-types")
    add("--beside", type=program, metavar="PROGRAM", help="compare with this program of Moim, not with other servers")
    add("--misses", action="store_true", help="compare GETs that miss the object cache with those that hit it")
    add("--key-counts", type=listed(), default=["100000", "1000000", "10000000"], metavar="COUNT,…",
        help="of the sweep over keys")
    add("--value-size", type=int, default=SIZE, metavar="BYTES", help="of values in the sweep over keys")
    add("--memory", type=int, default=0, metavar="BYTES",
        help="of each of our nodes in the sweep over keys and with --beside, when it is less than the data")
    add("--without", type=listed(), default=[], metavar="NAME,…",
        help="servers to leave out: valkey, kvrocks, leases, redis, everysec, always, redis-cluster, etcd, moim-one, moim-interval, masters")
    add("--directory", help="where servers keep their data meanwhile, instead of the system's temporary directory")
    add("--results", metavar="FILE", help="where rounds are kept")
    add("--fresh", action="store_true", help="forget rounds that were kept")
    add("--document", action="store_true", help="write docs/performance.md and its plots")
    options = parser.parse_args(arguments)
    if (options.beside or options.misses) and (options.document or options.sweep):
        parser.error("--beside and --misses are runs of their own: leave out --document and --sweep")
    if options.data_types and (options.beside or options.misses or options.costs or options.sweep or options.without):
        parser.error("--data-types is a run of its own: leave out --beside, --misses, --costs, --sweep and --without")
    if options.consistent and (options.beside or options.misses or options.costs or options.data_types or options.sweep
                               or options.without):
        parser.error("--consistent is a run of its own: leave out --beside, --misses, --costs, --data-types, --sweep and --without")
    if options.costs and (options.beside or options.misses or options.sweep):
        parser.error("--costs is a run of its own: leave out --beside, --misses and --sweep")
    if options.costs and options.seconds is None and not options.full:
        options.seconds = costs.SECONDS
    if options.elements < 1:
        parser.error("--elements must be at least 1")
    for name, value in (FULL if options.full else QUICK).items():
        if getattr(options, name) is None:
            setattr(options, name, value)
    if options.full:
        options.sweep = SWEEPS
    options.key_counts = [int(count) for count in options.key_counts]
    return options


def results_of(options):
    """Rounds of the same program, measured in the same way, are one run."""
    size = "" if options.value_size == SIZE else f"-{options.value_size}b"
    clients = "" if options.connections == CLIENTS else f"-{options.connections}c"
    memory = f"-{options.memory}m" if options.memory else ""
    without = "".join(f"-no-{name}" for name in sorted(set(options.without)))
    directory = os.path.abspath(options.directory).encode() if options.directory else b""
    place = f"-at-{hashlib.sha256(directory).hexdigest()[:8]}" if directory else ""
    other = f"-beside-{machine.fingerprint(options.beside)}" if options.beside else ""
    other += "-misses" if options.misses else ""
    other += f"-costs-{options.rounds}" if options.costs else ""
    shape = f"{options.keys}-{options.seconds:g}s-{options.engine}{size}{clients}{memory}{without}{place}{other}"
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
    options = parse(sys.argv[1:])
    if options.costs:
        print(costs.measure(options, command(sys.argv[1:]), os.path.join(ROOT, "docs/performance.md"), results_of(options)))
        return
    if options.data_types or options.consistent:
        run = data_types if options.data_types else consistent
        print(run.measure(options, command(sys.argv[1:]), os.path.join(ROOT, "docs/performance.md")))
        return
    stages = engine.stages(options) or Planner(options).stages()
    names = [stage.name for stage in stages]
    if unknown := [name for name in options.stages if name not in names]:
        raise Trouble(f"there is no stage {unknown[0]}; this run has {', '.join(names)}")
    stages = [stage for stage in stages if stage.name in (options.stages or names)]
    programs = {}
    for stage in stages:
        for server in stage.servers():
            programs.update(server.programs)
    provide(programs)
    results = results_of(options)
    print(f"bench: rounds are kept in {results.path}", file=sys.stderr)
    if not results.machine():
        results.add(kind="machine", facts=machine.facts(options, programs))
    Runner(options, results).run(stages)
    print(report.machine(results))
    if alternatives.STAGE in results.stages():
        print(alternatives.table(results))
    ratios = engine.ratios(options, results)
    if options.stages:
        ratios = [ratio for ratio in ratios if ratio.value is not None]
    print(f"{report.stages(results)}\n{engine.table(ratios)}" if ratios else report.whole(results))
    if missed := [ratio.name for ratio in ratios if not ratio.is_met()]:
        raise Trouble(f"beyond their bounds: {'; '.join(missed)}")
    if options.document:
        print("written:", *document.write(results, command(sys.argv[1:]), os.path.join(ROOT, "docs")))


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("bench: interrupted; run again, it goes on where it was")
    except Trouble as trouble:
        sys.exit(f"bench: {trouble}")
