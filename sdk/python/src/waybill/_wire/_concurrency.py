"""Small tools for event loops and threads."""

import asyncio
import contextlib
import logging
import os
import selectors
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, cast

from waybill._wire._log import escape_record

log = logging.getLogger("waybill")
log.addFilter(escape_record)


class _Truth(int):
    """A true value with an identity of its own."""


HANDLER_DAEMON = cast(bool, _Truth(1))
"""The `daemon` flag of the threads that run handlers. A thread inherits the flag of its creator, so this value
distinguishes a handler's ordinary threads from those that it has made daemons."""


def run_inline[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError(f"{coroutine!r} suspended unexpectedly")


def wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()


class Flag:
    """Like `asyncio.Event`, with a timeout."""

    def __init__(self) -> None:
        self.is_set = False
        self._waiters: set[asyncio.Future[None]] = set()

    def set(self) -> None:
        self.is_set = True
        for waiter in self._waiters:
            wake(waiter)

    def clear(self) -> None:
        self.is_set = False

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait until the flag is set or `timeout` seconds have passed, and report whether it is set."""
        if not self.is_set:
            loop = asyncio.get_running_loop()
            waiter = loop.create_future()
            timer = None if timeout is None else loop.call_later(timeout, wake, waiter)
            self._waiters.add(waiter)
            try:
                await waiter
            finally:
                self._waiters.discard(waiter)
                if timer:
                    timer.cancel()
        return self.is_set


class Tasks:
    """Owns background tasks. It logs their failures, and `close` cancels and awaits them."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._reap)
        return task

    def pending(self) -> list[asyncio.Task[Any]]:
        return list(self._tasks)

    def _reap(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            log.error("background task failed", exc_info=error)

    async def close(self) -> None:
        await cancel_all(set(self._tasks))


async def cancel_all(tasks: set[asyncio.Task[Any]]) -> None:
    """Cancel tasks and wait for them. The cancellation is repeated, because the NATS client can swallow one."""
    while tasks:
        for task in tasks:
            task.cancel()
        _, tasks = await asyncio.wait(tasks, timeout=0.1)


class Mailbox:
    """Runs callbacks from any thread on an event loop, in order. A burst of callbacks wakes the loop only once."""

    _local = threading.local()

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._items: deque[tuple[Callable[[Any], object], object]] = deque()
        self._scheduled = self._deferred = False

    @classmethod
    def current(cls) -> Mailbox:
        """Return the mailbox of the running event loop."""
        loop = asyncio.get_running_loop()
        mailbox: Mailbox | None = getattr(cls._local, "mailbox", None)
        if mailbox is None or mailbox.loop is not loop:
            mailbox = cls._local.mailbox = cls(loop)
        return mailbox

    def post[T](self, callback: Callable[[T], object], argument: T) -> None:
        """Schedule `callback(argument)`. The callback is never called if the loop has been closed."""
        self._items.append((callback, argument))
        if not self._scheduled:
            self._schedule()

    def post_deferred[T](self, callback: Callable[[T], object], argument: T) -> None:
        """Like `post`, but wake the loop only in the next iteration of the caller's loop, which must never block.

        A loop that wakes in the middle of a burst takes the GIL from the caller again and again, for a few callbacks.
        """
        self._items.append((callback, argument))
        if not self._deferred:
            self._deferred = True
            asyncio.get_running_loop().call_soon(self._schedule)

    def _schedule(self) -> None:
        self._deferred = False
        if not self._scheduled:
            self._scheduled = True
            try:
                self.loop.call_soon_threadsafe(self._run)
            except RuntimeError:
                self._items.clear()
                self._scheduled = False

    def _run(self) -> None:
        self._scheduled = False
        for _ in range(len(self._items)):
            callback, argument = self._items.popleft()
            try:
                callback(argument)
            except Exception:
                log.exception("internal callback failed")


class _Selector(selectors.SelectSelector if sys.platform == "win32" else selectors.PollSelector):  # type: ignore[misc]
    """A selector that a forked child cannot disturb. With epoll, the child would share the parent's registrations."""

    def __init__(self) -> None:
        super().__init__()
        self._pid = os.getpid()

    def select(self, timeout: float | None = None) -> Any:
        events = super().select(timeout)
        if os.getpid() != self._pid:  # a green thread survives a fork, and must not read the parent's connection
            threading.Event().wait()
        return events


@contextlib.contextmanager
def _hide_from_other_greenlets() -> Iterator[None]:
    """Make the running event loop private to the current thread, if gevent has made that thread a greenlet.

    asyncio records the running loop and its task per system thread. Django would refuse all queries of the other
    greenlets, and another loop could not run a task while one of this loop waits for a lock.
    """
    greenlet = sys.modules.get("greenlet")
    if greenlet is None or (own := greenlet.getcurrent()).parent is None:
        yield
        return
    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[Any] | None = None

    def on_switch(event: str, greenlets: tuple[object, object]) -> None:
        nonlocal loop, task
        if greenlets[0] is own:
            loop = asyncio._get_running_loop()
            task = asyncio.current_task() if loop else None
            if loop and task:
                asyncio._leave_task(loop, task)
            asyncio._set_running_loop(None)
        if previous:
            previous(event, greenlets)
        if greenlets[1] is own:
            asyncio._set_running_loop(loop)
            if loop and task:
                asyncio._enter_task(loop, task)

    previous = greenlet.settrace(on_switch)
    try:
        yield
    finally:
        if greenlet.gettrace() is on_switch:
            greenlet.settrace(previous)


class LoopThread:
    """An event loop on a thread of its own."""

    def __init__(self, name: str, *, is_internal: bool = False) -> None:
        self.loop = asyncio.SelectorEventLoop(_Selector()) if is_internal else asyncio.new_event_loop()
        self.mailbox = Mailbox(self.loop)
        self._stopping = Flag()
        self._thread = threading.Thread(target=self._main, name=name, daemon=HANDLER_DAEMON)
        self._thread.start()

    def _main(self) -> None:
        with contextlib.closing(self.loop), _hide_from_other_greenlets():
            serving = self.loop.create_task(self._serve())
            while not serving.done():
                # asyncio passes these on from any task, but on this thread they would end only the loop.
                with contextlib.suppress(SystemExit, KeyboardInterrupt):
                    self.loop.run_until_complete(serving)

    async def _serve(self) -> None:
        await self._stopping.wait()
        await cancel_all(asyncio.all_tasks() - {asyncio.current_task()})

    def stop(self) -> None:
        """Run the callbacks that were posted so far, cancel all tasks and end the thread."""
        self.mailbox.post(Flag.set, self._stopping)

    def join(self, timeout: float) -> None:
        if self._thread is not threading.current_thread():
            self._thread.join(timeout)
