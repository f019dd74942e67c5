"""The isolation of `async def` handlers whose deliveries arrive together."""

import asyncio
import contextvars
import unittest

from waybill import Delivery
from waybill._client._executor import BoundHandler, Executor, Run
from waybill._wire._concurrency import Mailbox

VARIABLE = contextvars.ContextVar("variable")


class FakeRun(Run):
    def __init__(self, handler, number):
        super().__init__(handler, Delivery(b"", attempt=number), handler.context, 0, 0)
        self.finished = asyncio.get_running_loop().create_future()
        self.on_finished = lambda _: self.finished.set_result(self.result)

    def begin(self):
        return True

    def end(self, result, error):
        self.result = type(error) if error else result


class BurstTest(unittest.IsolatedAsyncioTestCase):
    async def run_burst(self, function, count=3):
        """Start runs in one iteration of the event loop, and return their results or exception types."""
        self.executor, handler = Executor(Mailbox.current()), BoundHandler(function, Mailbox.current())
        self.runs = [FakeRun(handler, number) for number in range(count)]
        for run in self.runs:
            self.executor.start(run)
        return await asyncio.wait_for(asyncio.gather(*(run.finished for run in self.runs)), 60)

    async def test_handlers_that_do_not_suspend_share_task(self):
        async def handle(delivery):
            return asyncio.current_task()

        self.assertEqual(len(set(await self.run_burst(handle))), 1)

    async def test_suspended_handlers_start_in_order_in_separate_tasks(self):
        started, last_started = [], asyncio.Event()

        async def handle(delivery):
            started.append(delivery.attempt)
            if delivery.attempt == 3:
                last_started.set()
            if delivery.attempt:
                await last_started.wait()
            return asyncio.current_task()

        tasks = await self.run_burst(handle, 4)
        self.assertEqual((started, len(set(tasks[1:]))), ([0, 1, 2, 3], 3))

    async def test_new_context_variable_does_not_leak(self):
        async def handle(delivery):
            seen = VARIABLE.get(None)
            VARIABLE.set("set")
            return seen

        self.assertEqual(await self.run_burst(handle), [None] * 3)

    async def test_equal_value_of_context_variable_does_not_leak(self):
        VARIABLE.set(original := [])

        async def handle(delivery):
            seen = VARIABLE.get()
            VARIABLE.set([])
            return seen is original

        self.assertEqual(await self.run_burst(handle), [True] * 3)

    async def test_handler_that_cancels_its_task_does_not_cancel_next_one(self):
        async def handle(delivery):
            if delivery.attempt:
                await asyncio.sleep(0)
            else:
                asyncio.current_task().cancel()

        self.assertEqual(await self.run_burst(handle), [None] * 3)

    async def test_cancellation_reaches_only_its_own_run(self):
        async def handle(delivery):
            if delivery.attempt != 1:
                self.executor.cancel(self.runs[delivery.attempt], "timeout")
            for _ in range(10 if delivery.attempt else 0):  # the first run ends before its cancellation arrives
                await asyncio.sleep(0)

        self.assertEqual(await self.run_burst(handle), [None, None, asyncio.CancelledError])
