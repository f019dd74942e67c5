"""Follow-ups and the acknowledgments that carry them."""

import contextvars
import unittest
from types import SimpleNamespace

from waybill import Delivery, Message, Queue, Topic, WaybillError
from waybill._client._follow_ups import FollowUps, link_to_parent
from waybill._client._publisher import Outgoing
from waybill._client._tracker import Tracker
from waybill._wire._frames import Outcome
from waybill._wire._message import Signal


class FollowUpsTest(unittest.TestCase):
    def test_refused_follow_up_keeps_earlier_ones(self):
        delivery = Delivery(b"")
        self.assertRaisesRegex(WaybillError, "UNSUPPORTED", delivery.emit, "r", "x")
        delivery._follow_ups = follow_ups = FollowUps("E", b"t", 1024)
        delivery.emit("/queue/r", "x", headers={"h": "v"})
        self.assertRaisesRegex(WaybillError, "INVALID_NAME", delivery.emit, "/queue/other/r", "x")
        self.assertRaisesRegex(WaybillError, "PAYLOAD_TOO_LARGE.*continuation", delivery.emit, "r", bytes(682))
        self.assertRaisesRegex(WaybillError, "PAYLOAD_TOO_LARGE.*reference", delivery.emit, "r", bytes((1 << 20) + 1))
        self.assertEqual(follow_ups.end().follow_ups, b"\x01\x09\x01r\x01\x01h\x01v\x01x")
        self.assertRaisesRegex(WaybillError, "has ended", delivery.emit, "r", "x")

    def test_follow_up_after_acknowledgment_is_published_with_its_kind(self):
        delivery, sent = Delivery(b""), []
        delivery._follow_ups = follow_ups = FollowUps("E", b"t", 1024)
        follow_ups.end(sent.append)
        with self.assertLogs("waybill", "ERROR"):
            delivery.emit("r", "x", group="g")
            with delivery._join("sum", b"", {}, Signal("approval", 1)):
                delivery.emit("r", "x")
        late = {"Waybill-Parent": "t"}
        self.assertEqual(
            [(item.message.to.name, item.headers) for item in sent],
            [
                ("/queue/E/r", late | {"Waybill-Late": "item", "Waybill-Group": "g"}),
                ("/queue/E/sum", late | {"Waybill-Late": "held"}),
                ("/queue/E/r", late | {"Waybill-Late": "member"}),
            ],
        )

    def test_only_running_handler_is_parent_within_its_execution(self):
        def parent(to):
            link_to_parent(item := Outgoing(Message(to, "")))
            return item.headers.get("Waybill-Parent")

        follow_ups, background = FollowUps("E", b"t", 1024), contextvars.copy_context()
        self.assertEqual([parent(to) for to in (Queue("E", "r"), Queue("E2", "r"), Topic("E"))], ["t", None, None])
        follow_ups.end()
        self.assertIsNone(background.run(parent, Queue("E", "r")))


class TrackerTest(unittest.IsolatedAsyncioTestCase):
    async def test_every_copy_of_acknowledgment_has_its_follow_ups(self):
        sent = []
        tracker = Tracker(SimpleNamespace(max_payload=1024, flushed_at=0, send=lambda _, frame: sent.append(frame)))
        shard = tracker.shard("s")
        tracker.answer(shard, b"t", Outcome("acknowledged", follow_ups=b"F"))
        tracker.flush()
        tracker.resend()
        tracker.resend_requested(shard, [b"t", b"unknown"])
        self.assertTrue(tracker.is_duplicate(shard, b"t"))
        tracker.flush()
        self.assertEqual(sent, [b"\x01\x13\x01t\x0cacknowledged\x00\x00\x01F"] * 4)
        self.assertTrue(tracker.report(shard)["completed"][0]["follow_ups"])

    async def test_result_is_reported_and_resent(self):
        sent = []
        tracker = Tracker(SimpleNamespace(max_payload=1024, flushed_at=0, send=lambda _, frame: sent.append(frame)))
        shard = tracker.shard("s")
        tracker.answer(shard, b"t", Outcome("acknowledged", result=b"42", result_size=2))
        tracker.flush()
        tracker.resend_requested(shard, [b"t"])
        self.assertEqual(sent, [b"\x01\x13\x01t\x0cacknowledged\x0242\x02"] * 2)
        self.assertEqual(
            tracker.report(shard)["completed"], [{"token": "t", "outcome": "acknowledged", "follow_ups": True}]
        )
