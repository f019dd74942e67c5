"""A handler process of the worker command. It runs one handler at a time, and has no subscription of its own."""

import asyncio
import atexit
import contextlib
import contextvars
import faulthandler
import importlib
import math
import os
import re
import signal
import socket
import sys
import threading
from collections.abc import Collection, Coroutine
from multiprocessing.connection import Connection
from pathlib import Path
from time import monotonic, sleep
from typing import Any, BinaryIO, NamedTuple

from waybill._application import _background, _setup
from waybill._application._app import App
from waybill._application._declared import Declared
from waybill._client import _signals, _stacks
from waybill._client._consumer import Unencodable
from waybill._client._core import BlockingWaiter, Connector, Core
from waybill._client._interruption import Detector, is_likely
from waybill._client._publisher import Outgoing
from waybill._client._wait import IS_IN_HANDLER
from waybill._wire._concurrency import log, run_inline
from waybill._wire._delivery import CancelReason, Delivery
from waybill._wire._errors import Code, WaybillError, error_text, invalid, is_transient
from waybill._wire._failure import Failure
from waybill._worker import _files, _logging, _messages, _stack_probe, _telemetry

_EXIT_TIMEOUT = 5
_FAILOVER_TIMEOUT = 25
_CONNECT_PAUSE = 0.25

NUMBER, STARTED_AT, ENDED_AT, PID, BUFFERS_SPANS, CLAIMED, WITHDRAWN = SHARED_FIELDS = range(7)
"""The indexes of the shared array that describes a process and its latest run.

`monotonic` is the same in all processes. `CLAIMED` is the number of the latest successor that the process has read.
The worker sets `WITHDRAWN` to the number of the last successor that the process must skip.
"""

READY = "ready"
"""The control message of a process that has loaded the application."""

SEND_STACK = "stack"
"""The control message that requests the stack of the running handler."""

FLUSH = "flush"
"""The control message that requests an export of the spans in the application's own provider."""


class Target(NamedTuple):
    """What a handler process loads."""

    name: str
    """The application as `MODULE:NAME`."""
    labels: Collection[str]
    """The handlers that the process runs."""
    has_hook: bool
    forwards_spans: bool
    """Whether the worker exports the spans of its processes."""
    max_runs: int
    """The number of runs after which the process is replaced, or 0."""
    max_bytes: int
    """The peak memory above which the process is replaced, or 0."""


def load(target: str) -> App:
    """Import `MODULE:NAME`, and prepare its handlers. Logs go to stderr unless it configures them."""
    _logging.add_fields()
    _background.install()
    module, _, name = target.partition(":")
    try:
        app = getattr(importlib.import_module(module), name or "app", None)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):  # the application's own import has failed
            raise
        raise invalid(f"no module named {module!r}: pass MODULE:NAME without .py, in the module's directory") from None
    if not isinstance(app, App):
        raise invalid(f"{name or 'app'!r} in the module {module} is not a waybill.App: pass MODULE:NAME")
    for handler in app._handlers.values():
        handler._prepare()
    app._blobs.prepare()
    _logging.configure_default()
    return app


