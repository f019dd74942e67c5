"""Tests of the Python SDK's kinds of handlers and clients. They need a mesh at WAYBILL_NATS."""

import asyncio
import contextlib
import functools
import os
import queue
import socket
import sys
import threading
import time
import unittest

import waybill

URL = os.environ["WAYBILL_NATS"]
TIMEOUT = 180
POLL_SECONDS = 0.1


def waybill_threads():
    """Return the names of the SDK's threads that do not end."""
    threads = [thread for thread in threading.enumerate() if thread.name.startswith("waybill")]
    for thread in threads:
        thread.join(TIMEOUT)
    return [thread.name for thread in threads if thread.is_alive()]


class AsyncClientTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.client = await waybill.connect(URL)

    async def asyncTearDown(self):
        await self.client.close()
        self.assertEqual(waybill_threads(), [])

    # The Go test checks that each message of the execution "forms" is acknowledged on its first attempt.
    async def test_every_form_of_handler_runs_once(self):
        loop, runs = asyncio.get_running_loop(), queue.Queue()

        def plain(delivery):
            runs.put(("plain", threading.current_thread() is not threading.main_thread()))

        async def coroutine(name, delivery):
            runs.put((name, asyncio.get_running_loop() is loop))

        class Object:
            async def __call__(self, delivery):
                await coroutine("object", delivery)

        handlers = {
            "plain": plain,
            "partial": functools.partial(coroutine, "partial"),
            "lambda": lambda delivery: coroutine("lambda", delivery),
            "object": Object(),
        }
        for route, handler in handlers.items():
            worker = await self.client.work("forms", route, handler)
            await self.client.publish(waybill.Queue("forms", route), "x")
            self.assertEqual(await asyncio.to_thread(runs.get, timeout=TIMEOUT), (route, True))
            await worker.stop()
        self.assertTrue(runs.empty())

    async def test_def_handler_publishes(self):
        run, results = self.client.scoped("relay"), asyncio.Queue()
        await run.subscribe("in", "relay", lambda d: self.client.sync.scoped(d.execution).publish("out", d.data))
        await run.subscribe("out", "sink", results.put)
        await run.publish("in", "payload")
        self.assertEqual((await asyncio.wait_for(results.get(), TIMEOUT)).data, b"payload")

    async def test_def_handlers_run_concurrently(self):
        barrier, passed = threading.Barrier(40), queue.Queue()
        await self.client.work("threads", "jobs", lambda _: passed.put(barrier.wait(TIMEOUT)), concurrency=40)
        await self.client.publish_many(waybill.Message(waybill.Queue("threads", "jobs"), "x") for _ in range(40))
        await asyncio.to_thread(passed.get, timeout=TIMEOUT)

    async def test_function_results(self):
        def unknown(call):
            raise waybill.WaybillError(waybill.Code.NOT_FOUND, "no such order")

        await self.client.handle("results", "coded", unknown)
        await self.client.handle("results", "dict", lambda call: {})
        await self.client.handle("results", "huge", lambda call: bytes(65 << 20))
        for function, code in [("coded", "NOT_FOUND"), ("dict", "FUNCTION_FAILED"), ("huge", "PAYLOAD_TOO_LARGE")]:
            with self.subTest(function), self.assertRaises(waybill.WaybillError) as caught:
                await self.client.call("results", function, "{}", timeout=TIMEOUT)
            self.assertEqual(caught.exception.code, code)


class SyncClientTest(unittest.TestCase):
    def test_async_handler_runs_and_publishes(self):
        results = queue.Queue()
        with waybill.connect_sync(URL) as client:

            async def relay(delivery):
                await client.aio.publish(waybill.Queue("sync", "out"), delivery.data)

            client.work("sync", "in", relay)
            client.work("sync", "out", results.put)
            client.publish(waybill.Queue("sync", "in"), "payload")
            self.assertEqual(results.get(timeout=TIMEOUT).data, b"payload")
        self.assertEqual(waybill_threads(), [])
        with self.assertRaisesRegex(waybill.WaybillError, "UNAVAILABLE: the client is closed"):
            client.publish(waybill.Queue("sync", "in"), "too late")

    def test_returned_failure_counts_as_raised(self):
        outcomes = [
            (waybill.Reject("bad"), "dead", 1),
            (waybill.Outcome.REJECTED, "dead", 1),
            (ValueError("bad"), "dead", 2),
            (waybill.Outcome.FAILED, "dead", 2),
            (waybill.Outcome.ACKNOWLEDGED, "succeeded", 1),
            ("FAILED", "succeeded", 1),
        ]

        async def returns_async(delivery):
            return outcomes[delivery.json()][0]

        with waybill.connect_sync(URL) as client, self.assertLogs("waybill", "WARNING"):
            for route, handler in ("def", lambda delivery: outcomes[delivery.json()][0]), ("async", returns_async):
                client.work("returns", route, handler, max_retries=2, backoff=0.01, result_ttl=60)
                for index, (value, *want) in enumerate(outcomes):
                    handle = client.publish(waybill.Queue("returns", route), str(index)).handle
                    with contextlib.suppress(waybill.MessageDead):
                        handle.result(TIMEOUT)
                    self.assertEqual([(status := handle.status()).state, status.attempt], want, (route, value))

    def test_worker_continues_after_exit_in_async_handler(self):
        async def exit_once(delivery):
            return sys.exit(1) if delivery.attempt == 1 else "done"

        with waybill.connect_sync(URL) as client, self.assertLogs("waybill", "WARNING"):
            client.work("exit", "jobs", exit_once, backoff=0.01, result_ttl=60)
            self.assertEqual(client.publish(waybill.Queue("exit", "jobs"), "x").handle.result(TIMEOUT), b"done")

    def test_white_space_in_reply_subject_keeps_connection(self):
        calls, (host, _, port) = queue.Queue(), URL.rpartition("/")[2].partition(":")
        with waybill.connect_sync(URL) as client, socket.create_connection((host, int(port))) as raw:
            client.handle("raw", "f", lambda call: calls.put(call.data))
            raw.sendall(b'CONNECT {"verbose":false}\r\n')
            with self.assertNoLogs("waybill"):
                for space in b"\r", b"\f", b"\v":
                    raw.sendall(b"PUB wb.v1.fn.raw.f _CALL.a.x%by 1\r\n%b\r\n" % (space, space))
                    self.assertEqual(calls.get(timeout=TIMEOUT), space)

    def test_worker_of_closed_event_loop_stops(self):
        async def subscribe(client):
            async def never(delivery):
                pass

            await client.work("orphan", "jobs", never)

        with waybill.connect_sync(URL) as client, self.assertLogs("waybill", "ERROR"):
            asyncio.run(subscribe(client.aio))
            while client.publish(waybill.Queue("orphan", "jobs"), "x").listeners:
                time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    unittest.main()
