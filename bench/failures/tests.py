"""Tests of the accounting. `bench/tests.py` runs them."""
import dataclasses
import unittest
from typing import Any
from unittest import mock
from xml.etree import ElementTree

from failures import accounting, output, trial, worker
from failures.accounting import DIGITS, Request, amount
from failures.libraries import history as library_history


def request(sent_to: str, applied: int = 1, error: str | None = None, seconds: float = 0.01) -> Request:
    """Returns an increment after the fault. Each letter of `sent_to` is one attempt's server."""
    return Request("increment", 0, 2, 2 + seconds, list(sent_to), error, applied)


def figures(**clients: list[Request]) -> dict[str, Any]:
    """Server `a` fails. The name of each argument is the server that a client used before."""
    histories = [[Request("read", 0, sent_to=[server]), *later] for server, later in clients.items()]
    return accounting.figures(histories, "a", 1)


class FailureAccounting(unittest.TestCase):
    def test_a_lost_increment_does_not_hide_a_repeated_one(self) -> None:
        history = [Request("increment", number) for number in range(3)] + [Request("write", 0), Request("write", 1)]
        client = mock.Mock()
        client.stored.return_value = [accounting.value(0), None], [2 * amount(1) + amount(2)] * 3
        worker.read_back(client, history)
        self.assertEqual([it.applied for it in history], [0, 2, 1, 1, 0])

    def test_a_full_counter_fits_in_a_signed_integer(self) -> None:
        self.assertLess(accounting.BASE * amount(DIGITS - 1), 2**63)
        self.assertNotEqual(accounting.counter(DIGITS - 1), accounting.counter(DIGITS))

    def test_only_an_acknowledged_write_counts_as_lost(self) -> None:
        found = figures(a=[request("a", 0), request("a", 0, "timeout"), request("a", 1, "timeout")])
        self.assertEqual((found["lost"], found["failed"], found["repeated_by_store"]), (1, 2, 0))

    def test_repeats_beyond_the_attempts_belong_to_the_store(self) -> None:
        for sent_to, applied, expected in (("ab", 1, (0, 0)), ("ab", 2, (1, 0)), ("a", 2, (0, 1)), ("ab", 3, (1, 1))):
            found = figures(a=[request(sent_to, applied)])
            self.assertEqual((found["repeated_by_client"], found["repeated_by_store"]), expected)

    def test_errors_and_waits_at_other_servers_are_counted_separately(self) -> None:
        found = figures(a=[request("a", 0, "timeout", 2), request("", 0, "no master"), request("ab", 0, "down", 3)],
                        b=[request("b", 0, "down", 0.2)])
        self.assertEqual((found["failed"], found["failed_elsewhere"]), (4, 2))
        self.assertEqual((found["wait_ms"], found["wait_elsewhere_ms"]), (3000, 200))

    def test_a_speculative_attempt_does_not_change_the_server_of_a_client(self) -> None:
        self.assertEqual(accounting.server_at([request("a"), request("ab")], 3), "a")

    def test_the_output_of_a_library_shows_errors_losses_and_repeats(self) -> None:
        lines = ["sent c 0 5", *(f"sent c {number} 10" for number in range(1, 5)), "a warning of the library",
                 "ended c 0 11 too early", "ended c 1 12 ", "ended c 2 13 ", "ended c 3 14 timed out", "ended c 4 1"]
        requests = library_history.parse("\n".join(lines), 10, 20)["c"]
        self.assertEqual(library_history.figures(requests, [0, 0, 1, 1], 50),
                         {"sent": 4, "failed": 2, "errors": {"timed out": 1, "no reply": 1}, "lost": 1, "repeated": 1,
                          "wait_ms": 40})

    def test_a_reply_that_misses_an_acknowledged_write_is_wrong(self) -> None:
        totals = [amount(0), amount(1), amount(0) + amount(1) + amount(2), None]
        load = worker.Load(mock.Mock(read=lambda _: None, increment=mock.Mock(side_effect=totals)), 0)
        requests = [Request("read", 0), Request("write", 0), Request("read", 0), *(Request("increment", it) for it in range(4))]
        for it in requests:
            load.send(it)
        self.assertEqual([it.is_wrong for it in requests], [False, False, True, False, True, False, False])
        self.assertEqual(figures(a=[dataclasses.replace(it, ended_s=2) for it in requests])["wrong"], 2)

    def test_lost_and_failed_requests_are_plotted_but_not_served(self) -> None:
        history = [request("a"), request("a", 0), request("a", 0, "timeout")] * 288
        found = {"label": "store", "fault": "cut", "timeline": accounting.timeline([history], 0, trial.SECONDS)}
        self.assertEqual(output.served_percent(found), 25)
        self.assertIn("store †", output.table([{**figures(), **found}]))
        areas = ElementTree.fromstring(output.svg([found])).findall("{*}path[@fill]")
        self.assertEqual(len(areas), 3)
