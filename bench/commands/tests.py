"""Tests of the rows and the tables of the benchmark of commands."""
import argparse
import contextlib
import io
import os
import re
import tempfile
import unittest
from typing import Any
from unittest import mock

import saved_run
from processes import Trouble
from results import Results

from commands import command, tables
from commands.calls import repeated
from commands.fixtures import FIXTURES, SCRIPTS
from commands.link import Refused, Unsupported
from commands.rows import ROWS, Row, calls

FIELDS = {"n", "last", "i", "j", "k", "p", "u", "c", "v", "value", "id", "cursor", "bit", "coin", "place", "dump"}


def record(name: str, **figures: float) -> tables.Record:
    return {"name": name, "group": "reads", "is_timed": True, "figures": figures, "errors": {}, "bytes": []}


class CommandRows(unittest.TestCase):
    def test_each_row_has_its_own_name_and_only_known_fields(self) -> None:
        names = [f"{row.name}/{n}" for row in ROWS for n in row.sizes()]
        self.assertEqual(len(names), len(set(names)))
        for row in calls():
            used = set(re.findall(r"{(\w+)#?}", str(row.arguments[1])))
            self.assertLessEqual(used, FIELDS | set(FIXTURES) | set(SCRIPTS), row.name)

    def test_brackets_repeat_their_words(self) -> None:
        self.assertEqual(repeated("MSET [n: a{k} 1] [1: b 2]", 2), "MSET a0 1 a1 1 b 2")

    def test_a_kind_has_the_median_of_its_ratios(self) -> None:
        records = [record("a", moim=10, valkey=5), record("b", moim=40, valkey=10), record("c", moim=90)]
        cells = [cell.strip() for cell in tables.by_kind(records).splitlines()[2].split("|")[1:-1]]
        self.assertEqual(cells, ["reads", "3", "40", "3.00"])

    def test_a_store_that_fails_has_an_error_and_the_others_have_figures(self) -> None:
        def load(store: Any, _: int) -> Any:
            if store == "kvrocks":
                raise Unsupported
            rounds = [(99.0, 1), (5.0, 1), Refused("-ERR no") if store == "valkey" else (7.0, 1)]
            return mock.Mock(runs_once=False, before=print, round=mock.Mock(side_effect=rounds), **{"store.traffic": list})

        stores: Any = {key: key for key in ("moim", "valkey", "kvrocks")}
        options = argparse.Namespace(rounds=2, seconds=1, perf=None)
        found = command.measure(Row("reads", "a", 1, "1", load), 1, stores, options)
        self.assertEqual((found["figures"], found["errors"]), ({"moim": 6.0}, {"valkey": "-ERR no"}))

    def test_a_run_resumes_at_the_failed_row_and_documents_only_a_whole_table(self) -> None:
        measure = mock.Mock(side_effect=[record("ping/1", moim=777), record("time/1"), record("time/1", moim=777)])
        with tempfile.TemporaryDirectory() as directory, contextlib.redirect_stdout(io.StringIO()):
            page, results = os.path.join(directory, "page"), Results(os.path.join(directory, "results"))
            results.add(kind="machine", facts={})
            with open(page, "w") as out:
                out.write("".join(command.MARKERS))
            arguments = ["--rows", "^(ping|time)/", "--without", "valkey,kvrocks", "--document"]
            with (mock.patch.multiple(command, measure=measure, start_stores=lambda *_: {}),
                  mock.patch.multiple(saved_run, PAGE=page, results=lambda *_: results)):
                self.assertRaisesRegex(Trouble, "1 rows have no result", command.main, arguments)
                command.main(arguments)
            with open(page) as written:
                self.assertIn("| reads        |    2 |    777 |", written.read())
