"""References to blobs, and the outcomes of a handler whose store fails."""

import base64
import contextlib
import hashlib
import json
import os
import tempfile
import threading
import unittest
from pathlib import Path
from unittest import mock

import waybill
from waybill._application._blobs import Blob
from waybill._application._stores import Directory
from waybill._client._follow_ups import FollowUps
from waybill._wire._errors import Incompatible

LARGE = "x" * 70_000


class BlobsTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.store = Path(directory.name) / "my blobs"
        self.app = waybill.App("a", blobs=self.store.as_uri())

        @self.app.stage()
        def repeat(text: str, times: int = 1) -> str:
            return text * times

        self.repeat = repeat

    def deliver(self, data, *, keeps_result=True, timeout=0):
        delivery = waybill.Delivery(data)
        delivery._keeps_result, delivery._timeout = keeps_result, timeout
        return self.repeat._run(delivery)

    def test_result_is_stored_only_if_requested_and_over_64_kib(self):
        self.assertEqual(len(self.deliver(b'{"text":"x","times":65534}')), 65536)
        self.deliver(b'{"text":"x","times":65535}', keeps_result=False)
        self.assertFalse(self.store.exists())
        content = json.dumps("x" * 65535).encode()
        name = hashlib.sha256(content).hexdigest()
        reference = self.deliver(b'{"text":"x","times":65535}')
        self.assertEqual(reference, b'{"$waybill_blob":{"sha256":"%b","size":65537}}' % name.encode())
        self.assertEqual({file.name: file.read_bytes() for file in self.store.iterdir()}, {name: content})

    def test_reference_copies_declared_fields_first_and_small_scalars(self):
        fields = {"big": LARGE, "list": [1], **{f"f{n}": "y" * 1000 for n in range(20)}, "tenant": "é", "n": 1 << 60}
        reference = json.loads(Blob.of(json.dumps(fields).encode()).reference({"group_field": "tenant"}))
        self.assertEqual(list(reference), ["$waybill_blob", "tenant", *(f"f{n}" for n in range(8)), "n"])
        self.assertEqual((reference["tenant"], reference["n"]), ("é", 1 << 60))

    def test_reader_verifies_reference_and_ignores_copies(self):
        blob = Blob.of(b'{"text":"a"}')
        self.assertRaisesRegex(Incompatible, "is not in", self.deliver, blob.reference())
        Directory(self.store).write(*blob)
        self.assertEqual(self.deliver(blob.reference()[:-1] + b',"times":2}'), b'"a"')
        for sha256, size in ("../" + blob.sha256[3:], 12), (blob.sha256, 11), (blob.sha256, 1 << 70), (blob.sha256, -2):
            reference = json.dumps({"$waybill_blob": {"sha256": sha256, "size": size}}).encode()
            self.assertRaises(waybill.Reject, self.deliver, reference)
        (self.store / blob.sha256).write_bytes(b'{"text":"b"}')
        self.assertRaisesRegex(waybill.Reject, "checksum", self.deliver, blob.reference())
        self.repeat = waybill.App("a").stage()(self.repeat.__wrapped__)
        self.assertRaisesRegex(Incompatible, "`blobs`", self.deliver, blob.reference())

    def test_unavailable_store_snoozes_reader_and_fails_writer(self):
        self.store.touch()
        self.assertRaises(waybill.Snooze, self.deliver, Blob.of(b"{}").reference())
        with self.assertRaisesRegex(waybill.WaybillError, "UNAVAILABLE.*blob store"):  # it consumes the attempt
            self.deliver(b'{"text":"x","times":70000}', timeout=0.1)
        producer = self.app.stage("producer")(lambda: self.repeat.start(LARGE))
        self.assertRaisesRegex(waybill.WaybillError, "UNAVAILABLE.*blob store", producer._run, waybill.Delivery(b""))
        self.assertRaisesRegex(waybill.WaybillError, "UNAVAILABLE.*blob store", self.repeat.enqueue, "E", LARGE)
        self.assertRaisesRegex(waybill.WaybillError, "UNAVAILABLE.*blob store", self.repeat.start, LARGE)

    def test_missing_directory_is_an_outage(self):
        large = b'{"text":"x","times":70000}'
        reference = self.deliver(large)
        moved = self.store.rename(self.store.with_name("moved"))
        self.assertRaisesRegex(waybill.WaybillError, "UNAVAILABLE", self.deliver, large, timeout=0.1)
        self.assertRaises(waybill.Snooze, self.deliver, reference)
        moved.rename(self.store)
        self.assertEqual(self.deliver(large), reference)

    @mock.patch("waybill._application._scope._MAX_PAUSE", 0.001)
    def test_failed_upload_is_retried_without_the_handler(self):
        handler = mock.Mock(return_value=LARGE)
        for declare in self.app.job, self.app.stage:
            handler.reset_mock()
            delivery = waybill.Delivery(b"")
            delivery._keeps_result = True
            with mock.patch.object(Directory, "write", side_effect=[OSError, OSError, None]) as write:
                self.assertIn(b"$waybill_blob", declare(name="f")(lambda: str(handler()))._run(delivery))
            self.assertEqual((handler.call_count, write.call_count), (1, 3))

    def test_reader_follows_no_link_and_opens_no_pipe(self):
        blob, outside = Blob.of(b'{"text":"a"}'), self.store.with_name("secret")
        outside.write_bytes(blob.data)
        self.store.mkdir()
        for create in os.mkfifo, lambda path: path.symlink_to(outside):
            (self.store / blob.sha256).unlink(missing_ok=True)
            create(self.store / blob.sha256)
            self.assertRaisesRegex(Incompatible, "is not in", self.deliver, blob.reference())
        Directory(self.store).write(blob.sha256, b"other")
        self.assertEqual(outside.read_bytes(), blob.data)

    def test_hung_store_snoozes_handler(self):
        self.addCleanup((released := threading.Event()).set)
        with mock.patch.object(Directory, "read", lambda *_: released.wait()):
            self.assertRaises(waybill.Snooze, self.deliver, Blob.of(b"{}").reference(), timeout=0.02)

    def test_emit_uploads_after_handler_has_returned(self):
        @self.app.stage()
        def source() -> None:
            self.repeat.emit(LARGE)
            self.assertFalse(self.store.exists())

        delivery = waybill.Delivery(b"")
        delivery._follow_ups = follow_ups = FollowUps("E", b"t", 1024)
        source._run(delivery)
        self.assertIn(next(self.store.iterdir()).name.encode(), follow_ups.end().follow_ups)

    def acknowledge(self, source):
        """Return the result and the follow-ups of a stage."""
        delivery = waybill.Delivery(b"")
        delivery._follow_ups, delivery._keeps_result = FollowUps("E", b"t", 1 << 20), True
        return source._run(delivery), delivery._follow_ups.end().follow_ups

    def test_medium_values_are_stored_after_half_of_acknowledgment(self):
        @self.app.stage()
        def source() -> str:
            for n in range(30):
                self.repeat.emit(LARGE[:60_000], n)
            self.repeat.emit(LARGE[:2000])
            return LARGE[:3000]

        self.assertEqual([part.count(b"$waybill_blob") for part in self.acknowledge(source)], [1, 21])
        self.assertEqual(len(list(self.store.iterdir())), 22)

    def test_medium_values_are_stored_after_half_of_start(self):
        client = mock.AsyncMock(**{"_open.return_value": mock.Mock(**{"tracing.start_publish.return_value": None})})
        with mock.patch("waybill._client._run.Client", return_value=client):
            self.app.start([self.repeat.bind(LARGE[:60_000])] * 20)
        inputs = client._request_with_job.call_args.args[2]["input"]
        self.assertEqual([b"$waybill_blob" in base64.b64decode(m["data"]) for m in inputs], [False] * 5 + [True] * 15)

    def test_dropped_join_stores_nothing(self):
        @self.app.stage()
        def source() -> None:
            with contextlib.suppress(KeyError), self.repeat.after(LARGE):
                self.repeat.emit(LARGE, 2)
                raise KeyError

        self.assertEqual((self.acknowledge(source), self.store.exists()), ((b"null", b""), False))

    def test_emit_uses_store_of_receiving_application(self):
        source = waybill.App("b", blobs=self.store.with_name("other")).stage("s")(lambda: self.repeat.emit(LARGE))
        self.acknowledge(source)
        self.assertEqual(list(self.store.parent.iterdir()), [self.store])

    @mock.patch("waybill._application._blobs._BASE_TIMEOUT", 0)
    @mock.patch("waybill._application._blobs._MIN_BYTES_PER_SECOND", 1e7)
    def test_hung_store_fails_producer(self):
        self.addCleanup((released := threading.Event()).set)
        with mock.patch.object(Directory, "write", lambda *_: released.wait()):
            self.assertRaisesRegex(waybill.WaybillError, "UNAVAILABLE.*no reply", self.repeat.start, LARGE)

    def test_transaction_inserts_reference(self):
        self.app.job()(self.repeat.__wrapped__).enqueue_tx(cursor := mock.Mock(), LARGE)
        self.assertEqual(self.deliver(cursor.execute.call_args.args[1][3], keeps_result=False), f'"{LARGE}"'.encode())
        self.assertEqual(len(list(self.store.iterdir())), 1)

    def test_value_cannot_pose_as_reference(self):
        forge = self.app.stage("forge")(lambda: {"$waybill_blob": 1})
        self.assertIn("reserved", forge._run(waybill.Delivery(b"")).reason)

    def test_invalid_location_or_missing_library_fails_at_start(self):
        for location in "", "gs://b/p", "s3://", "s3://key:secret@b/p", "file://host/p", Path("s3://b/p"):
            self.assertRaisesRegex(waybill.WaybillError, "invalid blobs", waybill.App, "a", blobs=location)
        with mock.patch.dict("sys.modules", boto3=None):
            self.assertRaisesRegex(waybill.WaybillError, r"pip install.*\[s3]", waybill.App, "a", blobs="s3://b")
