"""The I/O thread of a client, and the ways in which other threads wait for it."""

import asyncio
import concurrent.futures
import contextvars
import functools
import os
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

from waybill._client import _signals
from waybill._client._consumer import Runtime
from waybill._client._declarer import Declarer
from waybill._client._executor import Executor
from waybill._client._interruption import Detector
from waybill._client._publisher import Batch, Outgoing, Publisher
from waybill._client._recording import RECORDER
from waybill._client._session import Session
from waybill._client._tracing import Tracing
from waybill._client._tracker import Tracker
from waybill._wire import _names, _options
from waybill._wire._auth import Auth, Login
from waybill._wire._concurrency import Flag, LoopThread, Mailbox, cancel, log, run_inline, wake
from waybill._wire._connection import Connection
from waybill._wire._dialer import Dialer
from waybill._wire._errors import Code, WaybillError, closed, invalid, milliseconds
from waybill._wire._nats import parse_urls

_JOIN_TIMEOUT = 5
_DEFAULT_NAMESPACE = "default"


class Core:
    """Owns the I/O thread, which does all network work. No handler runs on it, so none can delay a keepalive."""

    publisher: Publisher

    def __init__(self, url: str, options: _options.ConnectOptions) -> None:
        _options.check_known("connect", options, _options.ConnectOptions.__optional_keys__)
        self._publisher_name = _options.text("name", options["name"]) if "name" in options else None
        name = self._publisher_name or f"{socket.gethostname()}/{Path(sys.argv[0]).name or 'python'}"
        self.name = name
        self.namespace = _names.NAMESPACE.check(options.get("namespace", _DEFAULT_NAMESPACE))
        drain_timeout = milliseconds("drain_timeout", options.get("drain_timeout", 25), minimum=0) / 1000
        liveness = options.get("liveness_timeout")
        liveness_ms = 0 if liveness is None else milliseconds("liveness_timeout", liveness, minimum=15)
        urls = parse_urls(url)
        dialer = Dialer(urls, Login(options.get("auth", Auth()), options.get("user"), urls), name)

        self.connection = Connection(dialer, self._fail)
        self.declarer = Declarer(self.connection)
        self.tracing = Tracing(options.get("tracer_provider"))
        self.failure: WaybillError | None = None
        """Why the client has closed itself."""
        self.opened: concurrent.futures.Future[None] = _uncancellable_future()
        self.closed: concurrent.futures.Future[WaybillError | None] = _uncancellable_future()
        """The result describes handlers that did not end."""
        self.is_open = False
        """Whether the first connection has succeeded."""
        self._closing = Flag()
        self.pid = os.getpid()
        self._lock = threading.Lock()
        self._is_stopped = False
        self._io = LoopThread("waybill-io", is_internal=True)
        executor = Executor(self._io.mailbox)
        self.runtime = Runtime(self.connection, executor, Tracker(self.connection), self.tracing, drain_timeout)
        self.runtime.publish_late = self.publish_blocking
        self.session = Session(self.runtime, name, self.namespace, liveness_ms)
        asyncio.run_coroutine_threadsafe(self._main(), self._io.loop)

    async def _main(self) -> None:
        unfinished = None
        try:
            await self.connection.open()
            self.publisher = Publisher(self.connection, self._publisher_name)
            self.is_open = True
            self.opened.set_result(None)
            await self._closing.wait()
            unfinished = await self.session.close()
            await self.publisher.close()
            await self.connection.flush(1)  # for the replies to calls
        except Exception as error:
            if self.opened.done():
                log.exception("failed to close the client")
            else:
                self.opened.set_exception(error)
        finally:
            await self.connection.close()
            self.runtime.executor.close()
            with self._lock:
                self._is_stopped = True
            self._io.stop()
            self.closed.set_result(unfinished)

    def _fail(self, error: WaybillError) -> None:
        self.failure = error
        self._closing.set()

    def begin_close(self) -> None:
        """Start a graceful shutdown. It takes no lock, so a signal handler can call it."""
        self._io.mailbox.post(Flag.set, self._closing)

    @property
    def is_closing(self) -> bool:
        return self._closing.is_set

    def closing_on_signal(self) -> _signals.GracefulStop:
        """Return a context in which SIGINT or SIGTERM starts a graceful shutdown."""
        self.runtime.interruptions = Detector()
        return _signals.GracefulStop(self.begin_close)

    def join(self) -> None:
        self._io.join(_JOIN_TIMEOUT)

    def check_process(self) -> None:
        if os.getpid() != self.pid:
            raise invalid("the worker was started before this process was forked: stop it in the parent process")

    def post[T](self, callback: Callable[[T], object], argument: T) -> None:
        """Run a callback on the I/O thread, or raise if the client is closed."""
        self.check_process()
        with self._lock:
            if self._is_stopped:
                raise WaybillError(self.failure.code, self.failure.message) if self.failure else closed()
            self._io.mailbox.post(callback, argument)

    def publish_blocking(self, item: Outgoing) -> None:
        """Block until a message is stored, or raise the reason why it is not."""
        run_inline(BlockingWaiter().publish(self, Batch([item], None)))
        if isinstance(item.result, WaybillError):
            raise item.result

    def submit[T](self, start: Callable[[], Coroutine[Any, Any, T]]) -> concurrent.futures.Future[T]:
        """Run a coroutine on the I/O thread. Cancelling the future cancels the coroutine."""
        future: concurrent.futures.Future[T] = concurrent.futures.Future()

        def finish(task: asyncio.Task[T]) -> None:
            error = closed() if task.cancelled() else task.exception()
            if not future.set_running_or_notify_cancel():
                return
            if error:
                future.set_exception(error)
            else:
                future.set_result(task.result())

        def spawn(_: None) -> None:
            task = asyncio.create_task(start())
            task.add_done_callback(finish)
            future.add_done_callback(lambda _: self._io.mailbox.post(cancel, task) if future.cancelled() else None)

        self.post(spawn, None)
        return future


