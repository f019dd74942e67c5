"""Which signals start, leave alone or abort a graceful stop."""

import signal
import unittest
from signal import SIGINT, SIGTERM
from unittest import mock

from waybill._client import _signals


class GracefulStopTest(unittest.TestCase):
    def setUp(self):
        self.events = []
        self.clock = self.enterContext(mock.patch.object(_signals, "monotonic"))
        self.enterContext(mock.patch.object(_signals, "_restorers", []))
        for number in SIGINT, SIGTERM:
            self.addCleanup(signal.signal, number, signal.signal(number, lambda n, _: self.events.append(n)))
        self.stop = _signals.GracefulStop(lambda: self.events.append("stop"))

    def send(self, *timed):
        for self.clock.return_value, number in timed:
            signal.raise_signal(number)

    def test_sigterm_never_aborts(self):
        with self.stop:
            self.send((0, SIGTERM), (0, SIGTERM), (20, SIGTERM))
        self.assertEqual(self.events, ["stop"])

    def test_sigint_aborts_after_a_second(self):
        with self.stop:
            self.send((0, SIGINT), (0.9, SIGINT))
            self.assertEqual(self.events, ["stop"])
            self.send((1, SIGINT))
        self.assertEqual(self.events, ["stop", SIGINT])

    def test_copy_of_signal_is_ignored_after_a_quick_stop(self):
        with self.stop:
            self.send((0, SIGTERM))
        self.send((0.2, SIGTERM), (0.2, SIGINT), (1, SIGTERM), (1, SIGINT))
        self.assertEqual(self.events, ["stop", SIGTERM, SIGINT])

    def test_handlers_are_restored_without_a_signal(self):
        with self.stop:
            pass
        self.send((0, SIGTERM))
        self.assertEqual(self.events, [SIGTERM])
