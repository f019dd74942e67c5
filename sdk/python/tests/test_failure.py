"""Tests of the error text of a failed delivery."""

import unittest

import waybill
from waybill import Delivery
from waybill._wire._failure import Failure, failure_text, without_stack


def raised(error, cause=None, implicit=False):
    """Return the error after raising it while its cause is being handled."""
    try:
        try:
            raise cause or KeyError("suppressed")
        except Exception:
            if implicit:
                raise error  # noqa: B904 - an implicit cause
            raise error from cause
    except Exception as caught:
        return caught


class FailureTest(unittest.TestCase):
    def test_summary_names_the_causes(self):
        for error, want in [
            (raised(RuntimeError("sync"), OSError("refused")), "RuntimeError: sync: OSError: refused"),
            (raised(RuntimeError("sync"), OSError("reset"), implicit=True), "RuntimeError: sync: OSError: reset"),
            (raised(RuntimeError("sync: refused"), OSError("refused")), "RuntimeError: sync: refused"),
            (raised(RuntimeError("sync")), "RuntimeError: sync"),
            (raised(waybill.Reject("bad"), OSError("refused")), "bad"),
        ]:
            self.assertEqual(without_stack(failure_text(error)), want)

    def test_stack_has_the_tracebacks_of_the_causes(self):
        stack = failure_text(raised(waybill.Reject("bad"), OSError("refused"))).partition("--- stack ---")[2]
        self.assertRegex(stack, r"(?s)in raised.*OSError: refused.*direct cause.*in raised.*Reject: bad")

    def test_text_is_bounded(self):
        error = raised(ValueError("root"))
        for n in range(200):
            error = raised(RuntimeError(f"step {n}"), error)
        text = failure_text(error)
        self.assertRegex(text, r"(?s)--- stack ---.*ValueError: root.*\[\.\.\.\].*step 199$")
        self.assertLessEqual(len(text) - len(without_stack(text)), 4096 + 16)
        for size in (4000, 4080, 5000):
            self.assertLessEqual(len(failure_text(raised(ValueError("ä" * size), error)).encode()), 8192)

    def test_cycle_of_causes_ends(self):
        first, second = ValueError("a1"), ValueError("b2")
        first.__cause__, second.__cause__ = second, first
        self.assertEqual(without_stack(failure_text(first)), "ValueError: a1: ValueError: b2")

    def test_log_names_the_execution(self):
        delivery = Delivery(b"", attempt=2)
        delivery.execution = "run"
        with self.assertLogs("waybill") as logs:
            Failure.log(ValueError("no luck"), "route=step", delivery)
        self.assertIn(f"handler failed: route=step message_id={delivery.id} attempt=2 execution=run", logs.output[0])
