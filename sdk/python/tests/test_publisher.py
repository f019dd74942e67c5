"""The resend rules of a pipeline, with a scripted router and clock."""

import itertools
import re
import unittest
from time import monotonic

import waybill
from waybill import Code, WaybillError
from waybill._client._publisher import Batch, Outgoing, Pipeline, PublishSlots

STORED = waybill.Receipt("id", False, 0, "builtin", "fsync")


class FakePublisher:
    """Stands in for the publisher, its connection and its shard cache."""

    inbox, default_timeout, is_connected, failure, refusal, outage = "_INBOX.x", 25, True, None, None, ""

    def __init__(self):
        self.connection = self.shards = self
        self.slots = PublishSlots()
        self.pending, self.ids, self.sent = {}, itertools.count(), []

    def send(self, subject, data, reply, headers):
        self.sent.append(reply)
        return True

    def subject(self, to, now):
        return "subject"

    def expiry_ms(self, now):
        return 1

    def refresh(self, now):
        pass

    def invalidate(self):
        self.is_invalidated = True

    def remove(self, pipeline):
        pass


class PipelineTest(unittest.TestCase):
    def start(self, count, timeout=None):
        self.publisher = FakePublisher()
        self.items = [Outgoing(waybill.Message(waybill.Queue("E", "r"), b"")) for _ in range(count)]
        batch = Batch(self.items, timeout)
        batch.on_done = lambda: None
        self.pipeline = Pipeline(self.publisher, batch, self.items, monotonic())
        self.pipeline.advance(monotonic())

    def take_sent(self):
        """Return `<sequence>-<previous> <request id>` for each publish since the last call, with `=` for a slot."""
        sent, self.publisher.sent = self.publisher.sent, []
        return [re.sub("=.*-", "=", reply).split(".", 3)[3].replace("-1.", " ") for reply in sent]

    def answer(self, index, result):
        item = self.items[index]
        self.pipeline.receive(item, item.reply, WaybillError(result, "") if isinstance(result, Code) else result)

    def results(self):
        return [getattr(item.result, "code", item.result) for item in self.items]

    def test_lost_publish_is_repeated_alone_and_then_the_rest(self):
        self.start(3)
        self.assertEqual(self.take_sent(), ["1-0 =0", "2-1 =1", "3-2 =2"])
        self.answer(1, Code.UNAVAILABLE)
        self.pipeline.check(monotonic() + 2)
        self.assertEqual(self.take_sent(), ["4-0 =0"])
        self.answer(0, STORED)
        self.assertEqual(self.take_sent(), ["5-0 =1", "6-5 =2"])

    def test_timeout_means_that_message_may_be_stored(self):
        self.start(2)
        self.answer(1, Code.UNAVAILABLE)
        self.pipeline.check(monotonic() + 26)
        self.assertEqual(self.results(), [Code.TIMEOUT, Code.UNAVAILABLE])

    def test_refusal_after_unanswered_attempt_is_timeout(self):
        self.start(1)
        self.pipeline.check(monotonic() + 2)
        self.answer(0, Code.EXECUTION_CLOSED)
        self.assertEqual(self.results(), [Code.TIMEOUT])

    def test_nothing_is_repeated_outside_deduplication_window(self):
        self.start(1, timeout=600)
        self.take_sent()
        self.pipeline.check(monotonic() + 61)
        self.assertEqual(self.take_sent(), [])

    def test_later_messages_do_not_overtake_one_that_exceeded_quota(self):
        self.start(2)
        self.take_sent()
        self.answer(0, Code.QUOTA_EXCEEDED)
        self.answer(1, Code.UNAVAILABLE)
        self.assertEqual((self.results(), self.take_sent()), ([Code.QUOTA_EXCEEDED, Code.UNAVAILABLE], []))

    def test_refused_slot_allows_one_attempt_without_it(self):
        self.start(1)
        self.answer(0, Code.LIMIT_EXCEEDED)
        self.pipeline.check(monotonic() + 2)
        self.pipeline.check(monotonic() + 4)
        self.assertEqual(self.take_sent(), ["0-0 =0", "0-0 0"])

    def test_wrong_shard_refreshes_shard_count_and_repeats_publish(self):
        self.start(1)
        self.answer(0, WaybillError(Code.INVALID_ARGS, "wrong shard in subject"))
        self.assertTrue(self.publisher.is_invalidated)
        self.pipeline.check(monotonic() + 2)
        self.assertEqual((self.results(), self.take_sent()), ([None], ["0-0 =0", "0-0 =0"]))

    def test_slot_is_kept_for_resend_and_reused_after_result(self):
        self.start(1025)  # one more than the window
        self.answer(0, STORED)
        self.pipeline.check(monotonic() + 2)
        slots = [re.search(r"\.=[0-9a-f]{16}-(\w+-\w+)-\d+$", reply)[1] for reply in self.publisher.sent]
        self.assertEqual(slots[:2] + slots[1024:], ["0-1", "1-2", "0-401", "1-2"])
