"""The handler processes of the worker command. See docs/design/applications.md#handler-processes."""

import asyncio
import concurrent.futures
import contextlib
import multiprocessing
import os
import signal
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from time import monotonic

from waybill._client._executor import Run, Succession
from waybill._client._interruption import grace_after_exit, is_likely
from waybill._client._line import Line
from waybill._wire._concurrency import Mailbox, log
from waybill._wire._delivery import Call, Delivery
from waybill._wire._errors import Cancelled, Code, WaybillError
from waybill._wire._failure import Failure, severity
from waybill._worker import _child, _messages
from waybill._worker._backlog import MAX_SECONDS, Backlog, Sent
from waybill._worker._child import Target
from waybill._worker._stack_probe import StackProbe
from waybill._worker._telemetry import FLUSH_TIMEOUT, SpanSink, flush_signal

_MIN_BACKOFF, _MAX_BACKOFF = 1, 30
_READ_BYTES = 64 << 10
_START_TIMEOUT = 10  # after which a process that has not started its handler uses up the timeout
_MIN_LOAD_TIMEOUT = 30  # for a replacement process to load the application
_MIN_HOOK_TIMEOUT = 600  # replaces it, because a hook may have to download what the first process found in a cache
_REAP_TIMEOUT = 2  # for a killed process to exit
_EXIT_TIMEOUT = 6  # a process gives its exit handlers 5 s
_REAPING = threading.Lock()  # starting a process can reap another, whose exit code is unknown until the start returns


class _Durations(dict[str, float]):
    """The moving average of each handler's duration in seconds, by label. An unknown handler counts as slow."""

    def __missing__(self, label: str) -> float:
        return MAX_SECONDS

    def record(self, label: str, seconds: float) -> None:
        self[label] += (seconds - self[label]) / 8


