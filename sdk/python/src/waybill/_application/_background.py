"""The threads, tasks and processes that a handler starts. See docs/design/applications.md#python."""

import asyncio
import concurrent.futures
import contextvars
import functools
import multiprocessing.process
import sys
import threading
import weakref
from collections.abc import Callable
from time import monotonic
from typing import Any

from opentelemetry import context

from waybill._client import _strays
from waybill._client._recording import RECORDER
from waybill._wire._concurrency import HANDLER_DAEMON
from waybill._wire._errors import WaybillError

_CALLERS_OF_START = frozenset(("sentry_sdk", "opentelemetry", "ddtrace", "wrapt"))  # they wrap the same methods
_CALLERS_OF_SUBMIT = _CALLERS_OF_START | {"asyncio", "concurrent"}
_DAEMON_GRACE = 1  # the seconds for which a stage that has returned waits for its daemons

REFUSALS: weakref.WeakSet[BaseException] = weakref.WeakSet()
"""The errors that `emit` and `after` have raised."""

_CURRENT: contextvars.ContextVar[Background] = contextvars.ContextVar("waybill.background")
_IS_DAEMON = contextvars.ContextVar("waybill.is_daemon", default=False)  # also in the work that a daemon starts
_running: set[Background] = set()
_lock = threading.RLock()  # the garbage collector can end an abandoned coroutine


class Background:
    """The work that one run of a stage has started. Create and end it in the handler's own context.

    It ignores work that libraries start, such as the threads of a connection pool, which never end. `package` is the
    stage's top-level package, which is no library even if it is installed like one. A daemon thread or process need not
    end either, so it counts only briefly, as does the work that it starts.
    """

    def __init__(self, package: str) -> None:
        self.error: BaseException | None = None
        """Why the run may have lost a message."""
        self._package = package
        self._pending: dict[Any, Callable[[], bool]] = {}  # with a function that reports whether it has ended
        self._daemons_until: float | None = None
        _collect_strays()  # earlier ones are not those of this run
        _running.add(self)
        self._entered = _CURRENT.set(self)
        if loop := asyncio._get_running_loop():
            _track_tasks(loop)

    def unfinished(self) -> object:
        """Return a thread, task, future or process that has not ended, or None. In that case `error` is final."""
        self._daemons_until = self._daemons_until or monotonic() + _DAEMON_GRACE
        while pending := self._pending.copy():  # work can start more work before it ends
            for work, has_ended in pending.items():
                if not has_ended():
                    return work
                self._finish(work)
        _collect_strays()
        return None

    def end(self) -> None:
        with _lock:
            _running.discard(self)
        self._pending.clear()
        if _CURRENT.get(None) is self:
            _CURRENT.reset(self._entered)

    def _add(self, work: Any, has_ended: Callable[[], bool], is_daemon: bool) -> None:
        self._pending[work] = (lambda: has_ended() or self._is_past_grace()) if is_daemon else has_ended

    def _is_past_grace(self) -> bool:
        return self._daemons_until is not None and monotonic() >= self._daemons_until

    def _add_future(self, future: Any) -> None:
        self._add(future, future.done, _IS_DAEMON.get())
        future.add_done_callback(self._finish)

    def _finish(self, work: Any) -> None:
        # The method `exception` would suppress the log of a task's exception that no code reads.
        self._record(getattr(work, "_exception", None))
        self._pending.pop(work, None)

    def _record(self, error: BaseException | None) -> None:
        if isinstance(error, WaybillError) and error in REFUSALS:
            self.error = error


def _collect_strays() -> None:
    """Fail all running stages after an `emit` that belongs to none, because any of them may have caused it."""
    with _lock:
        if _strays.take():
            for run in list(_running):
                text = "a message was not emitted, because another process or a thread outside the stage sent it"
                run.error = RuntimeError(f"{text}: {_strays.REMEDY}")


def _owner(skipped: frozenset[str]) -> Background | None:
    """Return the running stage, if the code that has called the caller is the application's."""
    if (run := _CURRENT.get(None)) not in _running or run is None:
        return None
    frame = sys._getframe(2)
    while (package := frame.f_globals.get("__name__", "").partition(".")[0]) in skipped and frame.f_back:
        frame = frame.f_back
    is_library = package in sys.stdlib_module_names or package == "waybill" or "-packages" in frame.f_code.co_filename
    return run if package == run._package or not is_library else None


def _own_variables() -> dict[contextvars.ContextVar[Any], object]:
    """Return this SDK's context variables. Others may be unsafe to share with another thread."""
    return {key: value for key, value in contextvars.copy_context().items() if key.name.startswith("waybill.")}


def _inherit(
    function: Callable[..., Any], owner: Background | None, values: dict[contextvars.ContextVar[Any], object]
) -> Callable[..., Any]:
    """Give a function on another thread some context variables."""
    trace = context.get_current() if owner else None

    def run(*args: Any, **kwargs: Any) -> Any:
        entered = [variable.set(value) for variable, value in values.items()]
        attached = context.attach(trace) if trace else None
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            if owner:
                owner._record(error)
            raise
        finally:
            if attached:
                context.detach(attached)
            for token in entered:
                token.var.reset(token)

    return run


def _track_start(kind: Any) -> None:
    original = kind.start

    @functools.wraps(original)
    def start(self: Any) -> None:
        owner = _owner(_CALLERS_OF_START)
        is_daemon = _IS_DAEMON.get() or (bool(self.daemon) and self.daemon is not HANDLER_DAEMON)
        if kind is threading.Thread and (values := _own_variables()):
            self.run = _inherit(self.run, owner, {**values, _IS_DAEMON: is_daemon} if owner else values)
        original(self)
        if owner:
            owner._add(self, lambda: getattr(self, "_closed", False) is True or not self.is_alive(), is_daemon)

    kind.start = start


def _track_submit(kind: Any) -> None:
    original = kind.submit

    @functools.wraps(original)
    def submit(self: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        owner = _owner(_CALLERS_OF_SUBMIT)
        if kind is concurrent.futures.ThreadPoolExecutor and type(self).__name__ != "InterpreterPoolExecutor":
            # The pool's thread has the variables of the caller whose work has started it.
            function = _inherit(function, owner, {_IS_DAEMON: False, RECORDER: None, **_own_variables()})
        future = original(self, function, *args, **kwargs)
        if owner:
            owner._add_future(future)
        return future

    kind.submit = submit


def _track_tasks(loop: asyncio.AbstractEventLoop) -> None:
    previous: Any = loop.get_task_factory()
    if getattr(previous, "__module__", "") == __name__:
        return

    def create_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        task = previous(loop, coroutine, **options) if previous else asyncio.Task(coroutine, loop=loop, **options)
        if owner := _owner(_CALLERS_OF_SUBMIT):
            owner._add_future(task)
        return task

    loop.set_task_factory(create_task)


@functools.cache
def install() -> None:
    """Prepare a process that runs handlers. Call it before the application can start processes. It is idempotent."""
    _strays.listen()
    _track_start(threading.Thread)
    _track_start(multiprocessing.process.BaseProcess)
    _track_submit(concurrent.futures.ThreadPoolExecutor)
    _track_submit(concurrent.futures.ProcessPoolExecutor)
