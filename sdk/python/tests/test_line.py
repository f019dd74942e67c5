"""Flow control and timeouts, on a fake clock. The tests take the place of the executor."""

import asyncio
import math
import unittest
from types import SimpleNamespace
from unittest import mock

from waybill import Delivery, Snooze
from waybill._client._consumer import Consumer, Runtime
from waybill._client._executor import BoundHandler
from waybill._client._line import Line
from waybill._client._tracker import Tracker
from waybill._wire._concurrency import Mailbox
from waybill._wire._frames import FLAG_PREFETCHED, FLAG_REPORT_START


class LineTest(unittest.IsolatedAsyncioTestCase):
    def subscribe(self, concurrency, capacity=None):
        """With a capacity, the line has a second subscription. It receives the tokens in upper case."""
        self.now, self.frames, self.runs, self.timings = 1000.0, [], {}, {}
        patches = [
            mock.patch(f"waybill._client.{m}.monotonic", lambda: self.now)
            for m in ("_consumer", "_holds", "_limiter", "_line", "_tracker")
        ]
        patches.append(mock.patch.object(asyncio.get_running_loop(), "time", lambda: self.now))
        patches.append(mock.patch("waybill._client._tracker.encode_outcome", self.encode))
        for patch in patches:
            patch.start()
            self.addCleanup(patch.stop)
        asyncio.get_running_loop().set_debug(False)
        self.connection = SimpleNamespace(max_payload=4096, term=0, contact_until=math.inf)
        self.connection.send = lambda _, frame: self.frames.append(frame[1:].decode("latin-1"))
        executor = SimpleNamespace(start=lambda run: self.runs.update({run.token.decode(): run}), cancel=mock.Mock())
        self.tracker, handler = Tracker(self.connection), BoundHandler(asyncio.sleep, None)
        runtime = Runtime(self.connection, executor, self.tracker, None, 0)
        if capacity is not None:
            runtime.shared_lines = dict.fromkeys(("queue=q", "queue=other"), Line(self.tracker, capacity))
        self.consumer = Consumer(runtime, {"kind": "work", "concurrency": concurrency}, "q", lambda: handler)
        self.other = Consumer(runtime, {"kind": "work", "concurrency": 10}, "other", lambda: handler)

    def encode(self, token, outcome, waited_us=0, ran_us=0):
        self.timings[token.decode()] = waited_us, ran_us
        return b"%b:%b " % (outcome.name.encode(), token)

    def deliver(self, tokens, flags=0, default_concurrency=0, shard="s"):
        for token in map(str.encode, tokens):
            self.assertFalse(self.tracker.is_duplicate(self.tracker.shard(shard), token))
            item = b"", token, 3000, flags, Delivery(b""), default_concurrency
            (self.other if token.isupper() else self.consumer).receive(self.tracker.shard(shard), item, self.now)

    def expect_started(self, tokens):
        self.assertEqual("".join(self.runs), tokens)

    def handle(self, token, seconds=0):
        """Run a handler to its end, while no timer can fire."""
        run = self.runs[token]
        if run.has_begun or run.begin():
            self.now += seconds
            run.end(None, None)
        run.on_finished(run)

    async def expect(self, sent, after=0):
        self.now += after
        for _ in range(3):
            await asyncio.sleep(0)
        self.assertEqual("".join(self.frames).strip(), sent)
        self.frames.clear()

    async def test_snooze_is_reported_at_once(self):
        self.subscribe(1)
        self.deliver("a")
        run = self.runs["a"]
        run.begin()
        run.end(None, Snooze(60))
        run.on_finished(run)
        await self.expect("snoozed:a")

    async def test_timeout_counts_only_time_in_handler_process(self):
        self.subscribe(2)
        self.deliver("ab")
        seconds = {"a": 0.1, "b": 0}
        for token, run in self.runs.items():
            run.begin()
            run.argument._process = SimpleNamespace(handler_seconds=lambda token=token: seconds[token])
            run.argument._process.capture_stack = lambda on_stack: on_stack("")
        await self.expect("", after=60)  # the worker has stalled
        self.handle("a")
        await self.expect("acknowledged:a")
        seconds["b"] = 3
        await self.expect("overdue:b", after=3)

    async def test_failure_that_signal_may_have_caused_is_requeued_only_at_shutdown(self):
        self.subscribe(4)
        self.consumer.runtime.interruptions = SimpleNamespace(grace=lambda error, _: error.args[0])
        self.deliver("abcd")
        for run in self.runs.values():
            run.begin()

        def fail(token, grace):
            with self.assertLogs("waybill", "WARNING"):
                self.runs[token].end(None, ValueError(grace))
            self.runs[token].on_finished(self.runs[token])

        fail("a", 0.25)
        fail("b", 4)
        await self.expect("", after=0.2)
        await self.expect("failed:a", after=0.1)
        self.consumer.limiter.close()
        fail("c", 1)
        fail("d", 0)
        await self.expect("cancelled:c failed:d")
        await self.expect("cancelled:b", after=4)  # the wait is not part of the timeout

    async def test_surplus_is_declined_and_routers_take_turns(self):
        self.subscribe(1)
        self.deliver("ab")
        self.runs["a"].begin()
        await self.expect("", after=0.09)
        await self.expect("hold:b declined:b", after=0.02)
        self.deliver("c")
        await self.expect("hold:c declined:c")
        self.handle("a")
        await self.expect("hold:a acknowledged:a ready:b")
        await self.expect("ready:c ready:a", after=0.021)
        self.deliver("b")
        self.handle("b")
        await self.expect("acknowledged:b")

    async def test_delivery_in_transit_does_not_overtake_declined_one(self):
        self.subscribe(1)
        self.deliver("abc")
        self.handle("a", 0.06)
        self.runs["b"].begin()
        await self.expect("acknowledged:a hold:c declined:c", after=0.05)
        self.deliver("d")
        await self.expect("hold:d declined:d")

    async def test_prefetched_delivery_does_not_overtake_declined_one_at_free_slot(self):
        self.subscribe(1)
        self.deliver("ab")
        self.runs["a"].begin()
        await self.expect("hold:b declined:b", after=0.11)
        self.handle("a")
        self.deliver("c", FLAG_PREFETCHED)
        self.expect_started("a")
        await asyncio.sleep(0)
        self.deliver("d")
        self.deliver("e", FLAG_PREFETCHED)
        self.handle("d")
        await asyncio.sleep(0)
        self.expect_started("ade")

    async def test_progress_is_throttled_and_ends_with_latest_value(self):
        self.subscribe(1)
        self.deliver("a")
        (run := self.runs["a"]).begin()
        self.consumer.runtime.executor.io = Mailbox.current()
        run.delivery.set_progress(1)
        await self.expect('"token":"a","value":1}')
        for value in 2, 3:
            run.delivery.set_progress(value)
            await self.expect("", after=0.04)
        await self.expect('"token":"a","value":3}', after=0.03)
        await self.expect("", after=0.2)
        self.handle("a")
        run.delivery.set_progress(4)
        await self.expect("acknowledged:a")

    async def test_fast_handlers_need_no_signals(self):
        self.subscribe(1)
        self.deliver("ab")
        self.handle("a", 0.01)
        self.handle("b", 0.01)
        await self.expect("acknowledged:a acknowledged:b", after=1)

    async def test_timeout_runs_from_start_of_handler(self):
        self.subscribe(1)
        self.deliver("a")
        await self.expect("", after=0.9)
        self.assertTrue(self.runs["a"].begin())
        with self.assertLogs("waybill", "WARNING"):
            await self.expect("", after=2.9)
        await self.expect("overdue:a", after=0.2)
        self.handle("a")
        await self.expect("timeout:a")

    async def test_overdue_handler_keeps_its_slot(self):
        self.subscribe(1)
        self.deliver("a")
        self.runs["a"].begin()
        await self.expect("overdue:a", after=3.1)
        self.deliver("b")
        await self.expect("hold:b declined:b", after=0.2)
        self.handle("a")
        await self.expect("timeout:a ready:b")

    async def test_any_error_after_cancellation_at_shutdown_requeues(self):
        self.subscribe(1)
        self.deliver("a")
        (run := self.runs["a"]).begin()
        run.argument._cancel("shutdown")
        run.end(None, ConnectionError("request aborted"))
        run.on_finished(run)
        await self.expect("cancelled:a")

    async def test_end_of_handler_decides_timeout(self):
        self.subscribe(1)
        self.deliver("a")
        self.handle("a", 3)
        await self.expect("overdue:a timeout:a")
        self.deliver("b")
        (run := self.runs["b"]).begin()
        run.end(None, None)
        await self.expect("", after=10)
        run.on_finished(run)
        await self.expect("acknowledged:b")

    async def test_successors_of_handler_that_held_gil_are_declined(self):
        self.subscribe(10)
        self.deliver("abc")
        for token in "abc":
            self.handle(token, 1)
        await self.expect("acknowledged:a hold:b declined:b hold:c declined:c ready:b")

    async def test_deliveries_leave_blocked_event_loop(self):
        self.subscribe(10)
        self.deliver("abc")
        self.runs["a"].begin()
        with mock.patch("waybill._client._executor.Run.occupies_event_loop", lambda run: run.has_begun):
            await self.expect("hold:b declined:b hold:c declined:c", after=0.11)
        self.handle("b")
        self.assertFalse(self.runs["b"].has_begun)
        await self.expect("ready:b ready:c", after=0.11)

    async def test_delivery_leaves_event_loop_that_other_code_blocks(self):
        self.subscribe(1)
        self.deliver("a")
        await self.expect("hold:a declined:a ready:a", after=1.1)

    async def test_delivery_that_may_be_reassigned_is_not_declined(self):
        self.subscribe(1)
        self.deliver("ab")
        self.connection.term += 1
        await self.expect("", after=0.11)
        self.assertTrue(self.tracker.shard("s").running[b"b"].is_parked)

    async def test_shutdown_declines_without_hold(self):
        self.subscribe(1)
        self.deliver("ab")
        self.consumer.limiter.close()
        await self.expect("declined:b", after=1)

    async def test_outcomes_have_timings(self):
        self.subscribe(1)
        self.deliver("ab")
        self.handle("a", 1 / 64)
        self.handle("b")
        self.assertEqual(self.timings, {"a": (0, 15625), "b": (15625, 1)})

    async def test_default_concurrency_of_mesh_is_enforced(self):
        self.subscribe(None)
        self.deliver("abc", default_concurrency=2)
        self.expect_started("ab")
        self.assertEqual(self.tracker.report(self.tracker.shard("s"))["running"], list("abc"))
        self.deliver("d", default_concurrency=3)
        self.expect_started("abc")

    async def test_cancelled_delivery_in_line_never_begins(self):
        self.subscribe(1)
        self.deliver("ab")
        self.tracker.shard("s").running[b"b"].argument._cancel("cancelled")
        self.handle("a")
        self.handle("b")
        self.assertFalse(self.runs["b"].has_begun)
        await self.expect("acknowledged:a revoked:b")

    async def test_blocked_process_declines_stale_line_and_suspends_timings(self):
        self.subscribe(1)
        self.deliver("ab")
        self.handle("a", 1)
        await self.expect("hold:b declined:b acknowledged:a ready:b")
        for token, after in ("c", 119), ("d", 2):
            self.now += after
            self.deliver(token)
            self.handle(token)
        self.assertEqual((self.timings["c"], self.timings["d"]), ((0, 0), (0, 1)))

    async def test_suspect_starts_only_after_its_signal_has_reached_nats(self):
        self.subscribe(1)
        flushes = asyncio.Queue()
        self.connection.flush = lambda _: flushes.get()
        self.deliver("abc", FLAG_REPORT_START)
        await self.expect("started:a")
        self.expect_started("")
        flushes.put_nowait(True)
        await self.expect("")
        self.handle("a")
        await self.expect("acknowledged:a started:b")
        flushes.put_nowait(False)
        await self.expect("hold:b hold:c declined:c declined:b ready:b")
        self.expect_started("a")

    async def test_shared_line_starts_in_order_of_arrival(self):
        self.subscribe(1, capacity=1)
        self.deliver("aBcdE")
        for count, token in enumerate("aBcdE", 1):
            self.expect_started("aBcdE"[:count])
            self.handle(token)

    async def test_busy_worker_declines_other_function_at_once_and_then_prefers_it(self):
        self.subscribe(1, capacity=1)
        self.deliver("a")
        self.runs["a"].begin()
        await self.expect("", after=0.11)
        self.deliver("B")
        await self.expect("hold:B declined:B")
        self.handle("a")
        await self.expect("hold:a acknowledged:a ready:B")

    async def test_no_delivery_overtakes_declined_one(self):
        self.subscribe(1, capacity=1)
        self.deliver("ab")
        self.runs["a"].begin()
        await self.expect("", after=0.09)
        self.deliver("cD")
        await self.expect("hold:b declined:b hold:c declined:c hold:D declined:D", after=0.02)

    async def test_many_holds_of_one_lane_starve_no_other(self):
        self.subscribe(1, capacity=1)
        self.deliver("abcD")
        self.runs["a"].begin()
        await self.expect("hold:b declined:b hold:c declined:c hold:D declined:D", after=0.11)
        self.handle("a")
        await self.expect("hold:a acknowledged:a ready:b")
        self.deliver("b")
        self.handle("b", 0.05)
        await self.expect("hold:b acknowledged:b ready:D")

    async def test_many_holds_of_one_shard_starve_no_other(self):
        self.subscribe(1)
        self.deliver("abc")
        self.deliver("d", shard="t")
        self.runs["a"].begin()
        await self.expect("hold:b declined:b hold:c declined:c hold:d declined:d", after=0.11)
        self.handle("a")
        await self.expect("hold:a acknowledged:a ready:b")
        self.deliver("b")
        self.handle("b", 0.05)
        await self.expect("hold:b acknowledged:b ready:d")

    async def test_holds_are_scanned_only_when_one_expires(self):
        self.subscribe(1, capacity=0)
        self.deliver("a")
        await self.expect("hold:a declined:a", after=1)
        holds = self.consumer.limiter.line.holds
        with mock.patch.object(holds, "_release_expired", wraps=holds._release_expired) as scan:
            self.deliver("Bc")
            await self.expect("hold:B declined:B hold:c declined:c", after=1)
            self.assertEqual(scan.call_count, 0)
            self.now += 3
            self.deliver("de")
            await self.expect("hold:d declined:d ready:a hold:e declined:e")
            await self.expect("ready:c ready:B", after=1)
            self.assertEqual(scan.call_count, 2)

    async def test_lane_at_its_own_limit_delays_no_other(self):
        self.subscribe(1, capacity=2)
        self.deliver("ab")
        self.runs["a"].begin()
        await self.expect("", after=0.09)
        self.deliver("CD")
        await self.expect("hold:b declined:b", after=0.02)
        self.handle("C", 0.05)
        await self.expect("acknowledged:C")
        self.expect_started("aCD")

    async def test_line_without_process_declines_until_one_is_ready(self):
        self.subscribe(1, capacity=0)
        self.deliver("a")
        await self.expect("hold:a declined:a")
        self.consumer.limiter.line.resize(1)
        await self.expect("ready:a")

    async def test_outcomes_of_processes_share_frame_while_backlog_lasts(self):
        self.subscribe(1, capacity=1)
        self.consumer.limiter.line.has_processes = True
        self.deliver("abcdef")
        self.handle("a")
        await self.expect("")
        await self.expect("acknowledged:a", after=0.005)
        self.handle("b")
        await self.expect("")
        self.handle("c")
        await self.expect("acknowledged:b acknowledged:c")
