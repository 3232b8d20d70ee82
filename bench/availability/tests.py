"""Tests of the checker and the accounting."""
import math
import unittest

from .history import MISSING, PRESENT, Action, Finding, Request, Session
from .ledger import Ledger, Tally
from .monitor import Sample
from .record import Record
from .schedule import plan
from .summary import table, violations


class Checker(unittest.TestCase):
    def setUp(self) -> None:
        self.session = Session("a", False, 100, "east")
        self.send(Action.SAVE, 0)

    def send(self, action: Action, at_s: float, found: int = PRESENT, region: str = "east",
             lag_s: float = math.inf) -> Finding | None:
        request = Request(action, region, at_s, at_s - lag_s, ended_s=at_s)
        self.session.begin(request)
        return self.session.acknowledge(request, found)

    def test_only_the_other_region_may_miss_a_save_and_only_within_the_lag(self) -> None:
        self.send(Action.SAVE, 10)
        self.assertEqual(self.send(Action.READ, 15, 1), Finding.LOST)
        self.assertEqual(self.send(Action.READ, 15, 1, "west", lag_s=6), Finding.STALE)
        self.assertEqual(self.send(Action.READ, 15, 1, "west", lag_s=4), Finding.LOST)
        self.assertIsNone(self.send(Action.READ, 15, 2, "west", lag_s=6))

    def test_an_unacknowledged_save_may_take_effect_or_not(self) -> None:
        self.session.begin(Request(Action.SAVE, "east", 1, ended_s=2))
        for version in (1, 2):
            self.assertIsNone(self.send(Action.READ, 3, version))

    def test_a_stale_refresh_must_not_undo_a_logout(self) -> None:
        self.send(Action.END, 10)
        self.assertEqual(self.send(Action.REFRESH, 11, 1, "west", lag_s=2), Finding.STALE)
        self.assertEqual(self.send(Action.READ, 20, 1, "west", lag_s=2), Finding.RETURNED)
        self.assertIsNone(self.send(Action.READ, 20, MISSING, "west", lag_s=2))

    def test_a_session_lives_until_its_refreshed_deadline_and_no_longer(self) -> None:
        self.send(Action.REFRESH, 50)
        self.assertEqual(self.send(Action.READ, 148, MISSING), Finding.EARLY)
        self.assertIsNone(self.send(Action.READ, 148, 1))
        self.assertIsNone(self.send(Action.READ, 152, MISSING))
        self.assertEqual(self.send(Action.READ, 152, 1), Finding.RETURNED)

    def test_a_save_may_keep_its_deadline_after_a_concurrent_refresh(self) -> None:
        self.send(Action.SAVE, 10)
        self.send(Action.REFRESH, 50, 1, "west", lag_s=45)
        self.assertEqual(self.send(Action.READ, 108, MISSING, "west", lag_s=1), Finding.EARLY)
        self.assertIsNone(self.send(Action.READ, 112, MISSING, "west", lag_s=1))

    def test_a_remote_refresh_counts_if_it_has_found_the_last_save(self) -> None:
        self.send(Action.REFRESH, 50, PRESENT, "west")
        self.assertEqual(self.send(Action.READ, 140, MISSING, "west", lag_s=1), Finding.EARLY)

    def test_a_refresh_that_found_nothing_extends_no_session(self) -> None:
        self.send(Action.REFRESH, 50, MISSING, "west")
        self.assertEqual(self.send(Action.READ, 140, 1), Finding.RETURNED)

    def test_the_remaining_lifetime_must_fit_the_last_refresh(self) -> None:
        self.send(Action.REFRESH, 50)
        read = Request(Action.READ, "east", 60, ended_s=60)
        findings = [self.session.deadline_violation(read, left_ms) for left_ms in (88_000, 90_000, 92_000, -1)]
        self.assertEqual(findings, [Finding.EARLY, None, Finding.RETURNED, Finding.RETURNED])


class Accounting(unittest.TestCase):
    def test_an_older_missing_or_damaged_session_counts_once(self) -> None:
        text = Session("a", False, 100, "east").text
        for value in (text(1), None, Session("b", False, 100, "east").text(2), text(2)[:-1], "text", {"f0": text(2)[:200]}):
            ledger = Ledger()
            session = Session("a", False, 86_400, "east")
            for action in (Action.SAVE, Action.SAVE, Action.READ, Action.READ):
                ledger.acknowledge(session, ledger.begin(session, action, "east"), value)
            self.assertEqual((ledger.tally.lost, ledger.tally.early), (1, 0) if value else (0, 1))

    def test_a_request_can_be_both_failed_and_slow(self) -> None:
        ledger = Ledger()
        for waited_s, error in ((1, None), (1.5, None), (2, "timeout"), (0, "")):
            ledger.count(Action.READ, "GET", waited_s, error)
        tally = ledger.take_tally()
        self.assertEqual((tally.requests, tally.failed, tally.slow, tally.longest_s), (4, 2, 2, 2))
        self.assertEqual(ledger.take_tally(), Tally())

    def test_a_run_fails_for_a_wrong_session_a_stuck_event_or_too_many_failures(self) -> None:
        passed = Tally(requests=100_000, failed=1, stale=1)
        self.assertEqual(violations(Record([passed])), [])
        for tally in (Tally(lost=1), Tally(returned=1), Tally(early=1), Tally(problem="stuck"),
                      Tally(requests=99_999, failed=1)):
            self.assertEqual(len(violations(Record([passed, tally]))), 1)

    def test_a_run_fails_for_growth_but_not_for_a_peak(self) -> None:
        samples = [Sample(60 * minute, {}, {}, {"east": 900 if minute == 50 else 100}, {"east": 100, "west": 100 + minute})
                   for minute in range(60)]
        self.assertEqual(violations(Record(samples=samples)), ["Disk use grew from the first half to the second."])

    def test_the_long_outage_happens_once_between_the_halves(self) -> None:
        self.assertEqual(plan(["kill", "long-outage"], 2), [("kill", 0), ("long-outage", 0), ("kill", 1)])

    def test_the_table_adds_up_the_events_of_each_kind(self) -> None:
        rows = table([Tally("kill", 900, 1, 2, longest_s=1.5), Tally("pause", 5), Tally("kill", 200, 0, 1, 1, longest_s=1.25)])
        self.assertIn("| A server is killed | 2 | 1,100 | 1 | 3 | 1 | 0 | 0 | 0 | 1,500 ms |", rows)
        self.assertIn("| **Total** | 3 | 1,105 |", rows)
