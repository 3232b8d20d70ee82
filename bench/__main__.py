"""Measures Moim beside other stores on this machine.

    make bench                                     the cost and latency of sessions, beside Valkey and Kvrocks: as root
    make bench ARGS="--beside PROGRAM"             the same, and also another program of Moim, such as the last release
    make bench ARGS="--failures"                   one server fails, beside Valkey and Cassandra: 20 minutes, as root
    make bench ARGS="--failures --libraries"       only its 18 Redis clients, through restarts and failures: three minutes
    make bench ARGS="--regions"                    sessions in two data centres: five minutes
    make bench ARGS="--ycsb"                       YCSB beside Cassandra, Kvrocks and Valkey: 15 minutes
    make bench ARGS="--sessions"                   disk writes of sessions, and a check of `moim plan`: five minutes
    make bench ARGS="--commands"                   every family of commands, beside Valkey and Kvrocks: about half an hour
    make bench ARGS="--pipelines"                  pipelines on three, five and nine servers: five minutes

The default benchmark is --mix. Add --help to a benchmark's flag for its options, as in ARGS="--mix --help".
With --document, a benchmark writes its tables into the manual. An interrupted run resumes, unless the program has changed.

The most reliable figure is the CPU time of all server processes for each request. On a shared machine it varies by
about 10 %, while throughput can vary by a factor of two.
"""
import sys

import pipelines
import commands.command, failures.command, mix.command, regions.command, sessions.command, ycsb.command
from processes import Trouble, leave_on_signals


def main():
    leave_on_signals()
    for flag, benchmark in (("--failures", failures.command), ("--regions", regions.command), ("--ycsb", ycsb.command),
                            ("--sessions", sessions.command), ("--commands", commands.command), ("--pipelines", pipelines),
                            ("--mix", mix.command)):
        if flag in sys.argv:
            return benchmark.main(sys.argv[1:])
    if "--help" in sys.argv or "-h" in sys.argv:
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
