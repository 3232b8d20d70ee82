"""Tests of the checker and the accounting."""
import argparse
import math
import unittest
from unittest import mock

from . import backup
from .history import LISTED_DATABASE, MISSING, PRESENT, Action, Finding, Request, Session
from .ledger import Ledger, Tally
from .listing import Listing
from .monitor import Sample
from .overlap import DISK_LOSSES, FAULTS, choose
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

    def test_an_outdated_refresh_in_an_overlap_may_leave_the_deadline_of_the_save(self) -> None:
        self.send(Action.SAVE, 10)
        refresh = Request(Action.REFRESH, "east", 50, ended_s=50)
        self.session.begin(refresh)
        self.session.acknowledge(refresh, 1, may_be_outdated=True)
        self.assertIsNone(self.send(Action.READ, 112, MISSING))

    def test_a_refresh_that_found_nothing_extends_no_session(self) -> None:
        self.send(Action.REFRESH, 50, MISSING, "west")
        self.assertEqual(self.send(Action.READ, 140, 1), Finding.RETURNED)

    def test_the_remaining_lifetime_must_fit_the_last_refresh(self) -> None:
        self.send(Action.REFRESH, 50)
        read = Request(Action.READ, "east", 60, ended_s=60)
        findings = [self.session.deadline_violation(read, left_ms) for left_ms in (88_000, 90_000, 92_000, -1)]
        self.assertEqual(findings, [Finding.EARLY, None, Finding.RETURNED, Finding.RETURNED])


def write(ledger: Ledger, session: Session, action: Action) -> None:
    ledger.acknowledge(session, ledger.begin(session, action, "east"), "OK")


class Listings(unittest.TestCase):
    def setUp(self) -> None:
        self.ledger = Ledger()
        self.old, self.new = (Session(key, False, 100, "east", database=LISTED_DATABASE) for key in ("old", "new"))
        write(self.ledger, self.old, Action.SAVE)

    def wrong_keys(self, keys: set[str], request: Request | None = None) -> int:
        self.ledger.acknowledge_listing(request or self.ledger.new_request(Action.LIST, "east"), keys)
        return self.ledger.take_tally().mislisted

    def test_a_listing_must_have_a_key_that_existed_throughout(self) -> None:
        self.assertEqual(self.wrong_keys({"old"}), 0)
        self.assertEqual(self.wrong_keys(set()), 1)

    def test_a_listing_must_have_no_ended_or_unknown_key(self) -> None:
        write(self.ledger, self.old, Action.END)
        self.assertEqual([self.wrong_keys(keys) for keys in (set(), {"old"}, {"unknown"})], [0, 1, 1])

    def test_a_key_that_changes_during_a_listing_may_be_listed_or_not(self) -> None:
        request = self.ledger.new_request(Action.LIST, "east")
        write(self.ledger, self.old, Action.END)
        write(self.ledger, self.new, Action.SAVE)
        self.assertEqual([self.wrong_keys(keys, request) for keys in (set(), {"old", "new"})], [0, 0])

    def test_a_scan_collects_pages_until_the_cursor_is_zero(self) -> None:
        listing = Listing(self.ledger.new_request(Action.LIST, "east"), uses_scan=True)
        listing.add_page([17, ["a"]])
        self.assertEqual((listing.is_complete(), listing.command()[:2]), (False, ["SCAN", "17"]))
        listing.add_page(["0", ["a", "b"]])
        self.assertEqual((listing.is_complete(), listing.keys), (True, {"a", "b"}))


