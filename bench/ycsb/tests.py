"""Tests of the accounting. They need no server and no Java."""
import contextlib
import io
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import saved_run
from processes import Trouble
from results import Results

from ycsb import command, jvm, tables

SHAPE = {"seconds": 2.0}


def record(store: str, cpu_s: float, **changed: object) -> dict[str, Any]:
    return {"run": "A", "store": store, "shape": SHAPE, "cpu_s": cpu_s, "compiler_s": 0.1, "succeeded": 1000, "failed": 0,
            "seconds": 2, "p99_ms": 3, **changed}


class Accounting(unittest.TestCase):
    def test_a_ratio_follows_from_its_rows_and_failures_are_not_throughput(self) -> None:
        runs = tables.latest([record("moim", 0.1004), record("valkey", 0.0196, failed=500, seconds=12)], SHAPE)
        self.assertEqual(tables.cells(runs, "A", "valkey"), ["20", "5.00", "500", "3.0", "500"])

    def test_a_store_can_be_reported_without_moim(self) -> None:
        runs = tables.latest([record("cassandra", 0.5)], SHAPE)
        self.assertEqual(tables.cells(runs, "A", "cassandra")[:2], ["500", "–"])
        self.assertIn("20 % of Cassandra's CPU time. So the JVM was not fully warm", tables.workloads(runs))

    def test_the_latest_result_with_the_same_settings_counts(self) -> None:
        records = [record("moim", 1), record("moim", 2), record("moim", 3, shape={"seconds": 1})]
        self.assertEqual(tables.latest(records, SHAPE), {("A", "moim"): records[1]})

    def test_only_compiler_threads_are_subtracted(self) -> None:
        stat = "7 ({}) S 1 7 7 0 -1 64 9 0 0 0 300 20 5 5 20 0"
        ticks = [jvm.compiler_ticks(stat.format(name)) for name in ("C2 CompilerThre", "GC Thread#0", "a) (b")]
        self.assertEqual(ticks, [320, None, None])

    def test_only_cassandra_keeps_its_cluster_for_the_large_run(self) -> None:
        names = ["A", "F", "large"]
        self.assertEqual(command.clusters("cassandra", names), [[["A", "F"], ["large"]]])
        self.assertEqual(command.clusters("moim", names), [[["A", "F"]], [["large"]]])
        self.assertEqual(command.clusters("valkey", names), [[["A", "F"]]])
        self.assertEqual(command.clusters("cassandra", []), [])

    def test_a_failed_store_is_named_and_the_others_are_documented(self) -> None:
        page = Path(self.enterContext(tempfile.TemporaryDirectory()), "page")
        page.write_text(Path(saved_run.PAGE).read_text())

        def measure(key: str, *_: object) -> None:
            if key == "moim":
                raise Trouble("no reply")
            Results(f"{page}.jsonl").add(kind="run", **record(key, 1, shape=command.DEFAULTS, peers=[key]))

        with (mock.patch("ycsb.command.measure_cluster", measure), mock.patch("saved_run.PAGE", str(page)),
              mock.patch("sys.stdout"), mock.patch("sys.stderr"), self.assertRaisesRegex(Trouble, "Moim: no reply")):
            command.main(["--binary", sys.executable, "--results", f"{page}.jsonl", "--document"])
        self.assertIn("| A: Valkey", page.read_text())
        self.assertIn("Not measured: Moim (large), Cassandra (large), Kvrocks (large).", page.read_text())

    def test_runs_of_single_stores_add_up_and_are_not_repeated(self) -> None:
        directory = self.enterContext(tempfile.TemporaryDirectory())
        for name in ("command.provide", "command.progress", "client.install", "client.connect", "stores.load",
                     "usage.await_quiet"):
            self.enterContext(mock.patch(f"ycsb.{name}"))
        self.enterContext(mock.patch("ycsb.stores.create", lambda key, *_, **__: mock.MagicMock(key=key, directory=directory)))
        figures = ("cpu_s", "compiler_s", "succeeded", "failed", "seconds", "p99_ms", "read_bytes", "resident_bytes")
        self.enterContext(mock.patch("ycsb.usage.measure", return_value=dict.fromkeys(figures, 1)))
        self.enterContext(contextlib.redirect_stderr(io.StringIO()))
        for flags, started, rows in ((["--stores", "moim"], ["moim", "moim"], 1),
                                     ([], ["cassandra", "kvrocks", "kvrocks", "valkey"], 4),
                                     (["--jvm-warm-up", "20"], ["cassandra"], 4)):
            with (mock.patch("ycsb.command.measure_cluster", wraps=command.measure_cluster) as clusters,
                  contextlib.redirect_stdout(io.StringIO()) as output):
                command.main(["--binary", sys.executable, "--results", f"{directory}/results", *flags])
            self.assertEqual([call.args[0] for call in clusters.call_args_list], started)
            self.assertEqual(output.getvalue().count("| F: "), rows)
