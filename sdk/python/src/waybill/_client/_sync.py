"""The client for programs and threads without an event loop."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeVar

from typing_extensions import Self, Unpack

from waybill._client._client import DEFAULT_URL, Client, Scoped, Worker, open_client
from waybill._client._core import BlockingWaiter, Connector, Waiter
from waybill._client._handle import Handle
from waybill._wire._concurrency import run_inline
from waybill._wire._options import ConnectOptions

P = ParamSpec("P")
T = TypeVar("T")


def connect_sync(url: str = DEFAULT_URL, **options: Unpack[ConnectOptions]) -> SyncClient:
    """Connect to a mesh without an event loop. The arguments and errors are those of `connect`."""
    return run_inline(open_client(url, options, BlockingWaiter())).sync


def _blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """Derive a blocking method, with the same signature and documentation, from one of the wrapped object."""

    @functools.wraps(method)
    def block(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_inline(method(self._wrapped, *args, **kwargs))

    return block


def _subscribing(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, Worker]],
) -> Callable[Concatenate[Any, P], SyncWorker]:
    """Like `_blocking`, for a method that returns a worker."""

    @functools.wraps(method)
    def block(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> SyncWorker:
        return SyncWorker(run_inline(method(self._wrapped, *args, **kwargs)))

    return block


class SyncWorker:
    """A `Worker` whose methods block."""

    def __init__(self, worker: Worker) -> None:
        self._wrapped = worker
        self.id = worker.id
        self.observer_id = worker.observer_id

    stop = _blocking(Worker.stop)


class SyncScoped:
    """A `Scoped` client whose methods block."""

    def __init__(self, scoped: Scoped) -> None:
        self._wrapped = scoped
        self.execution = scoped.execution

    publish = _blocking(Scoped.publish)
    subscribe = _subscribing(Scoped.subscribe)


class SyncClient:
    """A `Client` whose methods block, created by `connect_sync` or `Client.sync`. It is safe for use by many threads.

    Its `async def` handlers run on an event loop that the client owns.
    """

    def __init__(self, connector: Connector) -> None:
        self._wrapped = Client(connector, BlockingWaiter())

    @property
    def aio(self) -> Client:
        """The same connection with awaitable methods, for `async def` handlers."""
        return Client(self._wrapped._connector, Waiter())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def scoped(self, execution: str) -> SyncScoped:
        """Return a view of this client that is confined to the queues of one execution. Raises INVALID_NAME."""
        return SyncScoped(self._wrapped.scoped(execution))

    def message(self, handle: str) -> Handle[bytes]:
        """Return the `Handle` with this `id`, which may come from another process. Raises INVALID_ARGS if malformed."""
        return self._wrapped.message(handle)

    publish = _blocking(Client.publish)
    publish_many = _blocking(Client.publish_many)
    enqueue = _blocking(Client.enqueue)
    define = _blocking(Client.define)
    call = _blocking(Client.call)
    execution_status = _blocking(Client.execution_status)
    close_execution = _blocking(Client.close_execution)
    cancel_execution = _blocking(Client.cancel_execution)
    wait_execution = _blocking(Client.wait_execution)
    work = _subscribing(Client.work)
    work_all = _subscribing(Client.work_all)
    listen = _subscribing(Client.listen)
    observe = _subscribing(Client.observe)
    observe_function = _subscribing(Client.observe_function)
    handle = _subscribing(Client.handle)
    run = _blocking(Client.run)
    wait_closed = _blocking(Client.wait_closed)
    close = _blocking(Client.close)
