"""The stages of an application."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, Generic, Protocol, overload

from waybill._application._declared import C, Declared, P, R, S, current_delivery
from waybill._client._client import SyncClient
from waybill._client._core import BlockingWaiter, Waiter
from waybill._client._handle import Handle
from waybill._wire._concurrency import run_inline
from waybill._wire._message import Message, Queue


class StageHandler(Declared[P, C, R]):
    """A function that `App.stage` has declared."""

    _kind = "stage"

    def emit(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Send a message to this stage from a running stage, if and only if that succeeds. See `Delivery.emit`."""
        current_delivery().emit(self._full_name, self._encode(args, kwargs), **self._publish_options)

    def enqueue(self, execution: str, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Store a message for this stage of an execution, and return its handle. See `JobHandler.enqueue`."""
        return run_inline(self._enqueue(BlockingWaiter(), self._to(execution), self._encode(args, kwargs)))

    async def enqueue_async(self, execution: str, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """The awaitable form of `enqueue`."""
        return await self._enqueue(Waiter(), self._to(execution), self._encode(args, kwargs))

    def message(self, execution: str, /, *args: P.args, **kwargs: P.kwargs) -> Message:
        """Return a message for `publish_many` or `close_execution`."""
        return Message(self._to(execution), self._encode(args, kwargs), **self._publish_options)

    def _to(self, execution: str) -> Queue:
        to = Queue(execution, self._full_name)
        to._declaration = self._app._queues.for_producer(self._queue)
        return to

    def _subscribe(self, client: SyncClient, handler: Callable[[Any], Any], concurrency: int) -> None:
        client.work_all(self._full_name, handler, concurrency=concurrency)


class StageDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]]) -> StageHandler[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> StageHandler[P, R, R]: ...


class _StageWithSetup(StageHandler[P, C, R], Generic[S, P, C, R]):
    if TYPE_CHECKING:  # only a direct call takes the hook's result

        def __call__(self, resource: S, /, *args: P.args, **kwargs: P.kwargs) -> C: ...  # type: ignore[override]


class StageSetupDecorator(Protocol[S]):
    @overload
    def __call__(
        self, function: Callable[Concatenate[S, P], Coroutine[Any, Any, R]]
    ) -> _StageWithSetup[S, P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[S, P], R]) -> _StageWithSetup[S, P, R, R]: ...
