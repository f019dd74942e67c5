"""Runs handlers away from the I/O thread: `async def` on the application's event loop and `def` on threads."""

import asyncio
import contextvars
import dataclasses
import inspect
import math
import operator
import queue
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol

from waybill._client._tracing import handler_context
from waybill._wire._concurrency import HANDLER_DAEMON, LoopThread, Mailbox, log
from waybill._wire._delivery import CancelReason, Input
from waybill._wire._errors import check_returned, invalid

_JOIN_TIMEOUT = 1


class SuccessorLane(Protocol):
    """The origin of a successor, which is a run that waits inside a busy process for that process's slot."""

    def promote(self, run: Any) -> None:
        """Give a successor the slot of its predecessor. Call it before the predecessor's `on_finished`."""

    def take_back(self, run: Any) -> None:
        """Requeue a successor that will never start in its process. Call `Line.advance` afterwards."""


class Succession(NamedTuple):
    """The terms on which a successor is sent."""

    lane: SuccessorLane
    start_by: float
    """The value of `monotonic` from which the process must not start the run."""


@dataclasses.dataclass(frozen=True)
class Remote:
    """A handler that another process runs. It receives each `Run` on the I/O thread, and must not block."""

    start: Callable[[Run], None]
    send_successor: Callable[[Run, Succession], bool]
    """Begins a run without a slot, or returns False if no busy process would start it soon."""

    def __call__(self, run: Run) -> None:
        self.start(run)


class BoundHandler:
    """A handler with the event loop and context variables of the code that subscribed it."""

    def __init__(self, function: Callable[[Any], Any], mailbox: Mailbox | None) -> None:
        if not callable(function):
            raise invalid(f"invalid handler {function!r:.80}: pass a function, not the result of calling it")
        forms = (function, type(function).__call__)
        if any(inspect.isgeneratorfunction(form) or inspect.isasyncgenfunction(form) for form in forms):
            raise invalid(f"the handler {function!r:.80} is a generator, whose body would never run: remove its yield")
        self.function = function
        self.is_async = any(inspect.iscoroutinefunction(form) for form in forms)
        self.mailbox = mailbox
        """None if the subscriber has no event loop."""
        self.context = handler_context(unsampled=False)
        self.unsampled_context = handler_context(unsampled=True)
        self.burst: deque[Run] | None = None
        """The runs that wait for a task that is about to start. Only the handler's event loop uses it."""

    @property
    def is_orphaned(self) -> bool:
        """Whether the handler can no longer run, because its event loop has been closed."""
        return self.is_async and self.mailbox is not None and self.mailbox.loop.is_closed()


class Run:
    """One execution of a handler. Only `begin` and `end` may be called on another thread than the I/O thread."""

    __slots__ = (
        "argument",
        "context",
        "deadline",
        "ended_at",
        "handler",
        "has_begun",
        "on_finished",
        "signal_grace",
        "task",
        "timeout",
    )

    on_finished: Callable[[Any], None]

    def __init__(
        self, handler: BoundHandler, argument: Input, context: contextvars.Context, timeout_ms: int, now: float
    ) -> None:
        self.handler = handler
        self.argument = argument
        self.context = context
        self.timeout = timeout_ms / 1000
        self.deadline = now + self.timeout if timeout_ms else math.inf
        self.task: asyncio.Task[Any] | None = None
        self.has_begun = False
        self.ended_at = 0.0
        """When the handler of a delivery ended, or 0."""
        self.signal_grace = 0.0
        """The seconds for which the report of a failure waits for a shutdown signal. See `_interruption`."""

    def occupies_event_loop(self) -> bool:
        """Report whether the handler's event loop is executing it at this moment."""
        task = self.task
        return self.has_begun and task is not None and asyncio.current_task(task.get_loop()) is task

    def adjust_deadline(self, now: float) -> None:
        """Exclude the time that was not spent in the handler, if that runs in another process."""

    def log_fields(self) -> dict[str, str]:
        """Return the attributes of a log record about this run."""
        return {}

    def begin(self) -> bool:
        """Set `has_begun` and prepare the handler's context, or return False if the handler must not start."""
        raise NotImplementedError

    def end(self, result: object, error: BaseException | None) -> None:
        """Record what the handler returned or raised."""
        raise NotImplementedError

    def report(self) -> None:
        """Send the recorded result, or hand the work back if the handler has not begun."""
        raise NotImplementedError

    def abandon(self) -> None:
        """Give up on a handler that is still running at shutdown."""
        raise NotImplementedError


