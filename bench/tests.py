"""python3 -B -m unittest discover -s bench -p tests.py"""
import errno, os, runpy, shutil, signal, subprocess, sys, tempfile, unittest
from types import SimpleNamespace
from unittest import mock

import alternatives, consistent, costs, disk, document, engine, etcd_load, goals, plot, report, saved_run, servers
from failures.tests import FailureAccounting
from regions.tests import RegionAccounting
from plan import SWEEPS, Planner
from processes import Processes, Trouble
from results import Results
from runner import IN_MEMORY, Runner

HERE = os.path.dirname(os.path.abspath(__file__))


def options(**changed):
    given = {"binary": "moim", "engine": "lsm", "keys": 1000, "connections": 48, "sweep": [], "only_sweeps": False,
             "without": [], "key_counts": [1000, 10_000], "value_size": 64, "memory": 0}
    return SimpleNamespace(**{**given, **changed})


def measured(directory, costs):
    """Results of one round of GET P1 that cost so much, by subject."""
    results = Results(os.path.join(directory, "results.jsonl"))
    results.add(kind="machine", facts={"date": "today"})
    subjects = {key: {"label": key, "cpu_us": cost, "user_us": cost / 2, "ops_s": 1000.0,
                      "reads": {"p50_ms": 1.0, "p99_ms": 2.0, "p999_ms": 3.0}} for key, cost in costs.items()}
    results.add(kind="round", stage="figures", test="GET P1", round=0, at=None, subjects=subjects)
    return results


