"""Successors, on a fake clock. A real line and pool send them, and the tests play the handler processes."""

import asyncio
import io
import math
import unittest
from types import SimpleNamespace
from unittest import mock

from waybill import Delivery
from waybill._client._consumer import Consumer, Runtime
from waybill._client._executor import BoundHandler, Executor
from waybill._client._line import Line
from waybill._client._revalidator import stop
from waybill._client._tracker import Tracker
from waybill._wire._concurrency import Mailbox
from waybill._wire._frames import FLAG_REPORT_START
from waybill._worker import _child, _groups, _messages, _pool

CLOCK_USERS = "_consumer", "_holds", "_limiter", "_line", "_tracker"


class FakeProcess:
    """The other end of a `Process`. It applies the real rule for starting a successor."""

    def __init__(self, pool):
        with mock.patch("multiprocessing.context.SpawnProcess.start"), mock.patch("threading.Thread"):
            self.process = _pool.Process(None, 0, pool._io, pool._durations, pool._offer)
        self.requests, self.shared, self.running = [], self.process._latest, 0
        self.process._write, self.process._kill, self.process._send = self.receive, mock.Mock(), mock.Mock()
        self.child = _child._Child(None, None, None, self.shared)
        pool._offer(self.process, False)

    def receive(self):
        data = bytes(self.process._unsent)
        self.process._unsent.clear()
        stream = io.BytesIO(data)
        while stream.tell() < len(data):
            self.requests.append(_messages.read_request(stream))

    def start(self):
        """Return the payload of the next run that starts, or an empty string if all are skipped."""
        self.receive()
        while self.requests:
            number, start_by, _, delivery = self.requests.pop(0)
            if not start_by or self.child._may_start_successor(number, start_by):
                self.shared[_child.NUMBER] = self.running = number
                self.shared[_child.STARTED_AT] = _child.monotonic()
                return delivery.data.decode()
            self.process._apply((number, None, b"", 0, False))
        return ""

    def reply(self, number=0, is_spent=False):
        self.process._apply((number or self.running, b"", b"", 0.0001, is_spent))

    def run_all(self):
        started = ""
        while token := self.start():
            started += token
            self.reply()
        return started

    def exit(self):
        self.process.is_usable = False
        self.process._exit_code.set_result(1)
        self.process._detach()

    def close(self):
        for channel in self.process._socket, self.process._stacks, self.process._control, self.process._lifeline:
            channel.close()