class Executor:
    """Starts and cancels the runs of one client. Its methods are called on the I/O thread."""

    def __init__(self, io: Mailbox) -> None:
        self.io = io
        self._queue: queue.SimpleQueue[Run | None] = queue.SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._threaded_runs = 0
        self._tasks: set[asyncio.Task[Any] | None] = set()  # an event loop holds only weak references
        self._own_loop: LoopThread | None = None
        self._own_loop_lock = threading.Lock()

    def start(self, run: Run) -> None:
        if run.handler.is_async:
            (run.handler.mailbox or self._mailbox(run)).post_deferred(self._join_burst, run)
            return
        if isinstance(run.handler.function, Remote):
            run.handler.function(run)
            return
        self._threaded_runs += 1
        self._queue.put(run)
        if self._threaded_runs > len(self._threads):
            # Unlike those of ThreadPoolExecutor, daemon threads cannot keep a stuck handler's process alive.
            thread = threading.Thread(target=self._serve, name="waybill-handler", daemon=HANDLER_DAEMON)
            try:
                thread.start()
                self._threads.append(thread)
            except RuntimeError as error:
                log.warning("failed to start a handler thread; lower the concurrency: error=%s", error)

    def cancel(self, run: Run, reason: CancelReason) -> None:
        if run.argument._reason != reason:
            # A run that sets its task after this point sees the reason.
            run.argument._cancel(reason)
            if run.task:
                self._mailbox(run).post(_cancel_task, run)

    def close(self) -> None:
        """End the threads. Those of stuck handlers are left behind."""
        for _ in self._threads:
            self._queue.put(None)
        if not self._threaded_runs:
            for thread in self._threads:
                thread.join(_JOIN_TIMEOUT)
        if self._own_loop:
            self._own_loop.stop()
            self._own_loop.join(_JOIN_TIMEOUT)

    def own_mailbox(self) -> Mailbox:
        """Return the mailbox for the `async def` handlers of a blocking client. Any thread can call it."""
        with self._own_loop_lock:
            self._own_loop = self._own_loop or LoopThread("waybill-async-handlers")
            return self._own_loop.mailbox

    def _mailbox(self, run: Run) -> Mailbox:
        if run.handler.mailbox is None:
            run.handler.mailbox = self.own_mailbox()
        return run.handler.mailbox

    def _join_burst(self, run: Run) -> None:
        """Start a run on its event loop.

        A task costs more than a short handler, so runs that arrive together share the first one's task until a handler
        suspends or changes the task's state. The remaining runs then get their own tasks.
        """
        handler = run.handler
        if handler.burst is None:
            handler.burst = deque()
            self._spawn(run, handler.burst)
            self._mailbox(run).loop.call_soon(self._end_burst, handler)  # follows the task's first step
        else:
            handler.burst.append(run)

    def _end_burst(self, handler: BoundHandler) -> None:
        burst, handler.burst = handler.burst, None
        while burst:
            self._spawn(burst.popleft(), None)

    def _spawn(self, run: Run, burst: deque[Run] | None) -> None:
        run.context.run(asyncio.create_task, self._run_async(run, burst))

    async def _run_async(self, run: Run, burst: deque[Run] | None) -> None:
        task = asyncio.current_task()
        while True:
            run.task = task
            self._tasks.add(task)
            try:
                if run.begin():
                    try:
                        result = await run.handler.function(run.argument)
                        if result is not None:
                            result = check_returned(result)
                    except BaseException as error:
                        run.end(None, error)
                        if isinstance(error, (KeyboardInterrupt, SystemExit, GeneratorExit)):
                            raise
                    else:
                        run.end(result, None)
            finally:
                run.task = None
                self._tasks.discard(task)
                self.io.post(run.on_finished, run)
            if not (burst and _is_reusable(task, burst[0].context)):
                return
            run = burst.popleft()

    def _serve(self) -> None:
        while run := self._queue.get():
            try:
                run.context.copy().run(self._run_sync, run)
            except Exception:
                log.exception("failed to run a handler")
            self.io.post(self._finish_threaded, run)
            del run  # an idle thread must not keep the payload alive

    def _finish_threaded(self, run: Run) -> None:
        self._threaded_runs -= 1
        run.on_finished(run)

    def _run_sync(self, run: Run) -> None:
        if not run.begin():
            return
        try:
            result = run.handler.function(run.argument)
            if result is not None and inspect.isawaitable(result):  # for example from a lambda or a decorator
                loop = self._mailbox(run).loop
                result, raised = asyncio.run_coroutine_threadsafe(_await(run, result), loop).result()
                if raised is not None:
                    raise raised
            if result is not None:
                result = check_returned(result)
        except BaseException as error:
            run.end(None, error)
        else:
            run.end(result, None)


def _cancel_task(run: Run) -> None:
    if run.task:  # otherwise the run has ended, and its task may be serving another run
        run.task.cancel()


def _is_reusable(task: asyncio.Task[Any] | None, template: contextvars.Context) -> bool:
    """Report whether the current task has no pending cancellation and exactly the template's context variables."""
    if task and not task.cancelling():
        values = contextvars.copy_context().values()
        return len(values) == len(template) and all(map(operator.is_, values, template.values(), strict=True))
    return False


async def _await(run: Run, awaitable: Awaitable[object]) -> tuple[object, BaseException | None]:
    run.task = task = asyncio.current_task()
    if task and run.argument._reason:
        task.cancel()
    try:
        return await awaitable, None
    except BaseException as error:
        return None, error
    finally:
        run.task = None
