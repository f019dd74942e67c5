"""Tests of status, results and progress in the Python SDK. They need a mesh at WAYBILL_NATS."""

import os
import pickle
import queue
import time
import unittest

import waybill

URL = os.environ["WAYBILL_NATS"]
TIMEOUT = 180


class SyncResultsTest(unittest.TestCase):
    def setUp(self):
        self.client = waybill.connect_sync(URL)
        self.addCleanup(self.client.close)
        self.name = self._testMethodName

    def run_message(self, handler, **options):
        self.client.work("results", self.name, handler, **options)
        return self.client.publish(waybill.Queue("results", self.name), "x").handle

    def test_result_accompanies_follow_ups_and_reaches_other_client(self):
        handle = self.run_message(lambda delivery: delivery.emit("next", "y") or "é", result_ttl=60)
        with waybill.connect_sync(URL) as other:
            self.assertEqual(other.message(str(handle)).result(TIMEOUT), "é".encode())
            self.assertEqual(other.execution_status("results").routes["next"].published, 1)
        self.assertRaisesRegex(waybill.WaybillError, "CONFLICT", handle.cancel)

    def test_dead_message(self):
        with self.assertRaisesRegex(waybill.MessageDead, "FUNCTION_FAILED.*ZeroDivisionError") as caught:
            self.run_message(lambda _: 1 / 0, result_ttl=60, max_retries=1).result(TIMEOUT)
        self.assertIn("Traceback", caught.exception.status.stack)

    def test_unusable_result_does_not_rerun_handler(self):
        outputs = [bytes(1 << 20 | 1), {"a": 1}, "\ud800"]
        self.client.work("results", self.name, lambda delivery: outputs[delivery.json()], result_ttl=60)
        for index in range(len(outputs)):
            with self.subTest(index), self.assertRaises(waybill.MessageDead) as caught:
                self.client.publish(waybill.Queue("results", self.name), str(index)).handle.result(TIMEOUT)
            self.assertEqual((caught.exception.status.state, caught.exception.status.attempt), ("dead", 1))

    def test_queue_without_results_ignores_return_value(self):
        with self.assertNoLogs("waybill"):
            self.client.work("plain", "r", lambda _: object())
            handle = self.client.publish(waybill.Queue("plain", "r"), "x").handle
            status = self.client.wait_execution("plain", timeout=TIMEOUT)
        self.assertEqual((status.acknowledged, status.failed_attempts), (1, 0))
        self.assertRaisesRegex(waybill.WaybillError, "NOT_FOUND", handle.status)

    def test_progress_timeout_and_cancellation(self):
        reasons = queue.Queue()

        def work(delivery):
            for done in range(1000):
                delivery.set_progress({"done": done})
            delivery.wait_cancelled(TIMEOUT)
            reasons.put(delivery.cancel_reason)

        handle, deadline = self.run_message(work, result_ttl=60), time.monotonic() + TIMEOUT
        while handle.status().progress != {"done": 999}:
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.05)
        self.assertRaisesRegex(waybill.ResultTimeout, "TIMEOUT.*running", handle.result, 1)
        self.assertEqual(handle.cancel().state, "cancelled")
        self.assertRaises(waybill.MessageCancelled, handle.result, TIMEOUT)
        self.assertEqual(reasons.get(timeout=TIMEOUT), "cancelled")

    def test_receipt_remains_a_plain_tuple(self):
        receipt = self.client.publish(waybill.Topic("t"), "x")
        self.assertEqual((len(receipt), pickle.loads(pickle.dumps(receipt))), (7, receipt))
        self.assertRaisesRegex(waybill.WaybillError, "UNSUPPORTED", lambda: receipt.handle)
        self.assertRaisesRegex(waybill.WaybillError, "INVALID_ARGS", self.client.message, receipt.message_id)


class AsyncResultsTest(unittest.IsolatedAsyncioTestCase):
    async def test_output_of_job_is_its_result(self):
        async def double(call):
            return str(2 * call.json())

        async with await waybill.connect(URL) as client:
            await client.define("doubles", result_ttl=60, result_max_bytes=1 << 20)
            handle = (await client.enqueue("doubles", "double", "21")).handle
            delayed = (await client.enqueue("doubles", "double", "1", delay=3600)).handle
            self.assertFalse((await handle.status_async()).finished)
            await client.handle("default", "double", double)
            self.assertEqual(await handle.result_async(TIMEOUT), b"42")
            self.assertEqual((await delayed.cancel_async()).state, "cancelled")
            self.assertTrue(await client.define("doubles", reset=["result_ttl", "result_max_bytes"]))


if __name__ == "__main__":
    unittest.main()
