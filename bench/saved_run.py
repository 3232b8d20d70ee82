"""The flags and the result file that the benchmarks have in common."""
import argparse
import os
import sys
from types import SimpleNamespace

import machine
from installers import DIRECTORY, ROOT
from processes import Trouble
from results import Results

PAGE = os.path.join(ROOT, "docs/performance.md")
BENCHMARKS_PAGE = os.path.join(ROOT, "docs/internals/benchmarks.md")


def parser(name: str, description: str | None) -> argparse.ArgumentParser:
    flags = argparse.ArgumentParser(prog="bench", description=description,
                                    formatter_class=argparse.RawDescriptionHelpFormatter)
    add = flags.add_argument
    add(f"--{name}", action="store_true", help="run this benchmark")
    add("--binary", type=os.path.abspath, default=os.path.join(ROOT, "target/tune/moim"))
    add("--directory", type=os.path.abspath, help="where the servers keep their data during the run")
    add("--results", metavar="FILE", help="where the results are saved")
    add("--fresh", action="store_true", help="measure again, even if results are saved")
    add("--document", action="store_true", help="write the results into the manual")
    return flags


def results(name: str, options: argparse.Namespace) -> Results:
    """Opens the saved results of this binary."""
    if not os.path.isfile(options.binary):
        raise Trouble(f"{options.binary} does not exist. Use `make bench`, or name a program with --binary.")
    binary = machine.fingerprint(options.binary)
    saved = Results(options.results or os.path.join(DIRECTORY, f"{binary}-{name}.jsonl"))
    if not saved.machine():
        facts = machine.facts(SimpleNamespace(binary=options.binary, directory=options.directory, rounds=1, seconds=0), {})
        del facts["peers"], facts["rounds"]
        saved.add(kind="machine", facts=facts, binary=binary)
    if saved.machine().get("binary") != binary:
        raise Trouble(f"{saved.path} has the results of another binary. Name a new file with --results.")
    print(f"bench: results are saved in {saved.path}", file=sys.stderr)
    return saved
