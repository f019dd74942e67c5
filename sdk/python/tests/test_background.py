"""A stage succeeds only with all messages of the threads, tasks and processes that it starts."""

import asyncio
import contextlib
import contextvars
import multiprocessing
import threading
import time
import unittest
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from unittest import mock

import waybill
from waybill import testing
from waybill._wire._concurrency import HANDLER_DAEMON

app = waybill.App("a")
FORK = multiprocessing.get_context("fork")
ALL = [("part", {"n": n}) for n in range(10)]


@app.stage()
def part(n: int) -> None: ...


def emit(n):
    part.emit(n)


def emit_late(n):
    time.sleep(0.005)  # lets the handler return first
    part.emit(n)


def emit_quietly(n):
    with contextlib.suppress(waybill.WaybillError):
        emit_late(n)


async def emit_later(n):
    await asyncio.sleep(0.005)
    part.emit(n)


def call(handler):
    return testing.call(waybill.App("a").stage("s")(handler))


def emitted(handler):
    app._handlers.pop("stage s", None), app._queues.options.pop("*/a.s", None)
    return sorted(testing.call(app.stage("s")(handler)).emitted, key=str)


class BackgroundTest(unittest.TestCase):
    def setUp(self):
        self.shared = ThreadPoolExecutor(2)
        self.shared.submit(int).result()  # its thread precedes the stage
        self.addCleanup(self.shared.shutdown)

    def test_threads_and_tasks_give_all_items(self):
        def own_executor():
            with ThreadPoolExecutor(2) as executor:
                executor.map(emit, range(10))

        def shared_executor():
            self.shared.map(emit_late, range(10))

        def thread_pool():
            with ThreadPool(2) as pool:
                pool.map(emit, range(10))

        def nested_threads():
            for n in range(10):
                threading.Timer(0.005, lambda n=n: threading.Thread(target=emit_late, args=[n]).start()).start()

        async def tasks():
            self.tasks = [asyncio.create_task(emit_later(n)) for n in range(10)]

        async def threads_of_loop():
            self.tasks = [asyncio.get_running_loop().run_in_executor(None, emit_late, n) for n in range(10)]

        for handler in own_executor, shared_executor, thread_pool, nested_threads, tasks, threads_of_loop:
            with self.subTest(handler.__name__):
                self.assertEqual(emitted(handler), ALL)

    def test_thread_belongs_to_the_block_that_starts_it(self):
        def handler():
            with part.after(1):
                self.shared.submit(emit_late, 2)

        self.assertEqual(emitted(handler), [("part", {"n": 1}, [("part", {"n": 2})])])

    def test_concurrent_stages_keep_their_own_items(self):
        stage = waybill.App("a").stage("s")(lambda n: self.shared.submit(emit_late, n) and None)
        with ThreadPoolExecutor(4) as workers:
            got = list(workers.map(lambda n: testing.call(stage, n).emitted, range(4)))
        self.assertEqual(got, [[("a.part", b'{"n":%d}' % n)] for n in range(4)])

    def test_message_that_is_refused_unnoticed_fails_the_stage(self):
        executor = ProcessPoolExecutor(1, FORK)
        self.addCleanup(executor.shutdown)

        def process_pool():
            with FORK.Pool(2) as pool:
                pool.map_async(emit, range(10)).wait()

        def process():
            FORK.Process(target=emit_quietly, args=[1]).start()

        def process_executor():
            executor.submit(emit_late, 1)

        def foreign_thread():
            self.shared.submit(contextvars.Context().run, emit_quietly, 1)

        def invalid_arguments():
            self.shared.submit(emit, "1")

        for handler in process_pool, process, process_executor, foreign_thread, invalid_arguments:
            with self.subTest(handler.__name__):
                self.assertRaisesRegex(Exception, "was not emitted|nothing was sent", call, handler)
                call(lambda: None)

    def test_leftover_of_an_earlier_stage_does_not_fail_the_running_one(self):
        def leave(fails):
            self.context = contextvars.copy_context()
            if fails:
                raise KeyError

        self.assertRaises(KeyError, call, lambda: leave(fails=True))
        call(lambda: self.context.run(emit_quietly, 1))
        call(lambda: leave(fails=False))
        self.assertEqual(emitted(lambda: self.context.run(emit_quietly, 1)), [])

    def test_stage_does_not_wait_for_thread_of_library(self):
        self.addCleanup((released := threading.Event()).set)
        library = compile("thread.start()", "/lib/site-packages/library.py", "exec")
        call(lambda: exec(library, {"__name__": "library", "thread": threading.Thread(target=released.wait)}))

    def test_stage_waits_only_briefly_for_daemons(self):
        self.addCleanup((released := threading.Event()).set)

        def thread():
            threading.Thread(target=released.wait, args=[5], daemon=True).start()

        def work_of_thread():
            (daemon := threading.Thread(target=self.shared.submit, args=[released.wait, 5])).daemon = True
            daemon.start()
            daemon.join()

        def process():
            (daemon := FORK.Process(target=time.sleep, args=[5], daemon=True)).start()
            self.addCleanup(daemon.kill)

        for handler in thread, work_of_thread, process:
            with self.subTest(handler.__name__), mock.patch("waybill._application._background._DAEMON_GRACE", 0.01):
                began_at = time.monotonic()
                call(handler)
                self.assertLess(time.monotonic() - began_at, 5)

    def test_prompt_daemon_gives_its_item(self):
        self.assertEqual(emitted(lambda: threading.Thread(target=emit_late, args=[0], daemon=True).start()), ALL[:1])

    def test_thread_that_only_inherits_the_daemon_flag_gives_its_item(self):
        got = []
        with mock.patch("waybill._application._background._DAEMON_GRACE", 0):
            run = threading.Thread(
                target=lambda: got.extend(emitted(lambda: threading.Timer(0.05, emit, [0]).start())),
                daemon=HANDLER_DAEMON,
            )
            run.start()
            run.join()
        self.assertEqual(got, ALL[:1])
