"""The handler processes of the worker command. See docs/decisions/0058-python-worker-processes.md."""

from __future__ import annotations

import concurrent.futures
import contextlib
import copy
import multiprocessing
import os
import pickle
import queue
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from time import monotonic
from typing import Any, NamedTuple

import pebble

from . import _child, _tracing
from ._concurrency import log
from ._delivery import Call, Delivery
from ._errors import Cancelled
from ._failure import Failure

_MIN_BACKOFF, _MAX_BACKOFF = 1, 30
_START_TIMEOUT = 10  # after which a process that has not started its handler uses up the timeout
_REAP_TIMEOUT = 2  # for the pool library to notice that a process has exited
_EXIT_TIMEOUT = 6  # a process gives its exit handlers 5 s


class Limits(NamedTuple):
    """When a handler process is killed or replaced. A maximum of 0 means no limit."""

    kill_after: float
    max_runs: int
    max_bytes: int


class Process:
    """One handler process. It has a pool of its own, because a dying process can leave a pool's channel locked."""

    def __init__(self, target: str, limits: Limits) -> None:
        self.is_usable = True
        self._limits = limits
        self._runs = 0
        self._pid = 0
        self._sent_at = 0.0
        self._delivery: Delivery | None = None
        self._argument: Delivery | Call = Call(b"")
        self._killer: threading.Timer | None = None
        self._lock = threading.Lock()  # orders a cancellation and a kill with the end of their run
        self._sending = threading.Lock()
        context = multiprocessing.get_context("spawn")  # the worker has threads, so it must not fork
        self._latest = context.RawArray("d", 3)
        (self._pipe, runs), (self._control, control) = context.Pipe(), context.Pipe()
        self._pool: Any = pebble.ProcessPool(1, 0, _child.initialize, (runs, control, self._latest), context)
        with runs, control:  # once they are closed, the pool cannot start a replacement without the application
            self._future: Future[Any] = self._pool.schedule(_child.prepare, (target,))

    def wait_ready(self) -> None:
        """Wait until the application is loaded. Raises the error that has prevented it."""
        self._pid = self._future.result()
        self._future = self._pool.schedule(_child.serve)

    def run(self, label: str, argument: Delivery | Call) -> object:
        """Run a handler in the process, and return or raise what it does."""
        delivery = argument if isinstance(argument, Delivery) else argument.job or Delivery(argument.data)
        sent = copy.copy(delivery)
        sent._on_progress = sent._follow_ups = sent._event = None
        self._runs += 1
        self._sent_at, self._delivery, self._argument, argument._process = monotonic(), delivery, argument, self
        request = _child.Request(self._runs, label, sent, _tracing.propagate({}), delivery._follow_ups)
        if argument._reason:
            self.cancel()
        try:
            self._pipe.send_bytes(pickle.dumps(request))
            reply: _child.Reply = pickle.loads(self._pipe.recv_bytes())
        except (EOFError, OSError):
            raise self._explain_exit(label, argument, sent.id) from None
        finally:
            with self._lock:
                if self._killer:
                    self._killer.cancel()
                self._delivery = self._killer = None
        if 0 < self._limits.max_runs <= self._runs or 0 < self._limits.max_bytes < reply.peak_bytes:
            log.info("replacing a handler process: runs=%d peak_bytes=%d", self._runs, reply.peak_bytes)
            self.retire()
        if isinstance(reply.result, Failure):
            raise reply.result
        if delivery._follow_ups and reply.follow_ups:
            delivery._follow_ups.adopt(reply.follow_ups)
        return reply.result

    def handler_seconds(self) -> float:
        """Return how long the latest handler has run, by the process's own record."""
        if self._latest[_child.NUMBER] != self._runs:
            return max(0, monotonic() - self._sent_at - _START_TIMEOUT)
        seconds: float = (self._latest[_child.ENDED_AT] or monotonic()) - self._latest[_child.STARTED_AT]
        return seconds

    def cancel(self) -> None:
        """Pass on the cancellation of the running handler, and kill it unless it ends in time."""
        with self._lock:
            if self._delivery and (reason := self._argument._reason) and not self._killer:
                self._send((self._runs, reason))
                self._killer = threading.Timer(self._limits.kill_after, self._kill_run, (self._delivery, reason))
                self._killer.start()

    def _kill_run(self, delivery: Delivery, reason: str) -> None:
        with self._lock:
            if self._delivery is delivery:
                log.warning("killing a handler: message_id=%s reason=%s", delivery.id, reason)
                self._kill()

    def _explain_exit(self, label: str, argument: Delivery | Call, id: str) -> BaseException:
        self._kill()
        if argument._reason:
            return Cancelled(argument._reason)
        if self._latest[_child.NUMBER] != self._runs:
            return Failure("cancelled", "the handler's process exited before the handler started")
        self._latest[_child.ENDED_AT] = monotonic()  # the wait for the exit code is not part of the timeout
        code = getattr(self._future.exception(), "exitcode", 0)
        failure = Failure("failed", f"the handler's process exited with code {code}")
        log.warning("handler failed: %s message_id=%s error=%s", label, id, failure)
        return failure

    def retire(self) -> None:
        """Make the process exit."""
        self.is_usable = False
        self._send(None)

    def relay_progress(self) -> None:
        """Pass on progress reports until the process has exited."""
        with contextlib.suppress(EOFError, OSError):
            while True:
                number, value = self._control.recv()
                if (delivery := self._delivery) and number == self._runs and (report := delivery._on_progress):
                    report(value)

    def discard(self) -> None:
        """End the process and its subprocesses, and release the pool."""
        self._kill()
        self._pid = 0
        with self._sending:
            self._control.close()  # ends a process that has not reported its id
            self._pool.close()
        concurrent.futures.wait([self._future], _REAP_TIMEOUT)
        self._pool.stop()
        self._pool.join()
        with contextlib.suppress(concurrent.futures.InvalidStateError):
            self._future.set_exception(EOFError())

    def _send(self, message: object) -> None:
        with self._sending, contextlib.suppress(OSError):
            self._control.send(message)

    def _kill(self) -> None:
        self.is_usable = False
        if pid := self._pid:
            with contextlib.suppress(OSError):
                os.killpg(pid, signal.SIGKILL)