class SuccessorTest(unittest.IsolatedAsyncioTestCase):
    def serve(self, size, limit=None):
        """Serve two fast handlers. The second receives the tokens in upper case, and has the limit."""
        self.now, self.outcomes = 1000.0, []
        modules = [f"_client.{name}" for name in CLOCK_USERS] + ["_worker._backlog", "_worker._child", "_worker._pool"]
        for module in modules:
            self.enterContext(mock.patch(f"waybill.{module}.monotonic", lambda: self.now))
        self.enterContext(mock.patch.object(asyncio.get_running_loop(), "time", lambda: self.now))
        self.enterContext(mock.patch("waybill._client._tracker.encode_outcome", self.encode))
        asyncio.get_running_loop().set_debug(False)
        connection = SimpleNamespace(max_payload=4096, term=0, contact_until=math.inf, send=lambda *_: None)
        self.tracker, self.consumers = Tracker(connection), []
        runtime = Runtime(connection, Executor(Mailbox.current()), self.tracker, None, 0)
        pool, self.line = _pool.Pool(None, 0, 0, None), Line(self.tracker, 0, has_processes=True)
        pool.start(Mailbox.current(), self.line)
        self.durations = pool._durations
        self.durations.update({"queue=q": 0.0001, "queue=other": 0.0001})
        runtime.shared_lines = dict.fromkeys(self.durations, self.line)

        def subscribe(source, remote, concurrency):
            spec, handler = {"kind": "work", "concurrency": concurrency}, BoundHandler(remote, None)
            self.consumers.append(Consumer(runtime, spec, source, lambda: handler))

        handlers = [
            SimpleNamespace(_label=f"queue={q}", _concurrency=n, _subscribe=lambda _, *rest, q=q: subscribe(q, *rest))
            for q, n in (("q", None), ("other", limit))
        ]
        _groups.Pooled(handlers, size, pool).subscribe(None)
        processes = [FakeProcess(pool) for _ in range(size)]
        for process in processes:
            self.addCleanup(process.close)
        return processes

    def encode(self, token, outcome, *_):
        if outcome.name not in ("hold", "ready"):
            self.outcomes.append(f"{outcome.name}:{token.decode()}")
        return b"."

    def deliver(self, tokens, flags=0):
        for token in map(str.encode, tokens):
            item = b"", token, 3000, flags, Delivery(token), 0
            self.consumers[token.isupper()].receive(self.tracker.shard("s"), item, self.now)

    async def expect(self, outcomes, after=0):
        self.now += after
        for _ in range(3):
            await asyncio.sleep(0)
        self.assertEqual(" ".join(self.outcomes), outcomes)
        self.outcomes.clear()

    def expect_empty_line(self):
        self.assertEqual((self.line.running, self.line.successors, self.line.waiting), (0, 0, set()))

    async def test_process_starts_successors_before_worker_has_read_replies(self):
        (process,) = self.serve(1)
        self.deliver("aBc")
        self.assertEqual([process.start() for _ in range(3)], ["a", "B", "c"])
        await self.expect("", after=0.05)  # claimed successors are not taken back
        for number in 1, 2, 3:
            process.reply(number)
        await self.expect("acknowledged:a acknowledged:B acknowledged:c")
        self.expect_empty_line()

    async def test_slow_handler_has_no_successor(self):
        self.serve(1)
        self.durations.record("queue=q", 1)
        self.deliver("ab")
        self.assertEqual(self.line.successors, 0)

    async def test_suspect_of_crash_is_no_successor_and_is_not_overtaken(self):
        self.serve(1)
        self.deliver("a")
        self.deliver("b", FLAG_REPORT_START)
        self.deliver("c")
        self.assertEqual(self.line.successors, 0)

    async def test_successors_of_blocked_process_run_once_in_another(self):
        blocked, other = self.serve(2)
        self.deliver("abcdef")
        self.assertEqual((blocked.start(), other.run_all()), ("a", "bdf"))
        await self.expect("acknowledged:b acknowledged:d acknowledged:f", after=0.022)
        self.assertEqual(other.run_all(), "ce")
        blocked.reply()
        self.assertEqual(blocked.run_all(), "")
        await self.expect("acknowledged:c acknowledged:e acknowledged:a")
        self.expect_empty_line()

    async def test_successors_are_declined_if_no_process_becomes_free(self):
        (process,) = self.serve(1)
        self.deliver("abc")
        process.start()
        await self.expect("", after=0.022)
        await self.expect("declined:b declined:c", after=0.08)

    async def test_successor_does_not_overtake_skipped_one(self):
        (process,) = self.serve(1)
        self.deliver("ab")
        self.now += 0.004
        self.deliver("c")
        process.start()
        self.now += 0.018  # after the start-by time of b, and before that of c
        self.assertFalse(process.child._may_start_successor(*process.requests.pop(0)[:2]))
        self.assertFalse(process.child._may_start_successor(*process.requests.pop(0)[:2]))
        process.reply()
        process.process._apply((2, None, b"", 0, False))
        self.assertEqual(process.run_all(), "bc")
        self.expect_empty_line()

    async def test_crash_fails_only_started_run(self):
        (process,) = self.serve(1)
        self.deliver("abcd")
        process.start()
        process.reply()
        process.start()
        with self.assertLogs("waybill", "WARNING"):
            process.exit()
            await self.expect("acknowledged:a failed:b")
        await self.expect("declined:c declined:d", after=0.11)
        self.expect_empty_line()

    async def test_crash_between_runs_fails_none(self):
        crashed, other = self.serve(2)
        self.deliver("abc")
        crashed.start()
        crashed.reply()
        crashed.exit()
        self.assertEqual(other.run_all(), "bc")
        await self.expect("acknowledged:a acknowledged:b acknowledged:c")
        self.expect_empty_line()

    async def test_recycled_process_returns_successors(self):
        spent, other = self.serve(2)
        self.deliver("abcde")
        spent.start()
        spent.reply(is_spent=True)
        self.assertEqual(other.run_all(), "bdce")
        self.expect_empty_line()

    async def test_cancelled_successor_never_starts(self):
        (process,) = self.serve(1)
        self.deliver("abc")
        stop(self.tracker.shard("s").running[b"b"], "cancelled")
        self.assertEqual(process.run_all(), "ac")
        await self.expect("acknowledged:a revoked:b acknowledged:c")
        self.expect_empty_line()

    async def test_successor_that_has_started_receives_its_cancellation(self):
        (process,) = self.serve(1)
        self.deliver("ab")
        process.start(), process.start()
        stop(self.tracker.shard("s").running[b"b"], "cancelled")
        process.reply(1)
        process.process._send.assert_called_once_with((2, "cancelled"))

    async def test_kill_for_handler_that_has_ended_spares_its_successor(self):
        (process,) = self.serve(1)
        self.deliver("ab")
        process.start(), process.start()
        stop(self.tracker.shard("s").running[b"a"], "cancelled")
        await self.expect("", after=0.001)
        process.process._kill.assert_not_called()

    async def test_successors_keep_limit_of_their_handler(self):
        first, second = self.serve(2, limit=1)
        self.deliver("AbCD")
        self.assertEqual((second.run_all(), first.run_all()), ("b", "ACD"))

    async def test_drain_waits_for_started_successor_and_declines_others(self):
        (process,) = self.serve(1)
        self.deliver("aBC")
        process.start(), process.start()
        drained = asyncio.create_task(self.consumers[1].drain(1))
        await self.expect("")
        process.reply(1)
        await self.expect("acknowledged:a declined:C", after=0.022)
        self.assertFalse(drained.done())
        process.reply()
        self.assertEqual((await drained, process.start()), (0, ""))
        await self.expect("acknowledged:B")