class _Child:
    """The state of this process. `runs` carries requests and replies, and `control` all other messages but stacks."""

    def __init__(self, runs: socket.socket, control: Connection, stacks: socket.socket, latest: Any) -> None:
        self.interruptions = Detector()
        self._handlers: dict[str, Declared[..., Any, Any]] = {}  # by label
        self._flusher: _telemetry.Flusher | None = None
        self._runs = runs
        self._control = control
        self._stacks = stacks
        self._sending = threading.RLock()  # the garbage collector can end a span
        self._thread_id = threading.get_ident()
        self._latest = latest
        self._max_runs = self._max_bytes = self._run_count = 0
        self._is_spent = False
        self._current: tuple[int, Delivery] | None = None  # with the number of its run
        self._cancelled: tuple[int, CancelReason] | None = None
        self._task: asyncio.Task[Any] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def prepare(self, target: Target) -> None:
        app = load(target.name)
        self._max_runs, self._max_bytes = target.max_runs, target.max_bytes
        self._handlers = {handler._label: handler for handler in app._handlers.values()}
        if missing := set(target.labels) - self._handlers.keys():
            raise ImportError(f"the application no longer declares {min(missing)}: restart the worker")
        for label in target.labels:
            if (hook := self._handlers[label]._hook) is not None:
                _setup.load(hook, self._await)
        provider = _telemetry.provider_of(app)  # a hook may have installed it
        if force_flush := getattr(provider, "force_flush", None):
            flusher = self._flusher = _telemetry.Flusher(force_flush)
            # Native code that holds the GIL may still run signal handlers, as a regular expression does.
            signal.signal(_telemetry.flush_signal(), lambda *_: flusher.flush())
            self._latest[BUFFERS_SPANS] = True
        elif target.forwards_spans and not provider:
            from waybill._worker import _spans  # needs the OpenTelemetry SDK

            _spans.forward(self.send)
        if peak := _peak_bytes_above(self._max_bytes):
            raise invalid(
                f"a handler process uses {math.ceil(peak / 2**20)} MiB to load the application and its set-up hook, "
                f"which exceeds --max-memory ({self._max_bytes >> 20} MiB): raise or omit that flag"
            )

    def watch(self) -> None:
        """Send stacks and apply cancellations. Exit on request, or when the worker has died."""
        try:
            while message := self._control.recv():
                if message == SEND_STACK:
                    stack = _stacks.capture(self._thread_id, self._task) if self._current else ""
                    self._stacks.sendall(stack.encode(errors="replace") + _stack_probe.END)
                elif message == FLUSH:
                    self._flush_spans(0)
                else:
                    self._cancelled = message
                    self._apply_cancellation()
            threading.Timer(_EXIT_TIMEOUT, os.killpg, (0, signal.SIGKILL)).start()
            self._flush_spans(_telemetry.FLUSH_TIMEOUT)
            atexit._run_exitfuncs()
            _files.close_all()
        finally:
            os.killpg(0, signal.SIGKILL)

    def _flush_spans(self, timeout: float) -> None:
        if self._flusher:
            self._flusher.flush(timeout)

    def _apply_cancellation(self) -> None:
        current, cancelled = self._current, self._cancelled
        if current and cancelled and cancelled[0] == current[0]:
            current[1]._cancel(cancelled[1])
            if task := self._task:
                task.get_loop().call_soon_threadsafe(task.cancel)

    def _send_progress(self, value: str) -> None:
        self.send((self._latest[NUMBER], value))

    def send(self, message: object) -> None:
        with self._sending:
            self._control.send(message)

    def serve(self) -> None:
        """Run handlers until the process is killed."""
        IS_IN_HANDLER.set(True)
        with self._runs.makefile("rb") as requests:
            while True:
                reply = contextvars.copy_context().run(self._run_next, requests)
                self._runs.sendall(_messages.encode(reply))

    def _may_start_successor(self, number: int, start_by: float) -> bool:
        """Claim a run that was sent to this process while it was busy. See `_backlog`."""
        latest = self._latest
        latest[CLAIMED] = number  # must precede the reading of the clock
        is_next: bool = latest[NUMBER] == number - 1 and number > latest[WITHDRAWN]
        return is_next and not self._is_spent and monotonic() < start_by

    def _run_next(self, requests: BinaryIO) -> _messages.Reply:
        number, start_by, label, delivery = _messages.read_request(requests)
        if start_by and not self._may_start_successor(number, start_by):
            return number, None, b"", 0, False
        latest, self._current = self._latest, (number, delivery)
        latest[STARTED_AT], latest[ENDED_AT], latest[NUMBER] = monotonic(), 0, number  # the number is last
        self._apply_cancellation()
        handler, follow_ups = self._handlers[label], delivery._follow_ups
        delivery._on_progress = self._send_progress
        result: bytes | Unencodable | Failure
        try:
            result = self._await(handler._run_async(delivery)) if handler._is_async else handler._run(delivery)
        except BaseException as error:
            result = Failure.of(error)
            result.signal_grace = self.interruptions.grace(error, latest[STARTED_AT])
            if not delivery.cancel_reason:
                Failure.log(error, handler._label, delivery, may_requeue=is_likely(result.signal_grace))
        self._current = self._task = delivery._on_progress = None
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.flush()  # the process may be killed later
        latest[ENDED_AT] = monotonic()

        def publish_late(item: Outgoing) -> None:
            _connect_during_outage(handler._app._connector).publish_blocking(item)

        succeeds = not isinstance(result, Failure) and delivery.cancel_reason in (None, "shutdown")
        frame = follow_ups.take(publish_late if succeeds else None) if follow_ups else b""
        self._count_run()
        return number, result, frame, latest[ENDED_AT] - latest[STARTED_AT], self._is_spent

    def _count_run(self) -> None:
        self._run_count += 1
        peak = _peak_bytes_above(self._max_bytes)
        if peak or self._run_count == self._max_runs:
            self._is_spent = True
            log.info("replacing a handler process: runs=%d peak_bytes=%d", self._run_count, peak)

    def _await(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        # One loop serves the hook and all runs, because the application's connection pools belong to a loop.
        self._loop = self._loop or asyncio.new_event_loop()
        self._task = task = self._loop.create_task(coroutine)
        self._apply_cancellation()
        return self._loop.run_until_complete(task)


def _connect_during_outage(connector: Connector) -> Core:
    """Connect, and outlast an outage for as long as a publish does."""
    deadline = monotonic() + _FAILOVER_TIMEOUT
    while True:
        try:
            return run_inline(connector.open(BlockingWaiter()))
        except WaybillError as error:
            if connector.is_closed or not is_transient(error) or monotonic() >= deadline:
                raise
        sleep(_CONNECT_PAUSE)


def _skip_breakpoint(*_args: object, **_kwargs: object) -> None:
    """Replace pdb, which would end the run at once, because it cannot read from the terminal."""
    log.warning("ignoring breakpoint(), because a handler process has no terminal; run the worker with --in-process")


def _peak_bytes_above(limit: int) -> int:
    """Return the peak memory of this process if it exceeds a limit that is not 0. Otherwise return 0."""
    if not limit:
        return 0
    import resource  # not available on Windows

    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    if peak > limit:  # on Linux, that figure starts at the peak of the parent process
        with contextlib.suppress(OSError):
            if own := re.search(rb"VmHWM:\s*(\d+) kB", Path("/proc/self/status").read_bytes()):
                peak = int(own[1]) * 1024
    return peak if peak > limit else 0


def _die_with_worker(lifeline: Connection) -> None:
    """Make Linux kill this process group when the worker's end of a pipe closes. Unlike `watch`, it needs no GIL."""
    if sys.platform == "linux":
        import fcntl

        pipe = os.dup(lifeline.fileno())  # stays open for the life of the process
        fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)
    lifeline.close()