class Pool:
    """Keeps a number of handler processes ready. A run gets one before its timeout starts."""

    def __init__(self, target: str, size: int, limits: Limits) -> None:
        self._target = target
        self._limits = limits
        self._idle: queue.SimpleQueue[Process] = queue.SimpleQueue()
        self._reserved = threading.local()
        self._processes: set[Process] = set()
        self._closing = threading.Event()
        self._first_starts: list[Future[None]] = [Future() for _ in range(size)]
        self._failing: set[Future[None]] = set()
        self._threads = [
            threading.Thread(target=self._keep, args=(started,), name="waybill-process", daemon=True)
            for started in self._first_starts
        ]

    @property
    def is_broken(self) -> bool:
        """Whether no process can load the application any longer."""
        return len(self._failing) == len(self._threads)

    def start(self) -> None:
        """Start all processes, and wait until they have loaded the application. Raises the error of any failure."""
        for thread in self._threads:
            thread.start()
        for started in self._first_starts:
            started.result()

    def close(self) -> None:
        self._closing.set()
        for process in list(self._processes):
            process.retire()
        for thread in self._threads:
            thread.join(_EXIT_TIMEOUT)
        for process in list(self._processes):
            process._kill()

    @contextlib.contextmanager
    def reserve(self, timeout: float) -> Iterator[bool]:
        """Reserve an idle process for the calling thread, and yield whether one became idle in time."""
        try:
            while not (process := self._idle.get(timeout=timeout)).is_usable:
                pass
        except queue.Empty:
            yield False
            return
        self._reserved.process = process
        try:
            yield True
        finally:
            if process.is_usable:
                self._idle.put(process)

    def run(self, label: str, argument: Delivery | Call) -> object:
        """Run a handler in the calling thread's reserved process."""
        process: Process = self._reserved.process
        return process.run(label, argument)

    def _keep(self, started: Future[None]) -> None:
        """Start a process, and replace it whenever it exits."""
        backoff = _MIN_BACKOFF
        while not self._closing.is_set():
            try:
                with self._launch() as process:
                    if not started.done():
                        started.set_result(None)
                    self._failing.discard(started)
                    self._idle.put(process)
                    process.relay_progress()
                backoff = _MIN_BACKOFF
            except BaseException as error:  # the application may call sys.exit during its import
                if not started.done():
                    started.set_exception(error)
                    return
                if not self._closing.is_set():
                    log.error("failed to start a handler process; retrying", exc_info=error)
                self._failing.add(started)
                self._closing.wait(backoff)
                backoff = min(2 * backoff, _MAX_BACKOFF)

    @contextlib.contextmanager
    def _launch(self) -> Iterator[Process]:
        self._processes.add(process := Process(self._target, self._limits))
        try:
            if self._closing.is_set():
                process.retire()
            process.wait_ready()
            yield process
        finally:
            process.discard()
            self._processes.discard(process)
