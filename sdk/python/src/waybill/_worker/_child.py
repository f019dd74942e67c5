"""A handler process of the worker command. It runs one handler at a time, and has no subscription of its own."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import contextvars
import importlib
import logging
import os
import pickle
import signal
import socket
import struct
import sys
import threading
from collections.abc import Callable, Collection, Coroutine
from multiprocessing.connection import Connection
from time import monotonic
from typing import Any, NamedTuple

from waybill._application._app import App, Declared
from waybill._client import _signals, _tracing
from waybill._client._consumer import Unencodable
from waybill._wire._delivery import CancelReason, Delivery, FollowUpBuffer
from waybill._wire._errors import invalid
from waybill._wire._failure import Failure

_EXIT_TIMEOUT = 5

LENGTH = struct.Struct("!Q")
"""Precedes each reply."""

NUMBER, STARTED_AT, ENDED_AT = range(3)
"""The indexes of the shared array that describes the latest run. `monotonic` is the same in all processes."""


class Request(NamedTuple):
    """A run that the worker passes to a handler process."""

    number: int
    label: str
    delivery: Delivery
    trace: dict[str, str]


class Reply(NamedTuple):
    """The end of a run."""

    result: bytes | Unencodable | Failure
    follow_ups: FollowUpBuffer | None
    peak_bytes: int


def load(target: str) -> App:
    """Import `MODULE:NAME`, and prepare its handlers. Logs go to stderr unless it configures them."""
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
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s[%(process)d] %(message)s")
    return app


class _Child:
    """The state of this process. `runs` carries requests and replies, and `control` all other messages."""

    handlers: dict[str, Declared[..., Any, Any]]  # by label

    def __init__(self, runs: socket.socket, control: Connection, latest: Any) -> None:
        self._runs = runs
        self._control = control
        self._sending = threading.Lock()
        self._latest = latest
        self._request: Request | None = None
        self._cancelled: tuple[int, CancelReason] | None = None
        self._task: asyncio.Task[Any] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def watch(self) -> None:
        """Apply cancellations. Exit on request, or when the worker has died."""
        try:
            while cancellation := self._control.recv():
                self._cancelled = cancellation
                self._apply_cancellation()
            threading.Timer(_EXIT_TIMEOUT, os.killpg, (0, signal.SIGKILL)).start()
            atexit._run_exitfuncs()  # for example to export spans
            sys.stdout.flush()
        finally:
            os.killpg(0, signal.SIGKILL)

    def _apply_cancellation(self) -> None:
        request, cancelled = self._request, self._cancelled
        if request and cancelled and cancelled[0] == request.number:
            request.delivery._cancel(cancelled[1])
            if task := self._task:
                task.get_loop().call_soon_threadsafe(task.cancel)

    def _send_progress(self, value: str) -> None:
        with self._sending:
            self._control.send((self._latest[NUMBER], value))

    def serve(self) -> None:
        """Run handlers until the process is killed."""
        with self._runs.makefile("rb") as requests:
            while True:
                reply = pickle.dumps(contextvars.copy_context().run(self._run, pickle.load(requests)))
                self._runs.sendall(LENGTH.pack(len(reply)) + reply)

    def _run(self, request: Request) -> Reply:
        latest, self._request = self._latest, request
        latest[STARTED_AT], latest[ENDED_AT], latest[NUMBER] = monotonic(), 0, request.number  # the number is last
        self._apply_cancellation()
        handler, delivery = self.handlers[request.label], request.delivery
        delivery._on_progress = self._send_progress
        if follow_ups := delivery._follow_ups:
            follow_ups.enter()
        _tracing.extract(request.trace)
        result: bytes | Unencodable | Failure
        try:
            result = self._await(handler._run_async, delivery) if handler._is_async else handler._run(delivery)
        except BaseException as error:
            result = Failure.of(error)
            if not delivery.cancel_reason:
                Failure.log(error, handler._label, delivery)
        self._request = self._task = delivery._on_progress = None
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.flush()  # the process may be killed later
        latest[ENDED_AT] = monotonic()
        return Reply(result, follow_ups and follow_ups.take(), _peak_bytes())

    def _await(self, run: Callable[[Delivery], Coroutine[Any, Any, Any]], delivery: Delivery) -> Any:
        # One loop serves all runs, because the application's connection pools belong to a loop.
        self._loop = self._loop or asyncio.new_event_loop()
        self._task = task = self._loop.create_task(run(delivery))
        self._apply_cancellation()
        return self._loop.run_until_complete(task)


def _peak_bytes() -> int:
    import resource  # not available on Windows

    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


_child: _Child


def _die_with_worker(lifeline: Connection) -> None:
    """Make Linux kill this process group when the worker's end of a pipe closes. Unlike `watch`, it needs no GIL."""
    if sys.platform == "linux":
        import fcntl

        pipe = os.dup(lifeline.fileno())  # stays open for the life of the process
        fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)
    lifeline.close()


def initialize(runs: socket.socket, control: Connection, lifeline: Connection, latest: Any) -> None:
    global _child
    os.setpgid(0, 0)  # a kill then includes the handler's subprocesses
    _die_with_worker(lifeline)
    for pipe in runs, control:
        os.set_inheritable(pipe.fileno(), False)
    runs.setblocking(True)
    # The worker detects a crash by the end of this socket, so a forked child must not keep it open.
    os.register_at_fork(after_in_child=lambda: os.close(runs.detach()) if runs.fileno() >= 0 else None)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _signals.install(lambda *_: None)  # a service manager signals every process, but the worker decides when to stop
    _child = _Child(runs, control, latest)
    threading.Thread(target=_child.watch, name="waybill-control", daemon=True).start()


def prepare(target: str, labels: Collection[str]) -> int:
    """Load the application, and return the process id. `labels` names the handlers that the worker serves."""
    _child.handlers = {handler._label: handler for handler in load(target)._handlers.values()}
    if missing := set(labels) - _child.handlers.keys():
        raise ImportError(f"the application no longer declares {min(missing)}: restart the worker")
    return os.getpid()


def serve() -> None:
    _child.serve()