class Connector:
    """Provides a connected core in each process. It connects at the first use, and again in a forked child."""

    def __init__(self, settings: Callable[[], tuple[str, _options.ConnectOptions]]) -> None:
        self._settings = settings
        self._cores: dict[int, Core] = {}  # those of ancestors stay referenced, so that no finalizer touches them
        self._locks: dict[int, threading.Lock] = {}  # a child cannot use a lock that was held during the fork
        self.is_closed = False

    async def open(self, waiter: Waiter) -> Core:
        """Return the core of this process. After an error of `connect`, the next call connects again."""
        if RECORDER.get():
            text = "waybill.testing.call has no mesh, and records only what a handler sends: use waybill.testing.Mesh"
            raise WaybillError(Code.UNSUPPORTED, text)
        pid = os.getpid()
        core = self._cores.get(pid)
        if core and core.is_open:
            return core
        with self._locks.setdefault(pid, threading.Lock()):
            core = self._cores.get(pid)
            if core is None or (core.opened.done() and not core.is_open):
                if self.is_closed:
                    raise closed()
                # The first use can be in a handler, whose delivery the connection must neither keep alive nor log.
                core = self._cores[pid] = contextvars.Context().run(Core, *self._settings())
        await waiter.result(core.opened)
        return core

    @functools.cached_property
    def namespace(self) -> str:
        return self._settings()[1].get("namespace", _DEFAULT_NAMESPACE)

    def detach(self) -> Core | None:
        """Remove and return the core of this process, so that the next use connects again."""
        return self._cores.pop(os.getpid(), None)

    def begin_close(self) -> Core | None:
        """Refuse to connect, and start the shutdown of this process's core, which it returns."""
        self.is_closed = True
        if core := self._cores.get(os.getpid()):
            core.begin_close()
        return core


def _uncancellable_future() -> concurrent.futures.Future[Any]:
    future: concurrent.futures.Future[Any] = concurrent.futures.Future()
    future.set_running_or_notify_cancel()
    return future


class Waiter:
    """Waits for the I/O thread on the caller's event loop."""

    def mailbox(self) -> Mailbox | None:
        """Return the mailbox of the event loop on which the caller's `async def` handlers run."""
        return Mailbox.current()

    async def result[T](self, future: concurrent.futures.Future[T]) -> T:
        return await asyncio.wrap_future(future)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def publish(self, core: Core, batch: Batch) -> Awaitable[None]:
        """Submit a batch. Awaiting the result waits until all of its messages have a result."""
        # This is the hot path. A mailbox wakes the loop once per burst of replies, and `result` once per reply.
        mailbox = Mailbox.current()
        done = mailbox.loop.create_future()
        batch.on_done = functools.partial(mailbox.post_deferred, wake, done)
        core.post(core.publisher.submit, batch)
        return done


class BlockingWaiter(Waiter):
    """Waits by blocking the caller's thread. Its coroutines never suspend, so they need no event loop."""

    def mailbox(self) -> Mailbox | None:
        return None

    async def result[T](self, future: concurrent.futures.Future[T]) -> T:
        try:
            _signals.wait_first([future])
            return future.result()
        finally:
            future.cancel()  # takes effect only after an interruption such as Ctrl-C

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - it has no event loop

    async def publish(self, core: Core, batch: Batch) -> None:
        done = threading.Lock()
        done.acquire()
        batch.on_done = done.release
        core.post(core.publisher.submit, batch)
        done.acquire()
