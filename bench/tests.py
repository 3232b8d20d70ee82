"""python3 -B -m unittest discover -s bench -p tests.py"""
import os, signal, subprocess, sys, tempfile, unittest
from unittest import mock

import document, saved_run, servers
from commands.tests import CommandRows
from failures.tests import FailureAccounting
from regions.tests import RegionAccounting
from processes import Processes
from results import Results

HERE = os.path.dirname(os.path.abspath(__file__))


def measured(directory, costs):
    """Results of one round of GET P1 that cost so much, by subject."""
    results = Results(os.path.join(directory, "results.jsonl"))
    results.add(kind="machine", facts={"date": "today"})
    subjects = {key: {"cpu_us": cost} for key, cost in costs.items()}
    results.add(kind="round", stage="figures", test="GET P1", round=0, at=None, subjects=subjects)
    return results


class Tests(unittest.TestCase):
    def setUp(self):
        holder = tempfile.TemporaryDirectory()
        self.addCleanup(holder.cleanup)
        self.directory = holder.name

    def test_a_torn_line_is_measured_again(self):
        results = measured(self.directory, {"redis": 10.0})
        with open(results.path, "a") as out:
            out.write('{"kind": "round", "sta')
        again = Results(results.path)
        self.assertEqual(again.rounds("figures", "GET P1"), 1)
        again.add(kind="round", stage="figures", test="GET P1", round=1, at=None, subjects={})
        self.assertEqual(Results(results.path).rounds("figures", "GET P1"), 2)

    def test_the_method_of_a_table_names_no_commit(self):
        text = document.method("make bench", {"date": "today", "commit": "0123abcd", "memory": "1 GiB"})
        self.assertEqual(text, "Measured with `make bench`.\nDate: today. Memory: 1 GiB.\n")

    def test_the_document_keeps_what_people_wrote(self):
        path, markers = os.path.join(self.directory, "performance.md"), ("<!-- begin -->", "<!-- end -->")
        with open(path, "w") as page:
            page.write(f"# Ours\n\n{markers[0]}\nold\n{markers[1]}\n\nafter\n")
        for _ in range(2):
            document.write_section(path, markers, "new")
        with open(path) as page:
            self.assertEqual(page.read(), f"# Ours\n\n{markers[0]}\n\nnew\n{markers[1]}\n\nafter\n")

    def test_each_page_has_the_markers_of_its_tables(self) -> None:
        pages = {saved_run.PAGE: ["failures", "regions", "ycsb", "ycsb-large", "commands"],
                 saved_run.BENCHMARKS_PAGE: ["libraries", "sessions", "planner", "mix", "availability"]}
        for path, names in pages.items():
            with open(path) as page:
                text = page.read()
            for name in names:
                self.assertIn("777", document.replaced(text, (f"<!-- {name}: begin -->", f"<!-- {name}: end -->"), "777"))

    def test_processes_and_directories_are_gone_at_the_end(self):
        with self.assertRaises(KeyboardInterrupt):
            with Processes(self.directory) as processes:
                child = processes.start(["sleep", "60"], os.path.join(processes.directory, "log"))
                raise KeyboardInterrupt
        self.assertIsNotNone(child.poll())
        self.assertFalse(os.path.exists(processes.directory))

    def test_a_terminal_that_closes_leaves_nothing(self):
        program = ("import sys, time, processes\nprocesses.leave_on_signals()\n"
                   "with processes.Processes(sys.argv[1]) as started:\n"
                   "    started.start(['sleep', '60'], started.directory + '/log')\n    print(flush=True)\n    time.sleep(60)\n")
        for number in (signal.SIGHUP, signal.SIGTERM):
            # Under nohup it would be ignored, which children inherit.
            heed = lambda number=number: signal.signal(number, signal.SIG_DFL)
            with subprocess.Popen([sys.executable, "-B", "-c", program, self.directory], cwd=HERE,
                                  stdout=subprocess.PIPE, preexec_fn=heed) as running:
                running.stdout.readline()
                self.assertEqual(len(os.listdir(self.directory)), 1)
                running.send_signal(number)
            self.assertEqual((running.returncode, os.listdir(self.directory)), (128 + number, []))

    def test_an_impatient_interrupt_leaves_nothing_either(self):
        with self.assertRaises(KeyboardInterrupt):
            with Processes(self.directory) as processes:
                child = processes.start(["sleep", "60"], os.path.join(processes.directory, "log"))
                child.terminate = mock.Mock(side_effect=KeyboardInterrupt)
        self.assertIsNotNone(child.poll())
        self.assertFalse(os.path.exists(processes.directory))

    def test_a_connection_that_closes_without_a_reply_is_an_error(self):
        with mock.patch("socket.create_connection") as connect:
            connect().__enter__().recv.side_effect = [b""]
            self.assertRaises(ConnectionError, servers.ask, "127.0.0.1:1", "PING")


if __name__ == "__main__":
    unittest.main()
