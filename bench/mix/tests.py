"""Tests of the accounting in the benchmark of the session mix."""
import collections
import tempfile
import unittest

from results import Results

from mix import figures, loads, tables


class MixAccounting(unittest.TestCase):
    parts = loads.parts(keys=10, members=10, seconds=0.06)

    def test_the_mix_has_ten_reads_for_each_save_and_refresh(self) -> None:
        requests = self.parts["cpu"].loads["hashes, moderate"].requests()
        counts = collections.Counter((encoded.split()[2], writes) for encoded, _, writes in requests)
        self.assertEqual(counts, {(b"HGETALL", False): 100, (b"HSET", True): 10, (b"EXPIRE", True): 10})

    def test_log_bytes_are_for_one_copy_of_a_write(self) -> None:
        found = figures.per_request({"log_bytes": 60, "peer_bytes": 60}, [(b"", 1, True), (b"", 1, False)])
        self.assertEqual(found, {"log_bytes": 20, "peer_bytes": 30})

    def test_each_aim_names_a_measured_figure(self) -> None:
        for aim in tables.AIMS:
            self.assertIn(aim.load, self.parts[aim.part].loads)
            self.assertIn(aim.figure, tables.TABLES[aim.part][1])

    def test_a_flush_in_one_round_counts_and_a_slow_round_does_not(self) -> None:
        with tempfile.NamedTemporaryFile() as file:
            results = Results(file.name)
            for cost in (1.5, 1.5, 9):
                subjects = {store: {"cpu_us": it, "disk_bytes": it}
                            for store, it in (("Moim", cost), ("Valkey", 1), ("Kvrocks", 2))}
                results.add(kind="round", stage="cpu", test="strings, saturated", subjects=subjects)
        table = tables.aims(results, ["Moim"])
        self.assertRegex(table, r"CPU µs ÷ Valkey's +\| 1.50 \| 1.8 \| +met")
        self.assertRegex(table, r"disk bytes ÷ Kvrocks's +\| 2.00 \| 0.6 \| missed")

    def test_a_table_can_leave_out_the_other_program(self) -> None:
        with tempfile.NamedTemporaryFile() as file:
            results = Results(file.name)
            subjects = {store: {"cpu_us": 1} for store in (tables.MOIM, tables.OTHER)}
            results.add(kind="round", stage="sorted-set", test="ZADD", subjects=subjects)
        self.assertIn(tables.OTHER, tables.details(results, "sorted-set"))
        table = tables.details(results, "sorted-set", without=tables.OTHER)
        self.assertIn("ZADD: Moim", table)
        self.assertNotIn(tables.OTHER, table)
