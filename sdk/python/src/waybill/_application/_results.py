"""The results that the message of a join reads."""

import asyncio
import base64
import contextlib
import json
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

from waybill._application._codec import Codec
from waybill._application._scope import Scope
from waybill._client._core import BlockingWaiter, Connector, Waiter
from waybill._wire._concurrency import cancel_all, run_inline
from waybill._wire._connection import Connection
from waybill._wire._errors import Code, Incompatible, Reject, WaybillError, invalid, is_transient

_PAUSE = 0.25


class _Stage[T](Protocol):
    name: str
    _full_name: str

    def _annotations(self) -> tuple[Any, Any]: ...
    def _decode_result(self, data: bytes) -> T: ...


_Read = Callable[[Waiter, _Stage[Any] | None], AsyncIterator[tuple[str, Any]]]
"""Yields the stage and value of all results, or of one stage's."""


class ResultView[T]:
    """A lazy view of `Results`, for `for` or `async for`. Each iteration reads the results again."""

    def __init__(self, read: _Read, stage: _Stage[Any] | None = None, *, has_names: bool = False) -> None:
        self._read = read
        self._stage = stage
        self._has_names = has_names

    def __iter__(self) -> Iterator[T]:
        values: Any = self._values(BlockingWaiter())
        with contextlib.suppress(StopAsyncIteration):
            while True:
                yield run_inline(anext(values))

    def __aiter__(self) -> AsyncIterator[T]:
        return self._values(Waiter())

    async def _values(self, waiter: Waiter) -> AsyncIterator[Any]:
        async for name, value in self._read(waiter, self._stage):
            yield (name, value) if self._has_names else value


class Results[T](ResultView[T]):
    """The results of a join's members, in no particular order. None is no result.

    A stage receives them in a parameter with the annotation `Results[T]`, which senders omit. Such a stage runs only
    through `after`, `on` or `final`. Iterate with `for`, or with `async for` in an `async def` handler, before the
    handler returns. Each iteration reads one page at a time, and outlasts outages. `len` needs no request.

    A result that is not a `T` hands the message back, as incompatible arguments do. After any error of an iteration the
    attempt cannot succeed, even if the handler catches it.

    For a unit test, write `Results([1, 2])`, or `Results({"count": [1, 2]}, skipped=1)` with the names of stages.
    """

    def __init__(
        self, values: Mapping[str, Iterable[T]] | Iterable[T] = (), *, skipped: int = 0, signal: str | None = None
    ) -> None:
        by_stage = values if isinstance(values, Mapping) else {"": values}
        items = [(name, value) for name, group in by_stage.items() for value in group]

        async def read(waiter: Waiter, stage: _Stage[Any] | None) -> AsyncIterator[tuple[str, Any]]:
            for name, value in items:
                if stage is None or name in ("", stage.name):
                    yield name, value

        super().__init__(read)
        self._count = len(items)
        self.skipped = skipped
        """The number of failed items that were skipped, including those of inner joins."""
        self.signal = signal
        """The name of the signal that has released the message of `on`. It is None after a timeout."""

    def __len__(self) -> int:
        return self._count

    def __repr__(self) -> str:
        return f"<Results count={self._count} skipped={self.skipped}>"

    def items(self) -> ResultView[tuple[str, T]]:
        """Return pairs of a stage's name, without that of the application, and a result."""
        return ResultView(self._read, has_names=True)

    def of[R](self, stage: _Stage[R]) -> ResultView[R]:
        """Return the results of one stage, decoded with its return annotation. The others are not decoded."""
        if not hasattr(stage, "emit"):
            raise invalid(f"invalid stage {stage!r:.80}: pass a function that App.stage has declared")
        return ResultView(self._read, stage)


