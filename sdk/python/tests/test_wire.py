"""Frames, shard hashes, cluster membership and TLS."""

import asyncio
import unittest

import waybill
from waybill._client._publisher import publisher_token
from waybill._client._shards import xxh64
from waybill._wire import _frames
from waybill._wire._membership import Membership


class FrameTest(unittest.TestCase):
    ITEM = b"\x01s\x03tok" + bytes(range(16)) + b"\x02\x01\x03\xe8\x07\x09\x01g\x01\x01h\x01\x01v\x04body"

    def frame(self, *items):
        return b"\x01\x07" + b"".join(bytes([len(item)]) + item for item in items)

    def test_deliveries_are_decoded_with_optional_and_unknown_fields(self):
        epoch, items = _frames.decode_deliveries(self.frame(self.ITEM + b"\x02future", self.ITEM))
        self.assertEqual((epoch, [item[:4] for item in items]), (7, [(b"s", b"tok", 1000, 2), (b"s", b"tok", 1000, 0)]))
        d = items[1][4]
        self.assertEqual(
            (d.id, d.attempt, d.generation, d.max_retries, d.priority, d.group, d.headers, d.data),
            ("00010203-0405-0607-0809-0a0b0c0d0e0f", 2, 1, 3, 9, "g", {"h": "v"}, b"body"),
        )

    def test_repeated_and_changed_fields_are_decoded(self):
        other = self.ITEM.replace(b"\x01s\x03tok", b"\x02s2\x02to").replace(b"\xe8\x07", b"\xe9\x07")
        _, items = _frames.decode_deliveries(self.frame(self.ITEM, self.ITEM.replace(b"tok", b"two"), other, self.ITEM))
        want = [(b"s", b"tok", 1000), (b"s", b"two", 1000), (b"s2", b"to", 1001), (b"s", b"tok", 1000)]
        self.assertEqual([item[:3] for item in items], want)

    def test_truncated_frames_are_rejected(self):
        frame = self.frame(self.ITEM)
        for size in range(3, len(frame)):
            self.assertRaises(ValueError, _frames.decode_deliveries, frame[:size])

    def test_prefetch_fields_are_decoded(self):
        _, items = _frames.decode_deliveries(self.frame(self.ITEM + b"\xe8\x01\x01E\x09\x05", self.ITEM))
        got = [(flags, d.execution, d._payload_limit, concurrency) for *_, flags, d, concurrency in items]
        self.assertEqual(got, [(8 + 32 + 64 + 128, "E", 9, 5), (0, "", 1 << 20, 0)])

    def test_timings_follow_empty_fields(self):
        self.assertEqual(_frames.encode_outcome(b"t", _frames.ACKNOWLEDGED, 300, 1), b"\x09\x01t\0\0\0\0\xac\x02\x01")
        self.assertEqual(_frames.encode_outcome(b"t", _frames.TIMEOUT, 0, 2), b"\x0f\x01t\x07timeout\0\0\0\0\x02")

    def test_outcomes_are_encoded(self):
        self.assertEqual(_frames.encode_outcome(b"tok", _frames.ACKNOWLEDGED), b"\x04\x03tok")
        failed = _frames.Outcome("failed", "e", 300)
        self.assertEqual(_frames.encode_outcome(b"t", failed), b"\x0d\x01t\x06failed\x01e\xac\x02")


class SubjectTest(unittest.TestCase):
    def test_xxh64_matches_reference_values(self):
        for key, want in [
            ("", 0xEF46DB3751D8E999),
            ("a", 0xD24EC4F1A98C6E5B),
            ("/jobs/default", 0x3764FCEEC1D8642E),
            ("k" * 32, 0xE63DE56B0DB466F9),
            ("/queue/019ce6d0-7b1c-7000-8000-0123456789ab/tasks" * 3, 0x26B231C83243FA33),
        ]:
            self.assertEqual(xxh64(key), want, key)

    def test_publisher_name_is_one_bounded_token(self):
        self.assertEqual(publisher_token("host/a.py ~"), "by=host/a%2Epy%20%7E")
        self.assertEqual(publisher_token("a" * 94 + "."), "by=" + "a" * 94)


class MembershipTest(unittest.TestCase):
    def checks(self, *announcements):
        membership = Membership()
        membership.reset(list("abc"))
        return [membership.check(list(announced)) for announced in announcements]

    def test_client_stays_with_majority(self):
        self.assertEqual(self.checks("ab", "ab", "ab"), [False, False, False])

    def test_client_leaves_isolated_node(self):
        self.assertEqual(self.checks("a", "a"), [False, True])

    def test_returning_addresses_stay_missing(self):
        self.assertEqual(self.checks("a", "abc"), [False, True])

    def test_balancer_is_first_until_it_leads_to_minority(self):
        membership = Membership()
        membership.reset(list("abc"))
        self.assertEqual(membership.rank(["balancer"], "balancer")[0], "balancer")
        self.assertEqual(membership.rank(["a", "b"], "a"), ["b", "c", "a"])
        membership.reset(["a"])
        self.assertCountEqual(membership.rank(["balancer"], "balancer")[:2], ["b", "c"])


class TLSTest(unittest.IsolatedAsyncioTestCase):
    async def test_credentials_are_not_sent_to_server_without_tls(self):
        received = asyncio.Queue()

        async def serve(reader, writer):
            writer.write(b'INFO {"auth_required": true}\r\n')
            received.put_nowait(await reader.read(4096))
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            with self.assertRaises(waybill.WaybillError):
                await waybill.connect(f"tls://user:secret@127.0.0.1:{server.sockets[0].getsockname()[1]}")
        self.assertNotIn(b"secret", await received.get())