class Overlaps(unittest.TestCase):
    def test_the_faults_follow_from_the_seed_and_destroy_at_most_one_copy_in_a_region(self) -> None:
        overlaps = [choose(seed, 0) for seed in range(1000)]
        self.assertEqual(overlaps[7], choose(7, 0))
        self.assertNotEqual(overlaps[7], choose(7, 1))
        self.assertEqual({len(faults) for faults in overlaps}, {2, 3})
        self.assertEqual({fault.name for faults in overlaps for fault in faults}, set(FAULTS))
        for faults in overlaps:
            self.assertEqual(len({(fault.region, fault.server) for fault in faults}), len(faults))
            self.assertLess(max(it.delay for it in faults), min(it.delay + it.length for it in faults))
            self.assertLess(sum(it.name in DISK_LOSSES and it.region == faults[0].region for it in faults), 2)

    def test_a_wrong_read_is_excused_only_until_the_cluster_has_healed(self) -> None:
        ledger = Ledger()
        session = Session("a", False, 100, "east")
        for _ in range(2):
            write(ledger, session, Action.SAVE)
        ledger.take_unaudited()
        ledger.begin_overlap()
        ledger.acknowledge(session, ledger.begin(session, Action.READ, "east"), session.text(1))
        self.assertEqual((ledger.tally.lost, ledger.tally.stale, ledger.take_unaudited()), (0, 1, {session}))
        self.assertEqual({ledger.allowed(session, action) for action in (Action.SAVE, Action.END)}, {Action.READ})
        ledger.end_overlap()
        ledger.acknowledge(session, ledger.begin(session, Action.READ, "east"), session.text(1))
        self.assertEqual(ledger.tally.lost, 1)

    def test_a_failure_is_excused_only_until_the_cluster_has_healed(self) -> None:
        ledger = Ledger()
        for change, count in ((ledger.begin_overlap, 0), (ledger.end_overlap, 1)):
            change()
            ledger.count(ledger.new_request(Action.READ, "east"), "GET", 0, "timeout")
            ledger.tally.event = "overlap"
            self.assertEqual(len(violations(Record([ledger.take_tally()]))), count)

    def test_a_damaged_value_is_never_excused(self) -> None:
        ledger = Ledger()
        session = Session("a", False, 100, "east")
        ledger.begin_overlap()
        write(ledger, session, Action.SAVE)
        ledger.acknowledge(session, ledger.begin(session, Action.READ, "east"), "text")
        self.assertEqual(ledger.tally.lost, 1)

    def test_the_requests_of_an_overlap_stay_out_of_the_total_but_its_losses_fail_the_run(self) -> None:
        self.assertEqual(violations(Record([Tally("kill", 10), Tally("overlap", 10, 10, 10)])), [])
        self.assertEqual(len(violations(Record([Tally("kill", 10, 1), Tally("overlap", 1_000_000)]))), 1)
        self.assertEqual(len(violations(Record([Tally("overlap", lost=1)]))), 1)
        self.assertIn("| **Total** | 1 | 10 | 0 |", table([Tally("kill", 10), Tally("overlap", 10, 10)]))


