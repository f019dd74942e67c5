"""What jobs and stages have in common: their signature, their encoding and the run of their handler."""

import asyncio
import contextlib
import copy
import dataclasses
import functools
import inspect
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Protocol, Self, Unpack, cast

from waybill._application import _codec, _setup
from waybill._application._blobs import Blobs
from waybill._application._codec import Codec, JSONCodec
from waybill._application._queues import Queues
from waybill._application._results import Reader, Results
from waybill._application._scope import Scope
from waybill._application._types import Types, resolve
from waybill._client._client import Client, SyncClient
from waybill._client._consumer import MAX_RESULT_BYTES, Unencodable
from waybill._client._core import BlockingWaiter, Connector, Waiter
from waybill._client._handle import Handle
from waybill._wire import _options
from waybill._wire._concurrency import run_inline
from waybill._wire._delivery import Call, Delivery
from waybill._wire._errors import Cancelled, Incompatible, Reject, check_returned, invalid
from waybill._wire._message import Destination, Job, PublishOptions
from waybill._wire._options import HandlerOptions

_BLOCKING, _AWAITING = BlockingWaiter(), Waiter()
_NOT_FOR_HELD_MESSAGES = "delay", "deliver_at", "ttl", "expires_at", "dedup_id", "unique_key", "once_key"


@dataclasses.dataclass
class Invocation:
    """One run of a handler, as middleware sees it."""

    name: str
    """The name of the job or stage, without the application's name."""
    arguments: dict[str, Any]
    """The decoded arguments. Middleware can change them."""
    delivery: Delivery
    result: Any = None
    """The handler's return value, once it has returned. Middleware can replace it."""


Middleware = Callable[[Invocation], contextlib.AbstractContextManager[object]]
"""Returns a context manager that encloses one run of a `def` or `async def` handler. See `App.use`."""


class Owner(Protocol):
    """The parts of an `App` that its jobs and stages use."""

    name: str
    _codec: Codec
    _result_codec: Codec
    _blobs: Blobs
    _has_default_codec: bool
    _connector: Connector
    _queues: Queues
    _middleware: list[Middleware]
    _handlers: dict[str, Declared[..., Any, Any]]
    _external: dict[str, Declared[..., Any, Any]]

    def _qualify(self, name: str) -> str: ...
    def _attach[D: Destination](self, to: D, queue: str) -> D: ...
    def _job_destination(self, queue: str, function: str) -> Job: ...


def check_held(key: str, options: PublishOptions, purpose: str) -> None:
    """Raise INVALID_ARGS for an option that cannot apply to a message which the mesh stores later."""
    for option in _NOT_FOR_HELD_MESSAGES:
        if options.get(option) is not None:
            raise invalid(f"the {key} cannot {purpose} with a {option}: remove that option")


def decode_result(app: Owner, data: bytes, annotation: Any, source: str) -> Any:
    """Decode the result of a job, stage or run. Raises INVALID_ARGS."""
    data = data or b"null" if app._has_default_codec else data
    try:
        return app._result_codec.decode(data, annotation)
    except Exception as error:
        if not data:  # a stage sends None as no bytes, whatever its codec
            return None
        raise invalid(f"the {source} has succeeded, but its result cannot be decoded: {error}") from error


