"""`testing.call` records what a handler sends, and reaches no mesh."""

import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import waybill
from waybill import testing
from waybill._client._recording import RECORDER
from waybill.testing import Recorded, RecordedStart

app, billing = waybill.App("recorded"), waybill.App("recorded-billing")


@app.job()
def send(order: int) -> None: ...


@billing.job(external=True)
def charge(cents: int) -> None: ...


@app.stage()
def fetch(url: str) -> None: ...


@app.stage()
def report(results: waybill.Results[int]) -> None: ...


def call(handler):
    return testing.call(waybill.App("recorded").job(name="j")(handler))


class RecordingTest(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch("waybill._client._core.Core", side_effect=AssertionError("it has connected")))

    def test_messages_are_recorded(self):
        def handler():
            send.using(delay=60).enqueue(1)
            app.client.publish_many([charge.message(2), fetch.message("open", "/a")])
            app.client.enqueue("plain", "function", "{}")
            app.client.publish(waybill.Topic("paid"), "7", group="g")

        got = call(handler)
        want = [
            Recorded("send", {"order": 1}, options={"delay": 60}),
            Recorded("recorded-billing.charge", {"cents": 2}),
            Recorded("fetch", {"url": "/a"}, "open"),
            Recorded("function", b"{}"),
        ]
        self.assertEqual((got.enqueued, got.published), (want, [Recorded("paid", b"7", options={"group": "g"})]))

    def test_starts_and_signals_are_recorded(self):
        async def handler():
            run = await fetch.using(final=report, deadline=5).start_async("/a")
            await run.signal_async("approval", {"by": "alice"})
            return run.id

        got = call(handler)
        start = RecordedStart(got.result, [Recorded("fetch", {"url": "/a"})], Recorded("report", {}), {"deadline": 5})
        self.assertEqual((got.started, got.signals), ([start], [Recorded("approval", {"by": "alice"}, got.result)]))

    def test_other_requests_and_invalid_messages_are_refused(self):
        for handler, error in [
            (lambda: send.enqueue(1).result(), "UNSUPPORTED.*Mesh"),
            (lambda: app.execution("run").cancel(), "UNSUPPORTED"),
            (lambda: waybill.connect_sync("nats://127.0.0.1:1"), "UNSUPPORTED"),
            (lambda: send.enqueue("1"), "INVALID_ARGS"),
            (lambda: fetch.using(deadline=-1).start("/a"), "INVALID_ARGS"),
        ]:
            self.assertRaisesRegex(waybill.WaybillError, error, call, handler)

    def test_threads_are_recorded_and_a_shared_pool_is_released(self):
        pool = self.enterContext(ThreadPoolExecutor(1))

        def handler():
            pool.submit(send.enqueue, 1).result()
            (thread := threading.Thread(target=send.enqueue, args=[2])).start()
            thread.join()

        self.assertEqual([message.value["order"] for message in call(handler).enqueued], [1, 2])
        self.assertEqual((RECORDER.get(), pool.submit(RECORDER.get).result()), (None, None))

    def test_blob_store_is_not_used(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        store, text = waybill.App("recorded-large", blobs=directory).job(name="store")(lambda text: None), "x" * 70_000
        got = call(lambda: store.enqueue(text) and None)
        self.assertEqual((got.enqueued[0].value, list(directory.iterdir())), ({"text": text}, []))