class Tests(unittest.TestCase):
    def setUp(self):
        holder = tempfile.TemporaryDirectory()
        self.addCleanup(holder.cleanup)
        self.directory = holder.name

    def test_every_stage_names_subjects_that_it_has(self):
        for stage in Planner(options(sweep=SWEEPS)).stages():
            names = {subject.key for subject in stage.subjects}
            for test in stage.tests:
                self.assertLessEqual(set(test.subjects), names, test.name)
                if test.load_of:
                    most, = (other for other in stage.tests if other.name == test.load_of)
                    self.assertEqual((most.reads, most.writes), (test.reads, test.writes), f"{stage.name}: {test.name}")

    def test_a_bound_is_met_only_by_what_was_measured(self) -> None:
        asked = options(beside=None, misses=True)
        stage, = engine.stages(asked)
        results = Results(os.path.join(self.directory, "results.jsonl"))
        costs = {subject.key: {"cpu_us": cost} for subject, cost in zip(stage.subjects, (10, 16, 19))}
        results.add(kind="round", stage=stage.name, test=stage.tests[0].name, round=0, at=None, subjects=costs)
        found = [(ratio.value, ratio.is_met()) for ratio in engine.ratios(asked, results)]
        self.assertEqual(found, [(1.6, False), (None, False), (1.9, True), (None, False)])

    def test_clusters_that_share_nothing_are_filled_each(self):
        stage = Planner(options(sweep=["nodes"], only_sweeps=True)).stages()[-1]
        sizes = {}
        for server in stage.servers():
            server.addresses = [str(at) for at in range(12)]
            sizes[server.key] = [len(part) for part in server.parts()]
        self.assertEqual(sizes, {"masters": [12], "moim": [12], "apart": [3, 3, 3, 3]})

    def test_what_is_left_out_is_nowhere(self):
        for stage in Planner(options(without=["etcd", "redis-cluster"])).stages():
            self.assertFalse({"etcd", "etcd-serializable", "wait"} & {subject.key for subject in stage.subjects})
            self.assertFalse(any("wait" in test.subjects for test in stage.tests))

    def test_one_stage_goes_without_the_disk(self):
        stages = Planner(options()).stages()
        self.assertEqual([stage.name for stage in stages if stage.probes_disk], ["figures"])
        stage, = (stage for stage in stages if stage.in_memory)
        self.assertEqual([(test.name, test.subjects) for test in stage.tests],
                         [("SET P1", ["wait", "moim"]), ("SET at 45 %", ["wait", "moim"])])
        runner = Runner(SimpleNamespace(binary="moim", directory="/elsewhere"), None)
        self.assertEqual([runner.directory(stage) for stage in stages], ["/elsewhere", "/elsewhere", IN_MEMORY, "/elsewhere"])

    def test_room_is_left_for_what_grows(self):
        given = options(keys=50_000, rounds=5, seconds=10.0, directory=self.directory)
        stage = Planner(given).figures()
        runner = Runner(given, None)
        # Two logs of Redis, in pipelines and without; seven nodes of ours with a log of a GiB each at the most.
        logged = 2 * (50_000 + 100_000) * 50 * 2068
        self.assertEqual(runner.logged_bytes(stage), logged)
        needed = logged + 7 * (1 << 30)
        for free, is_enough in ((needed, False), (needed + 100e9 + 5e9, True)):
            with mock.patch("shutil.disk_usage", return_value=SimpleNamespace(total=1000e9, free=free)):
                self.assertEqual("GB of disk" not in (runner.no_room(stage) or ""), is_enough)

    def test_other_settings_are_other_results(self):
        main = runpy.run_path(os.path.join(HERE, "__main__.py"), run_name="bench")
        binary = os.path.join(self.directory, "moim")
        with open(binary, "w"):
            pass
        settings = [[], ["--memory", "5"], ["--without", "etcd"], ["--without", "etcd,redis"], ["--directory", "/a"],
                    ["--directory", "/b"], ["--keys", "7"]]
        paths = [main["results_of"](main["parse"](["--binary", binary, *words])).path for words in settings]
        self.assertEqual(len(set(paths)), len(settings), paths)

    def test_the_disk_is_probed(self):
        real = os.open

        def refuses(path, flags, *more, **named):
            if flags & os.O_DIRECT:
                raise OSError(errno.EINVAL, "no direct writes here")
            return real(path, flags, *more, **named)

        for opens in (real, refuses):
            with mock.patch("os.open", opens):
                figures = disk.probe(self.directory, 0.1)
            self.assertTrue(0 < figures["p50_ms"] <= figures["p99_ms"] <= figures["max_ms"], figures)
            self.assertTrue(0 <= figures["still_percent"] <= 100, figures)
            self.assertEqual(os.listdir(self.directory), [])

    def test_goals_have_steps(self):
        goal = goals.Goal("", None, 3, 2, 1)
        self.assertEqual([goal.verdict(value) for value in (4, 3, 2, 0.5)],
                         ["must missed", "must met", "target met", "stretch met"])
        self.assertEqual(goals.Goal("", None, 4, 7, 8, most=False).verdict(7.5), "target met")

    def test_clusters_are_compared_within_rounds(self):
        results = measured(self.directory, {})
        for number, costs in enumerate([(10.0, 10.0), (40.0, 20.0), (60.0, 30.0)]):
            subjects = {key: {"label": key, "cpu_us": cost} for key, cost in zip(("moim", "apart"), costs)}
            results.add(kind="round", stage="nodes-12", test="GET P1", round=number, at=12, subjects=subjects)
        results.add(kind="round", stage="nodes-12", test="GET P1", round=3, at=12,
                    subjects={"moim": {"label": "moim", "cpu_us": 1000.0}})
        self.assertEqual(goals.apart("nodes-12")(results), 2.0)

    def test_ratios_come_from_rounds(self):
        results = measured(self.directory, {"redis": 10.0, "moim": 25.0, "etcd": 100.0})
        text = report.goals(results)
        self.assertIn("2.50", text)
        self.assertIn("4.00", text)
        self.assertIn("not measured", text)

    def test_what_the_disk_does_has_rows_once_it_was_measured(self):
        results = measured(self.directory, {"redis": 10.0})
        rows = ["p99 of a synced write to this disk", "time in which the disk stood", "data directories in memory"]
        seen = lambda: [next(line for line in report.whole(results).splitlines() if row in line).split("|")[2].strip()
                        for row in rows]
        self.assertEqual(seen(), ["not measured"] * 3)
        for number, still in enumerate((1.0, 2.0, 6.0)):
            results.add(kind="disk", stage="figures", round=number, p50_ms=0.1, p99_ms=9.0, max_ms=20.0,
                        still_percent=still)
        subjects = {key: {"label": key, "cpu_us": 1.0, "writes": {"p50_ms": 1.0, "p99_ms": p99, "p999_ms": 9.0}}
                    for key, p99 in {"wait": 4.0, "moim": 3.0}.items()}
        results.add(kind="round", stage="without-disk", test="SET at 45 %", round=0, at=None, subjects=subjects)
        self.assertEqual(seen(), ["9.00 ms", "2.00 %", "0.75"])

    def test_a_ratio_pairs_figures_of_the_same_round(self):
        results = measured(self.directory, {"redis": 10.0, "moim": 20.0})
        for number, costs in enumerate([{"redis": 1.0}, {"redis": 20.0, "moim": 80.0}], 1):
            subjects = {key: {"label": key, "cpu_us": cost} for key, cost in costs.items()}
            results.add(kind="round", stage="figures", test="GET P1", round=number, at=None, subjects=subjects)
        self.assertEqual(results.ratio("figures", "GET P1", "moim", "redis", "cpu_us"), 3.0)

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
        results = measured(self.directory, {})
        for stage in ("keys-10", "keys-100"):
            subjects = {"moim": {"label": "Moim", "cpu_us": 25.0}}
            results.add(kind="round", stage=stage, test="GET P1", round=0, at=None, subjects=subjects)
        path = os.path.join(self.directory, "performance.md")
        with open(path, "w") as page:
            page.write(f"# Ours\n\n{document.BEGIN}\nold\n{document.END}\n\nafter\n")
        for _ in range(2):
            written = document.write(results, "make bench", self.directory)
        with open(path) as page:
            text = page.read()
        self.assertTrue(text.startswith("# Ours\n") and text.endswith("\n\nafter\n"), text)
        self.assertNotIn("old", text)
        self.assertTrue(all(os.path.exists(file) for file in written))

    def test_each_page_has_the_markers_of_its_tables(self) -> None:
        pages = {saved_run.PAGE: ["failures", "regions", "ycsb", "ycsb-large", "costs"],
                 saved_run.BENCHMARKS_PAGE: ["libraries", "sessions", "planner"],
                 saved_run.SESSIONS_PAGE: ["mix", "availability"]}
        for path, names in pages.items():
            with open(path) as page:
                text = page.read()
            for name in names:
                self.assertIn("777", document.replaced(text, (f"<!-- {name}: begin -->", f"<!-- {name}: end -->"), "777"))

    def test_an_optional_section_is_appended_once(self):
        for markers in (consistent.MARKERS, costs.data_types.MARKERS, document.ALTERNATIVES, (document.BEGIN, document.END)):
            text = document.replaced(document.replaced("# Ours\n", markers, "first"), markers, "second")
            self.assertEqual([text.count(part) for part in ("# Ours", "\n## ", "first", "second")], [1, 1, 0, 1])

    def test_plots_are_drawn_with_gaps(self):
        svg = plot.lines("<title>", ["1", "2"], [("a", [1.0, None]), ("b", [2.0, 3.0])], "µs")
        self.assertIn("&lt;title&gt;", svg)
        self.assertEqual(svg.count("<polyline"), 2)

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

    def test_a_server_is_restarted_with_its_environment(self):
        with Processes(self.directory) as processes:
            log = os.path.join(processes.directory, "log")
            first = processes.start(["sh", "-c", "echo $WORD"], log, {"WORD": "again"})
            second = processes.restart(first)
            second.wait()
            self.assertEqual(processes.children, [second])
            with open(log) as lines:
                self.assertEqual(lines.read(), "again\nagain\n")

    def test_consistent_namespaces_are_compared_with_etcd_under_the_matching_load(self):
        runs = {}
        for kind in consistent.KINDS.values():
            runs[kind, consistent.FULL_LOAD, consistent.ETCD] = [consistent.Run(1, 9, 9, cpu_us=100)]
            runs[kind, consistent.ONE_CLIENT, consistent.ETCD] = [consistent.Run(1, 2, 10)]
            for store, factor in ((consistent.SPREAD, 2), (consistent.ONE_SLOT, 1)):
                runs[kind, consistent.FULL_LOAD, store] = [consistent.Run(1, 9, 9, cpu_us=10 * factor)]
                runs[kind, consistent.SAME_RATE, store] = [consistent.Run(1, 9, 9, cpu_us=30 * factor)]
                runs[kind, consistent.ONE_CLIENT, store] = [consistent.Run(1, factor, 4 * factor)]
        rows = [[cell.strip() for cell in line.split("|")[2:4]] for line in consistent.ratios(runs).splitlines()[2:]]
        self.assertEqual(rows, [["0.20", "0.10"], ["0.60", "0.30"], ["1.00", "0.50"], ["0.80", "0.40"]] * 2)

    def test_a_ratio_of_costs_follows_from_its_row_and_a_missing_store_has_no_figure(self):
        rounds = {costs.MOIM: [10, 40, 90], costs.VALKEY: [5, 10, 45]}
        runs = {"GET, pipelined": {store: [costs.Run(cpu_us, 1) for cpu_us in each] for store, each in rounds.items()}}
        row = [cell.strip() for cell in costs.cpu_table(runs).splitlines()[2].split("|")[2:-1]]
        self.assertEqual(row, ["40.0", "–", "10.0", "–", "4.00", "–", "–"])

    def test_costs_resume_at_the_interrupted_load(self):
        given = options(directory=self.directory, binary=sys.executable, rounds=1, seconds=1, document=False)
        runs, path = {costs.MOIM: [costs.Run(12.5, 1)]}, os.path.join(self.directory, "costs.jsonl")
        replaced = {"provide": mock.Mock(), "provide_npm_packages": mock.Mock(), "fill": lambda *_: {"a counter": 777},
                    "servers_of": lambda _: [mock.Mock(label=costs.MOIM, programs={})], "run_jobs": lambda *_: runs,
                    "run_load": mock.Mock(side_effect=[runs, InterruptedError, *[runs] * (len(costs.LOADS) - 1)])}
        with mock.patch.multiple(costs, **replaced), mock.patch("sys.stderr"):
            self.assertRaises(InterruptedError, costs.measure, given, "make bench", "page", Results(path))
            text = costs.measure(given, "make bench", "page", Results(path))
            given.document = True
            page = shutil.copy(os.path.join(HERE, "../docs/performance.md"), self.directory)
            costs.measure(given, "make bench", page, Results(path))
        with open(page) as written:
            self.assertIn(" 777 |", written.read())
        self.assertEqual(text.count(" 12.5 |"), len(costs.LOADS) + 1)
        self.assertIn(" 777 |", text)

    def test_a_stuck_load_ends_with_an_error(self):
        def send(timeout_s):
            raise subprocess.TimeoutExpired("client", timeout_s)
        with self.assertRaisesRegex(Trouble, "Kvrocks did not finish a load within 65 s"):
            costs.timed_without_stall(servers.Server("kvrocks", costs.KVROCKS), send, True, 1)

    def test_a_connection_that_closes_without_a_reply_is_an_error(self):
        with mock.patch("socket.create_connection") as connect:
            connect().__enter__().recv.side_effect = [b""]
            self.assertRaises(ConnectionError, servers.ask, "127.0.0.1:1", "PING")

    def test_fields_are_protocol_buffers(self):
        self.assertEqual(etcd_load.field(1, b"ab"), b"\x0a\x02ab")
        self.assertEqual(etcd_load.field(2, b"x" * 300)[:3], b"\x12\xac\x02")

    def test_rounds_with_failed_requests_are_counted_and_reported(self):
        results = measured(self.directory, {})
        for number, (cost, failed) in enumerate([(10.0, 0), (30.0, 70), (40.0, 30)]):
            subjects = {"moim": {"label": "Moim", "cpu_us": cost, "failed": failed, "requests": 1000},
                        "valkey": {"label": "Valkey", "cpu_us": 10.0, "failed": 0, "requests": 1000}}
            results.add(kind="round", stage=alternatives.STAGE, test="SET P1", round=number, at=None, subjects=subjects)
        moim, valkey = alternatives.table(results).splitlines()[2:]
        self.assertIn("100 of 3,000, in 2 of 3 rounds", moim)
        self.assertIn("3.00", valkey)


if __name__ == "__main__":
    unittest.main()