class Declared[**P, C, R]:
    """What jobs and stages have in common."""

    _kind: str
    _known_options = HandlerOptions.__optional_keys__

    def __init__(
        self,
        app: Owner,
        function: Callable[P, C],
        name: str,
        queue: str,
        options: HandlerOptions,
        hook: _setup.Hook | None = None,
    ) -> None:
        _options.check_known(f"a {self._kind}", options, self._known_options)
        functools.update_wrapper(self, function, updated=())
        self.name = name
        """The name of the job or stage, without the application's name."""
        self._full_name = app._qualify(name)
        self._app = app
        self._function = function
        self._hook = hook
        self._signature = _codec.named_signature(function, _setup.sent_signature(function, hook))
        self._resolved: list[Types] = []  # shared with the copies that `using` makes
        self._key = f"{self._kind} {name}"
        self._label = f"queue=/queue/{queue}" if "/" in queue else f"function={self._full_name}"  # for logs
        self._queue = queue
        self._queue_options: dict[str, Any] = dict(options)
        self._cron_options = {key: self._queue_options.pop(key, None) for key in _options.CronOptions.__optional_keys__}
        self._concurrency: int | None = self._queue_options.pop("concurrency", None)
        if self._concurrency is not None:
            _options.integer("concurrency", self._concurrency, 1, _options.MAX_CONCURRENCY)
        self._publish_options: PublishOptions = {}
        self._package: str | None = None  # of a stage, which waits for the threads that this package starts
        if self._kind == "stage":
            self._package = (getattr(function, "__module__", None) or "").partition(".")[0]
        self._is_async = inspect.iscoroutinefunction(function)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> C:
        """Call the function directly, without the mesh, the codec, middleware or the set-up hook."""
        return self._function(*args, **kwargs)

    def using(self, **options: Unpack[PublishOptions]) -> Self:
        """Return a copy whose messages have these options, such as `delay` or `unique_key`."""
        other = copy.copy(self)
        other._publish_options = {**self._publish_options, **options}
        return other

    def handle(self, id: str) -> Handle[R]:
        """Return the `Handle` with this `id`, which may come from another process. Raises INVALID_ARGS if malformed."""
        return Handle(id, self._app._connector, self._read_result)

    async def _enqueue(self, waiter: Waiter, to: Destination, data: bytes, options: PublishOptions) -> Handle[R]:
        receipt = await Client(self._app._connector, waiter).publish(to, data, **options)
        return self.handle(receipt.handle.id)

    def _types(self) -> Types:
        if not self._resolved:  # an annotation can name a class that is defined after the function
            self._resolved.append(resolve(self._function, self._signature, is_stage=self._kind == "stage"))
        return self._resolved[0]

    def _annotations(self) -> tuple[Any, Any]:
        """Return the codec's annotations for the arguments and the result."""
        types = self._types()
        return types.arguments, types.result

    def _prepare(self) -> None:
        """Resolve the annotations and build their validators, which would otherwise use the first run's timeout."""
        for annotation in (*self._annotations(), self._types().member_result):
            if isinstance(codec := self._app._codec, JSONCodec):
                with contextlib.suppress(Exception):  # each run reports a type that the codec does not support
                    codec._converter(annotation)

    def _bind(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, Any]:
        return self._types().sent.bind(*args, **kwargs).arguments

    def _encode(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        codec, annotation = self._app._codec, self._annotations()[0]
        try:
            return _codec.encode_exactly(codec, self._bind(args, kwargs), annotation)
        except Exception as error:
            raise invalid(f"invalid arguments for the {self._key}; nothing was sent: {error}") from error

    def _decode(self, data: bytes) -> Any:
        codec, annotation = self._app._codec, self._annotations()[0]
        if self._app._has_default_codec:
            return _codec.decode_json_arguments(codec, data, annotation)
        return codec.decode(data, annotation)

    async def _read_result(self, data: bytes, waiter: Waiter) -> R:
        return self._decode_result(await self._app._blobs.resolve(data, waiter))

    def _decode_result(self, data: bytes) -> R:
        return cast(R, decode_result(self._app, data, self._annotations()[1], self._key))

    @contextlib.contextmanager
    def _invoke(self, scope: Scope, data: bytes, results: Results[Any] | None) -> Iterator[Invocation]:
        app, types = self._app, self._types()  # an annotation that cannot be resolved is not the message's fault
        try:
            arguments = {**self._decode(data)}
        except Reject as error:
            raise Reject(f"malformed arguments for the {self._key}: {error}") from None
        except Exception as error:
            raise Incompatible(f"incompatible arguments for the {self._key}: {error}") from None
        if types.results_parameter:
            if results is None:
                results = Reader(scope, app._connector, app._codec, app.name, types.member_result).results()
            arguments[types.results_parameter] = results
        invocation = Invocation(self.name, arguments, scope.delivery)
        with contextlib.ExitStack() as stack:
            for middleware in app._middleware:
                stack.enter_context(middleware(invocation))
            yield invocation

    def _run(
        self, argument: Delivery | Call, blobs: Blobs | None = None, results: Results[Any] | None = None
    ) -> bytes | Unencodable:
        """Run a `def` handler. A test can replace the application's blobs and the mesh's results."""
        function: Callable[..., object] = self._function
        with Scope(argument, blobs or self._app._blobs, self._package) as scope:
            data = run_inline(scope.resolve(scope.delivery.data, _BLOCKING))
            try:
                with self._invoke(scope, data, results) as invocation:
                    result = function(*_setup.arguments(self._hook), **invocation.arguments)
                    if inspect.iscoroutine(result):
                        result.close()
                        remedy = "declare it, or its decorator, with async def"
                        raise Reject(f"the {self._key} has returned a coroutine: {remedy}")
                    invocation.result = check_returned(result)
                output = run_inline(scope.finish(self._encode_result(invocation.result), _BLOCKING))
            except Exception, asyncio.CancelledError, Cancelled:
                run_inline(scope.outlast_cancellation(_BLOCKING))
                raise
            return self._omit_unread(output, scope.delivery)

    async def _run_async(
        self, argument: Delivery | Call, blobs: Blobs | None = None, results: Results[Any] | None = None
    ) -> bytes | Unencodable:
        function: Callable[..., Any] = self._function
        with Scope(argument, blobs or self._app._blobs, self._package) as scope:
            data = await scope.resolve(scope.delivery.data, _AWAITING)
            try:
                with self._invoke(scope, data, results) as invocation:
                    result = await function(*_setup.arguments(self._hook), **invocation.arguments)
                    invocation.result = check_returned(result)
                output = await scope.finish(self._encode_result(invocation.result), _AWAITING)
            except Exception, asyncio.CancelledError, Cancelled:
                await scope.outlast_cancellation(_AWAITING)
                raise
            return self._omit_unread(output, scope.delivery)

    def _omit_unread(self, output: bytes | Unencodable, delivery: Delivery) -> bytes | Unencodable:
        """Omit a result that would fail its message, if it is only for a stage of this program without `Results`.

        Any other result is sent, because a newer version of that stage may read it.
        """
        used, limit = delivery._follow_ups.usage() if delivery._follow_ups else (0, MAX_RESULT_BYTES)
        if isinstance(output, bytes) and len(output) <= min(limit - used, MAX_RESULT_BYTES):
            return output
        application, _, name = delivery._join_route.partition(".")
        reader = self._app._handlers.get(f"stage {name}") if application == self._app.name else None
        return b"" if reader and not reader._types().results_parameter else output

    def _encode_result(self, result: object) -> bytes | Unencodable:
        if result is None and self._app._has_default_codec and self._annotations()[1] in (type(None), Any):
            return b"null"  # the common case needs no round trip
        try:
            return _codec.encode_exactly(self._app._codec, result, self._annotations()[1])
        except Exception as error:
            return Unencodable(str(error) or type(error).__name__)

    def _subscribe(self, client: SyncClient, handler: Callable[[Any], Any], concurrency: int) -> None:
        raise NotImplementedError