class Process:
    """One handler process, with channels of its own.

    A thread of the `Pool` starts and discards it. The I/O thread passes its runs, which saves two thread switches each.
    """

    def __init__(
        self,
        target: Target,
        kill_after: float,
        io: Mailbox,
        durations: _Durations,
        on_change: Callable[[Process, bool], None],
    ) -> None:
        """`on_change` is called with False when the process has become idle, and with True after `_take_back`."""
        self.is_usable = True
        self._kill_after = kill_after
        self._io = io
        self._durations = durations
        self._on_change = on_change
        self._killer: asyncio.TimerHandle | None = None
        self._probe: StackProbe | None = None
        self._received = bytearray()
        self._unsent = bytearray()
        self._sending = threading.Lock()
        context = multiprocessing.get_context("spawn")  # the worker has threads, so it must not fork
        self._latest = context.RawArray("d", len(_child.SHARED_FIELDS))
        self.backlog = Backlog(self._latest, self._take_back)
        (self._socket, runs), (self._control, control) = socket.socketpair(), context.Pipe()
        self._socket.setblocking(False)
        self._stacks, stacks = socket.socketpair()
        self._stacks.setblocking(False)
        lifeline, self._lifeline = context.Pipe(duplex=False)
        # It is no daemon, because a daemon cannot have a pool of processes.
        self._process = context.Process(
            target=_child.main, args=(target, runs, control, stacks, lifeline, self._latest)
        )
        with runs, control, stacks, lifeline, _REAPING:
            self._process.start()
        self._exit_code: Future[int] = Future()
        threading.Thread(target=self._reap, name="waybill-reaper", daemon=True).start()

    def _reap(self) -> None:
        self._process.join()
        with _REAPING:
            self._exit_code.set_result(self._process.exitcode or 0)
        self._kill()  # a subprocess could keep the channels open

    def wait_ready(self, timeout: float | None) -> None:
        """Wait until the application is loaded, and then report the process as idle. Raises the error of a failure."""
        message = None
        while message != _child.READY:  # a span can precede it
            if not self._control.poll(timeout):
                raise TimeoutError(f"the application has not loaded within {timeout:.0f} s")
            try:
                message = self._control.recv()
            except EOFError, OSError:
                self._kill()
                code = self._exit_code.result()
                text = f"a handler process exited with code {code} in the application's import or set-up hook"
                raise WaybillError(Code.UNAVAILABLE, text) from None
            if isinstance(message, WaybillError):
                raise message
        self._io.post(Process._attach, self)

    def _attach(self) -> None:
        self._io.loop.add_reader(self._socket.fileno(), self._read)
        self._on_change(self, False)

    def begin(self, label: str, run: Run, succession: Succession | None = None) -> bool:
        """Pass a run to the process, or return False if it must not start."""
        context, argument = run.context.copy(), run.argument
        if not context.run(run.begin):
            return False
        delivery = argument.job if isinstance(argument, Call) else argument
        assert isinstance(delivery, Delivery)
        self.backlog.add(sent := Sent(run, context, label, delivery, self._durations[label], succession))
        argument._process, is_writing = self, bool(self._unsent)
        start_by = succession.start_by if succession else 0
        self._unsent += context.run(_messages.encode_request, sent.number, start_by, label, delivery)
        if is_writing:
            return True
        if succession:
            self._io.loop.call_soon(self._write)  # the successors of one iteration share a system call
        else:
            self._write()
        return True

    def handler_seconds(self) -> float:
        """Return how long the current handler has run, by the process's own record."""
        current = self.backlog.current
        assert current
        if current.seconds is not None:
            return current.seconds
        if self._latest[_child.NUMBER] < current.number:
            return max(0, monotonic() - self.backlog.moved_at - _START_TIMEOUT)
        seconds: float = (self._latest[_child.ENDED_AT] or monotonic()) - self._latest[_child.STARTED_AT]
        return seconds if self._latest[_child.NUMBER] == current.number else 0  # otherwise its reply is on the way

    def capture_stack(self, on_stack: Callable[[str], None]) -> None:
        """Pass the running handler's stack to a callback, within a second and before the run ends."""

        def finish(stack: str) -> None:
            self._probe = None
            on_stack(stack)
            self.cancel()

        if self._socket.fileno() < 0:  # the process has exited
            on_stack("")
            return
        self._probe = StackProbe(int(self._latest[_child.PID]), self._stacks, finish)
        self._send(_child.SEND_STACK)

    def cancel(self) -> None:
        """Pass on the running handler's cancellation once its stack is known, and kill it unless it ends in time."""
        self.withdraw_successors()  # one of them may be the cancelled run, and a kill must not hit any of them
        current = self.backlog.current
        if current and (reason := current.run.argument._reason) and not self._killer and not self._probe:
            self._send((current.number, reason))
            delay, step = self._kill_after, self._kill_handler
            if self._latest[_child.BUFFERS_SPANS]:
                delay, step = delay - FLUSH_TIMEOUT, self._flush_before_kill
            self._killer = self._io.loop.call_later(delay, step, current, reason)

    def withdraw_successors(self) -> None:
        self.backlog.withdraw()

    def _flush_before_kill(self, current: Sent, reason: str) -> None:
        self._send(_child.FLUSH)
        if pid := int(self._latest[_child.PID]):
            with contextlib.suppress(OSError):
                os.kill(pid, flush_signal())
        self._killer = self._io.loop.call_later(FLUSH_TIMEOUT, self._kill_handler, current, reason)

    def _kill_handler(self, current: Sent, reason: str) -> None:
        if self._latest[_child.CLAIMED] > current.number:  # the handler has ended, and its reply is on the way
            return
        fields = current.run.log_fields()
        log.warning("killing a handler: message_id=%s reason=%s", current.delivery.id, reason, extra=fields)
        self._kill()

    def _write(self, is_rest: bool = False) -> None:
        if is_rest:
            self._io.loop.remove_writer(self._socket.fileno())
        try:
            del self._unsent[: self._socket.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError:  # _read detects the exit
            return
        if self._unsent:
            self._io.loop.add_writer(self._socket.fileno(), self._write, True)

    def _read(self) -> None:
        try:
            data = self._socket.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._detach()
            return
        self._received += data
        while reply := _messages.take_reply(self._received):
            self._apply(reply)

    def _apply(self, reply: _messages.Reply) -> None:
        number, result, frame, seconds, is_spent = reply
        if not (sent := self.backlog.runs.get(number)):  # it was taken back, and the process has skipped it
            return
        if result is None:
            self._take_back(number)
            return
        sent.seconds = seconds
        self._durations.record(sent.label, seconds)
        if is_spent:
            self.retire()
            self.backlog.take_back(number + 1)
        if frame and (follow_ups := sent.delivery._follow_ups):
            follow_ups.adopt(frame)
        self._end(result)

    def _take_back(self, first: int) -> None:
        if self.backlog.current and self.backlog.current.number == first:
            self._stop_cancellation()
        self.backlog.take_back(first)
        self._on_change(self, True)

    def _detach(self) -> None:
        """Stop using a process that has exited, end its run, and take back the successors that it has not started."""
        self._kill()
        self._io.loop.remove_reader(self._socket.fileno())
        self._io.loop.remove_writer(self._socket.fileno())
        self._socket.close()
        if self._probe:
            self._probe.finish()
        self._stacks.close()
        current = self.backlog.current
        has_started = current and self._latest[_child.NUMBER] == current.number
        if not current or (current.succession and not has_started):
            self._take_back(current.number if current else 0)
            return
        self._take_back(current.number + 1)
        if reason := current.run.argument._reason:
            self._end(Cancelled(reason))
        elif not has_started:
            self._end(Failure("cancelled", "the handler's process exited before the handler started"))
        else:
            self._latest[_child.ENDED_AT] = monotonic()  # the wait for the exit code is not part of the timeout
            self._exit_code.add_done_callback(lambda _: self._io.post(self._report_crash, current))

    def _report_crash(self, current: Sent) -> None:
        code = self._exit_code.result()
        failure = Failure("failed", f"the handler's process exited with code {code}")
        failure.signal_grace = grace_after_exit(code)
        id, fields = current.delivery.id, current.run.log_fields()
        level, event = severity(current.delivery, may_requeue=is_likely(failure.signal_grace))
        log.log(level, "%s: %s message_id=%s error=%s", event, current.label, id, failure, extra=fields)
        self._end(failure)

    def _stop_cancellation(self) -> None:
        if self._probe:
            self._probe.finish()
        if self._killer:
            self._killer.cancel()
            self._killer = None

    def _end(self, result: object) -> None:
        assert self.backlog.current
        run, context = self.backlog.current.run, self.backlog.current.context
        self._stop_cancellation()
        context.run(run.end, *((None, result) if isinstance(result, BaseException) else (result, None)))
        run.argument._process = None
        self.backlog.advance()
        if not (successor := self.backlog.current):
            self._on_change(self, False)
        elif successor.run.argument._reason:
            self.cancel()
        run.on_finished(run)

    def retire(self) -> None:
        """Make the process exit."""
        self.is_usable = False
        self._send(None)

    def relay(self, on_span: SpanSink | None) -> None:
        """Pass on progress reports and spans until the process has exited."""
        with contextlib.suppress(EOFError, OSError):
            while True:
                match self._control.recv():
                    case bytes(span) if on_span:
                        on_span(span)
                    case (number, value) if sent := self.backlog.runs.get(number):
                        if report := sent.delivery._on_progress:
                            report(value)

    def discard(self) -> None:
        """End the process and its subprocesses."""
        self._kill()
        self._latest[_child.PID] = 0
        with self._sending:
            self._control.close()
            self._lifeline.close()
        concurrent.futures.wait([self._exit_code], _REAP_TIMEOUT)

    def _send(self, message: object) -> None:
        with self._sending, contextlib.suppress(OSError):
            self._control.send(message)

    def _kill(self) -> None:
        self.is_usable = False
        if pid := int(self._latest[_child.PID]):
            with contextlib.suppress(OSError):
                os.killpg(pid, signal.SIGKILL)
        else:  # it has no process group yet
            self._process.kill()


class Pool:
    """Keeps a number of handler processes ready. It has no queue: its line has one slot for each ready process."""

    def __init__(self, target: Target, size: int, kill_after: float, on_span: SpanSink | None) -> None:
        self._on_span = on_span
        self._loaded: set[Process] = set()
        self._target = target
        self._kill_after = kill_after
        self._durations = _Durations()
        # Idle or running a handler, in the order in which they receive successors. Only the I/O thread uses it.
        self._ready: dict[Process, None] = {}
        self._idle: deque[Process] = deque()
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

    @property
    def is_loading(self) -> bool:
        """Whether no process is ready to run handlers."""
        return not self._loaded

    def start(self, io: Mailbox, line: Line) -> list[Future[None]]:
        """Start all processes. Each future completes when one is ready, or with the error of its failure."""
        self._io, self._line = io, line
        for thread in self._threads:
            thread.start()
        return self._first_starts

    def close(self) -> None:
        self._closing.set()
        for process in list(self._processes):
            process.retire()
        deadline = monotonic() + _EXIT_TIMEOUT
        for thread in self._threads:
            if thread.ident:  # otherwise the worker has failed before the start
                thread.join(deadline - monotonic())
        for process in list(self._processes):
            process._kill()

    def submit(self, label: str, run: Run) -> None:
        """Run a handler that has a slot, or hand it back if its process has just exited. Call it on the I/O thread."""
        while self._idle and not self._idle[0].is_usable:
            self._ready.pop(self._idle.popleft(), None)
            self._line.capacity = len(self._ready)
        if self._idle and self._idle[0].begin(label, run):
            self._idle.popleft()
        else:
            self._io.loop.call_soon(run.on_finished, run)

    def send_successor(self, label: str, after: str | None, run: Run, succession: Succession) -> bool:
        """Pass a run to the next busy process that would start it soon, or return False. See `Backlog.has_room`."""
        now = monotonic()
        for process in self._ready:
            if process.is_usable and process.backlog.has_room(after, now):
                self._ready[process] = self._ready.pop(process)
                return process.begin(label, run, succession)
        return False

    def _offer(self, process: Process, has_returned_runs: bool) -> None:
        """Make a process without a run available to the line, or withdraw it if it is no longer usable."""
        if not process.backlog.current:
            if process.is_usable:
                self._ready[process] = None
                self._idle.append(process)
            else:
                self._ready.pop(process, None)
        if has_returned_runs or len(self._ready) != self._line.capacity:
            self._line.resize(len(self._ready))

    def _keep(self, started: Future[None]) -> None:
        """Start a process, and replace it whenever it exits."""
        backoff = _MIN_BACKOFF
        min_load_timeout = _MIN_HOOK_TIMEOUT if self._target.has_hook else _MIN_LOAD_TIMEOUT
        load_timeout: float | None = None
        while not self._closing.is_set():
            launched_at = monotonic()
            try:
                with self._launch(load_timeout) as process:
                    load_timeout = max(min_load_timeout, 4 * (monotonic() - launched_at))
                    if not started.done():
                        started.set_result(None)
                    self._failing.discard(started)
                    process.relay(self._on_span)
                backoff = _MIN_BACKOFF
            except Exception as error:
                if not started.done():
                    started.set_exception(error)
                    return
                if not self._closing.is_set():
                    log.error("failed to start a handler process; retrying", exc_info=error)
                self._failing.add(started)
                load_timeout = max(load_timeout or 0, 2 * (monotonic() - launched_at))  # it may have become slower
                self._closing.wait(backoff)
                backoff = min(2 * backoff, _MAX_BACKOFF)

    @contextlib.contextmanager
    def _launch(self, load_timeout: float | None) -> Iterator[Process]:
        process = Process(self._target, self._kill_after, self._io, self._durations, self._offer)
        self._processes.add(process)
        try:
            if self._closing.is_set():
                process.retire()
            process.wait_ready(load_timeout)
            self._loaded.add(process)
            yield process
        finally:
            self._loaded.discard(process)
            process.discard()
            self._processes.discard(process)