class Accounting(unittest.TestCase):
    def test_an_older_missing_or_damaged_session_counts_once(self) -> None:
        text = Session("a", False, 100, "east").text
        for value in (text(1), None, Session("b", False, 100, "east").text(2), text(2)[:-1], "text", {"f0": text(2)[:200]}):
            ledger = Ledger()
            session = Session("a", False, 86_400, "east")
            for action, reply in 2 * [(Action.SAVE, "OK")] + 2 * [(Action.READ, value)]:
                ledger.acknowledge(session, ledger.begin(session, action, "east"), reply)
            self.assertEqual((ledger.tally.lost, ledger.tally.early), (1, 0) if value else (0, 1))

    def test_a_save_that_misses_its_session_shows_that_the_session_ended_early(self) -> None:
        ledger = Ledger()
        session = Session("a", False, 100, "east", is_updated=True)
        write(ledger, session, Action.SAVE)
        self.assertFalse(ledger.acknowledge(session, ledger.begin(session, Action.SAVE, "east"), None))
        self.assertEqual(ledger.tally.early, 1)

    def test_a_request_can_be_both_failed_and_slow(self) -> None:
        ledger = Ledger()
        for waited_s, error in ((1, None), (1.5, None), (2, "timeout"), (0, "")):
            ledger.count(ledger.new_request(Action.READ, "east"), "GET", waited_s, error)
        tally = ledger.take_tally()
        self.assertEqual((tally.requests, tally.failed, tally.slow, tally.longest_s), (4, 2, 2, 2))
        self.assertEqual(ledger.take_tally(), Tally())

    def test_a_run_fails_for_a_wrong_session_a_stuck_event_or_too_many_failures(self) -> None:
        passed = Tally(requests=100_000, failed=1, stale=1)
        self.assertEqual(violations(Record([passed])), [])
        for tally in (Tally(lost=1), Tally(returned=1), Tally(early=1), Tally(mislisted=1), Tally(problem="stuck"),
                      Tally(requests=99_999, failed=1)):
            self.assertEqual(len(violations(Record([passed, tally]))), 1)

    def test_a_restored_backup_must_have_the_saves_from_before_its_start(self) -> None:
        ledger = Ledger()
        kept, missing, outdated, later = sessions = [Session(name, False, 100, "east") for name in "abcd"]

        def save(session: Session) -> None:
            ledger.acknowledge(session, ledger.begin(session, Action.SAVE, "east"), "OK")

        for session in (*sessions, outdated):
            save(session)
        began = ledger.new_request(Action.READ, "east")
        save(later)
        cluster = mock.MagicMock()
        replies = [kept.text(1), 100_000, None, -2, outdated.text(1), 100_000, later.text(1), 100_000]
        cluster.client().__enter__().pipeline().execute.return_value = replies
        backup.check(cluster, mock.Mock(), ledger, began, [kept, missing, outdated, later])
        self.assertEqual((ledger.tally.early, ledger.tally.lost, len(ledger.tally.wrong_sessions)), (1, 1, 2))

    def test_a_run_fails_for_growth_but_not_for_a_peak(self) -> None:
        samples = [Sample(60 * minute, {}, {}, {"east": 900 if minute == 50 else 100}, {"east": 100, "west": 100 + minute})
                   for minute in range(60)]
        self.assertEqual(violations(Record(samples=samples)), ["Disk use grew from the first half to the second."])

    def test_the_cold_caches_of_the_long_outage_are_no_sign_of_growth(self) -> None:
        samples = [Sample(60 * minute, {}, {}, {"east": 50 if 10 <= minute < 30 else 100}, {"east": 1}) for minute in range(60)]
        tallies = [Tally(event, begun_s=60 * minute) for event, minute in (("kill", 0), ("long-outage", 10), ("kill", 30))]
        self.assertEqual(violations(Record(tallies, samples=samples)), [])

    def test_a_run_fails_if_the_long_link_loses_no_packets(self) -> None:
        self.assertEqual(violations(Record(dropped_packets=500, delivered_packets=99_500)), [])
        self.assertEqual(len(violations(Record(delivered_packets=100_000))), 1)

    def test_the_upgrade_is_first_the_long_outage_is_between_the_halves_and_the_overlaps_are_last(self) -> None:
        options = argparse.Namespace(events=["overlap", "kill", "long-outage"], rounds=2, overlaps=2, previous="moim")
        self.assertEqual(plan(options),
                         [("upgrade", 0), ("kill", 0), ("long-outage", 0), ("kill", 1), ("overlap", 0), ("overlap", 1)])

    def test_the_table_adds_up_the_events_of_each_kind(self) -> None:
        rows = table([Tally("kill", 900, 1, slow=2, longest_s=1.5), Tally("pause", 5),
                      Tally("kill", 200, slow=1, lost=1, longest_s=1.25)])
        self.assertIn("| A server is killed | 2 | 1,100 | 1 | 3 | 1 | 0 | 0 | 0 | 0 | 1,500 ms |", rows)
        self.assertIn("| **Total** | 3 | 1,105 |", rows)