def main(
    target: Target, runs: socket.socket, control: Connection, stacks: socket.socket, lifeline: Connection, latest: Any
) -> None:
    """Load the application and its set-up hook, send `READY` or the error, and run handlers."""
    os.setpgid(0, 0)  # a kill then includes the handler's subprocesses
    latest[PID] = os.getpid()
    _die_with_worker(lifeline)
    for pipe in runs, control, stacks:
        os.set_inheritable(pipe.fileno(), False)
    runs.setblocking(True)
    stacks.setblocking(True)
    faulthandler.register(_stack_probe.dump_signal(), stacks.fileno(), all_threads=False)
    # The worker detects a crash by the end of this socket, so a forked child must not keep it open.
    os.register_at_fork(after_in_child=lambda: os.close(runs.detach()) if runs.fileno() >= 0 else None)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    if not os.environ.get("PYTHONBREAKPOINT"):  # otherwise it names a debugger, which may be a remote one
        sys.breakpointhook = _skip_breakpoint
    child = _Child(runs, control, stacks, latest)
    # A service manager signals every process, but the worker decides when to stop.
    _signals.install(child.interruptions.record_signal)
    threading.Thread(target=child.watch, name="waybill-control", daemon=True).start()
    try:
        child.prepare(target)
    except WaybillError as error:
        child.send(WaybillError(error.code, error.message))
    except BaseException as error:  # the application may call sys.exit during its import
        log.exception("failed to load the application")
        child.send(WaybillError(Code.UNAVAILABLE, f"failed to load the application: {error_text(error)}"))
    else:
        child.send(READY)
        child.serve()