class Reader:
    """Reads the results of the join whose message is being handled. Raises `Reject` for any other message."""

    def __init__(self, scope: Scope, connector: Connector, codec: Codec, application: str, annotation: Any) -> None:
        headers = scope.delivery.headers
        try:
            self._join, self._count = headers["Waybill-Results"], int(headers["Waybill-Result-Count"])
            self._skipped = int(headers.get("Waybill-Skipped", 0))
        except KeyError, ValueError:
            text = (
                "the stage takes Results, but the message has none: send it with after, on or final; after a close, "
                "all other routes of the execution must also be stages of an application"
            )
            raise Reject(text) from None
        self._signal = headers.get("Waybill-Signal") if self._count else None
        self._scope = scope
        self._connector = connector
        self._codec = codec
        self._prefix = f"{application}."
        self._annotation = annotation

    def results(self) -> Results[Any]:
        results: Results[Any] = Results(skipped=self._skipped, signal=self._signal)
        if self._count:
            results._read, results._count = self._read, self._count
        return results

    async def _read(self, waiter: Waiter, stage: _Stage[Any] | None) -> AsyncIterator[tuple[str, Any]]:
        annotation = stage._annotations()[1] if stage else self._annotation
        try:
            async for result in self._read_encoded(waiter):
                name = result["route"].removeprefix(self._prefix)
                if stage is None or result["route"] == stage._full_name:
                    data = await self._scope.resolve(base64.b64decode(result["data"]), waiter)
                    yield name, self._decode(name, data, annotation)
        except Exception as error:
            self._scope.failure = error
            raise

    def _decode(self, stage: str, data: bytes, annotation: Any) -> Any:
        try:
            return self._codec.decode(data, annotation)
        except Reject:
            raise
        except Exception as error:
            raise Incompatible(f"incompatible result of the stage {stage}: {error}") from None

    async def _read_encoded(self, waiter: Waiter) -> AsyncIterator[dict[str, str]]:
        request, seen = {"join": self._join}, 0
        while True:
            page = await self._fetch(waiter, request)
            results, cursor = page.get("results") or (), page.get("next")
            seen += len(results)
            if seen > self._count or (seen < self._count and not cursor):
                raise WaybillError(Code.INTERNAL, f"the mesh returned {seen} results of a join that has {self._count}")
            for result in results:
                yield result
            if not cursor:
                return
            request = {"join": self._join, "cursor": cursor}

    async def _fetch(self, waiter: Waiter, request: dict[str, str]) -> dict[str, Any]:
        """Return a page. Unless it came with the delivery, repeat the request until the delivery ends."""
        while not self._has_ended():
            if delivered := self._scope.delivery.headers.get("Waybill-Results-Page"):
                whole: dict[str, Any] = json.loads(delivered)
                return whole
            try:
                if (page := await self._try_fetch(waiter, request)) is not None:
                    return page
            except WaybillError as error:
                if self._connector.is_closed or not is_transient(error):
                    raise
                await waiter.sleep(_PAUSE)
        self._scope.delivery.raise_if_cancelled()
        raise invalid("the handler has ended, so its results are gone: read them before the handler returns")

    async def _try_fetch(self, waiter: Waiter, request: dict[str, str]) -> dict[str, Any] | None:
        core = await self._connector.open(waiter)
        return await waiter.result(core.submit(lambda: self._request(core.connection, request)))

    async def _request(self, connection: Connection, request: dict[str, str]) -> dict[str, Any] | None:
        """Send a request on the I/O thread. Returns None if the delivery ends before the reply."""
        execution = self._scope.delivery.execution
        action = f"read the results of execution {execution}"
        reply = asyncio.create_task(connection.request(f"execution.results.{execution}", request, action))
        try:
            while not reply.done() and not self._has_ended():
                await asyncio.wait([reply], timeout=_PAUSE)
            return reply.result() if reply.done() else None
        finally:
            await cancel_all({reply})

    def _has_ended(self) -> bool:
        return self._scope.has_ended or self._scope.delivery.cancel_reason is not None
