"""The jobs of an application."""

import contextlib
import dataclasses
import inspect
import json
from collections.abc import Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, Concatenate, Protocol, overload

from waybill._application import _codec
from waybill._application._declared import Declared, check_held
from waybill._client._client import SyncClient
from waybill._client._control import QueueControl
from waybill._client._core import BlockingWaiter, Waiter
from waybill._client._execution import decode_end
from waybill._client._handle import Handle
from waybill._client._transaction import Executor, publish_tx, publish_tx_async
from waybill._wire import _options
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import invalid
from waybill._wire._message import Job, Message, PublishOptions
from waybill._wire._run_end import RunEnd


class JobHandler[**P, C, R](Declared[P, C, R]):
    """A function that `App.job` has declared."""

    _kind = "job"

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Store a job, and return its handle. Raises INVALID_ARGS for bad arguments, and the errors of `publish`.

        It creates a missing queue with the declared options, and never changes an existing one.
        """
        return run_inline(
            self._enqueue(BlockingWaiter(), self._to(), self._encode(args, kwargs), self._publish_options)
        )

    async def enqueue_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """The awaitable form of `enqueue`."""
        return await self._enqueue(Waiter(), self._to(), self._encode(args, kwargs), self._publish_options)

    def enqueue_tx(self, cursor: Executor, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R] | None:
        """Insert a job with `publish_tx`, which returns no handle if it may be a duplicate.

        It needs no mesh. If the queue does not exist, the job stays in the outbox until its first worker starts.
        """
        id = publish_tx(cursor, self._to(), self._encode(args, kwargs), **self._publish_options)
        return self.handle(id) if id else None

    async def enqueue_tx_async(self, cursor: Executor, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R] | None:
        """Like `enqueue_tx`, with `publish_tx_async`."""
        id = await publish_tx_async(cursor, self._to(), self._encode(args, kwargs), **self._publish_options)
        return self.handle(id) if id else None

    def message(self, /, *args: P.args, **kwargs: P.kwargs) -> Message:
        """Return a job for `publish_many`, which creates the queue if necessary."""
        return Message(self._to(), self._encode(args, kwargs), **self._publish_options)

    def bind(self, /, *args: Any, **kwargs: Any) -> Message:
        """Return this job with its arguments except the `RunEnd`, for `on_end`. Raises INVALID_ARGS.

        The arguments may have 32 KiB for a run and 4 KiB for a job, and never go to the blob store.
        """
        types, data = self._types(), b""
        if not types.end_parameter and not types.bound_end:
            raise invalid(
                f"the {self._key} cannot be on_end: give it one parameter that is annotated with waybill.RunEnd"
            )
        if types.bound_end or args or kwargs:
            _, signature, annotation = types.bound_end or ("", inspect.Signature(), None)
            try:
                data = _codec.encode_exactly(self._app._codec, signature.bind(*args, **kwargs).arguments, annotation)
            except Exception as error:
                raise invalid(f"invalid arguments for the {self._key} as on_end: {error}; pass them to bind") from error
        queue = _options.option_patch(self._app._queues.options.get(self._queue, {}), ())
        fields = ("id", *(types.bound_end[1].parameters if types.bound_end else ()))
        if queue.get("type") == "fifo" and queue.get("group_field", "id") not in (*fields, "outcome", "sequence"):
            reason = f"a RunEnd lacks the group_field of the queue {self._queue}"
            raise invalid(f"the {self._key} cannot be on_end, because {reason}: give the job another queue")
        check_held(self._key, self._publish_options, "be on_end")
        options: PublishOptions = {**self._publish_options}
        options.pop("on_end", None)  # an on_end job has none of its own
        return Message(self._to(), data and _codec.to_job_payload(data), **options)

    def _end_message(self) -> Message:
        return self.bind()._end_message()

    @property
    def queue(self) -> QueueControl:
        """The job's queue, which it may share with other jobs."""
        return QueueControl(self._queue, self._app._connector, self._app._queues.for_producer(self._queue))

    def _to(self) -> Job:
        return self._app._job_destination(self._queue, self._full_name)

    def _encode(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        if self._types().end_parameter:
            return self._encode_end(args, kwargs)
        data = super()._encode(args, kwargs)
        if self._app._has_default_codec or (payload := _codec.to_job_payload(data)) is data:
            return data
        if fields := self._app._queues.options.get(self._queue, {}).keys() & {"group_field", "priority_field"}:
            raise invalid(f"{min(fields)} needs a codec that returns a JSON object; nothing was sent")
        return payload

    def _encode_end(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        """Return the payload that the mesh would store, which is JSON with any codec."""
        if len(args) + len(kwargs) == 1:
            end = args[0] if args else kwargs.get(self._types().end_parameter)
            if isinstance(end, RunEnd):
                return json.dumps(dataclasses.asdict(end)).encode()
        raise invalid(f"invalid arguments for the {self._key}; nothing was sent: pass one waybill.RunEnd")

    def _decode(self, data: bytes) -> Any:
        if name := self._types().end_parameter:
            return {name: decode_end(data)}
        if (bound := self._types().bound_end) and (report := _parse_report(data)):
            arguments = json.dumps(report["args"]).encode() if "args" in report else b""
            if not self._app._has_default_codec:
                arguments = _codec.from_job_payload(arguments)
            codec = self._app._codec
            return {**codec.decode(arguments or codec.encode({}, Any), bound[2]), bound[0]: decode_end(data)}
        if data in (b"", b"null"):  # the mesh stores null for a schedule without data
            return super()._decode(self._app._codec.encode({}, self._annotations()[0]))
        return super()._decode(data if self._app._has_default_codec else _codec.from_job_payload(data))

    def _subscribe(self, client: SyncClient, handler: Callable[[Any], Any], concurrency: int) -> None:
        client.handle(self._app.name, self._full_name, handler, concurrency=concurrency)


def _parse_report(data: bytes) -> dict[str, Any] | None:
    """Return the fields of an `on_end` job's payload, or None for the arguments of an ordinary enqueue."""
    with contextlib.suppress(ValueError):
        if isinstance(fields := json.loads(data), dict) and fields.keys() >= {"id", "outcome", "sequence"}:
            return fields
    return None


class JobDecorator(Protocol):
    @overload
    def __call__[**P, R](
        self, function: Callable[P, Coroutine[Any, Any, R]]
    ) -> JobHandler[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R]) -> JobHandler[P, R, R]: ...


class _JobWithSetup[S, **P, C, R](JobHandler[P, C, R]):
    if TYPE_CHECKING:  # only a direct call takes the hook's result

        def __call__(self, resource: S, /, *args: P.args, **kwargs: P.kwargs) -> C: ...  # type: ignore[override]


class JobSetupDecorator[S](Protocol):
    @overload
    def __call__[**P, R](
        self, function: Callable[Concatenate[S, P], Coroutine[Any, Any, R]]
    ) -> _JobWithSetup[S, P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[Concatenate[S, P], R]) -> _JobWithSetup[S, P, R, R]: ...
