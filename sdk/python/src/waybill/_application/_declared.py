"""What jobs and stages have in common: their signature, their encoding and the run of their handler."""

from __future__ import annotations

import contextlib
import contextvars
import copy
import dataclasses
import functools
import inspect
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Generic, ParamSpec, Protocol, TypeVar

from typing_extensions import Self, Unpack

from waybill._application import _codec, _setup
from waybill._application._codec import Codec, JSONCodec
from waybill._application._queues import Queues
from waybill._client._client import Client, SyncClient
from waybill._client._consumer import Unencodable
from waybill._client._core import Connector, Waiter
from waybill._client._handle import Handle
from waybill._wire import _options
from waybill._wire._delivery import Call, Delivery
from waybill._wire._errors import Code, Incompatible, Reject, WaybillError, check_returned, invalid
from waybill._wire._message import Destination, Job, PublishOptions
from waybill._wire._options import HandlerOptions

P = ParamSpec("P")
C = TypeVar("C")  # what a call of the function returns, which may be a coroutine
R = TypeVar("R")
S = TypeVar("S")  # the result of a set-up hook

_DELIVERY: contextvars.ContextVar[Delivery] = contextvars.ContextVar("waybill.delivery")


def current_delivery() -> Delivery:
    """Return the delivery of the running job or stage, with its attempt number, progress and cancellation.

    Raises UNSUPPORTED outside a handler of an `App`.
    """
    if (delivery := _DELIVERY.get(None)) is None:
        raise WaybillError(Code.UNSUPPORTED, "no handler is running: in a test, call it with waybill.testing.call")
    return delivery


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
    _namespace: str
    _codec: Codec
    _has_default_codec: bool
    _connector: Connector
    _queues: Queues
    _middleware: list[Middleware]
    _handlers: dict[str, Declared[..., Any, Any]]
    _external: dict[str, Declared[..., Any, Any]]

    def _qualify(self, name: str) -> str: ...
    def _job_destination(self, queue: str, function: str) -> Job: ...


class Declared(Generic[P, C, R]):
    """What jobs and stages have in common."""

    _kind: str

    def __init__(
        self,
        app: Owner,
        function: Callable[P, C],
        name: str,
        queue: str,
        options: HandlerOptions,
        hook: _setup.Hook | None = None,
    ) -> None:
        _options.check_known(f"a {self._kind}", options, HandlerOptions.__optional_keys__ - {"retention"})
        functools.update_wrapper(self, function, updated=())
        self.name = name
        """The name of the job or stage, without the application's name."""
        self._full_name = app._qualify(name)
        self._app = app
        self._function = function
        self._hook = hook
        self._signature = _codec.named_signature(function, _setup.sent_signature(function, hook))
        self._resolved: list[tuple[Any, Any]] = []  # shared with the copies that `using` makes
        self._key = f"{self._kind} {name}"
        self._label = f"queue=/queue/{queue}" if "/" in queue else f"function={self._full_name}"  # for logs
        self._queue = queue
        self._queue_options: dict[str, Any] = dict(options)
        self._concurrency: int | None = self._queue_options.pop("concurrency", None)
        if self._concurrency is not None:
            _options.integer("concurrency", self._concurrency, 1, _options.MAX_CONCURRENCY)
        self._publish_options: PublishOptions = {}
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
        return Handle(id, self._app._connector, self._decode_result)

    async def _enqueue(self, waiter: Waiter, to: Destination, data: bytes) -> Handle[R]:
        receipt = await Client(self._app._connector, waiter).publish(to, data, **self._publish_options)
        return self.handle(receipt.handle.id)

    def _annotations(self) -> tuple[Any, Any]:
        if not self._resolved:  # an annotation can name a class that is defined after the function
            self._resolved.append(_codec.annotations_of(self._function, self._signature))
        return self._resolved[0]

    def _prepare(self) -> None:
        """Resolve the annotations and build their validators, which would otherwise use the first run's timeout."""
        for annotation in self._annotations():
            if isinstance(codec := self._app._codec, JSONCodec):
                with contextlib.suppress(Exception):  # each run reports a type that the codec does not support
                    codec._converter(annotation)

    def _encode(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        codec, annotation = self._app._codec, self._annotations()[0]
        try:
            return _codec.encode_exactly(codec, self._signature.bind(*args, **kwargs).arguments, annotation)
        except Exception as error:
            raise invalid(f"invalid arguments for the {self._key}; nothing was sent: {error}") from error

    def _decode(self, data: bytes) -> Any:
        codec, annotation = self._app._codec, self._annotations()[0]
        if self._app._has_default_codec:
            return _codec.decode_json_arguments(codec, data, annotation)
        return codec.decode(data, annotation)

    def _decode_result(self, data: bytes) -> Any:
        data = data or b"null" if self._app._has_default_codec else data
        try:
            return self._app._codec.decode(data, self._annotations()[1])
        except Exception as error:
            raise invalid(f"the {self._key} has succeeded, but its result cannot be decoded: {error}") from error

    @contextlib.contextmanager
    def _invoke(self, argument: Delivery | Call) -> Iterator[Invocation]:
        delivery = argument if isinstance(argument, Delivery) else argument.job
        assert delivery is not None  # the worker refuses direct calls
        self._annotations()  # an annotation that cannot be resolved is not the message's fault
        try:
            arguments = {**self._decode(delivery.data)}
        except Reject as error:
            raise Reject(f"malformed arguments for the {self._key}: {error}") from None
        except Exception as error:
            raise Incompatible(f"incompatible arguments for the {self._key}: {error}") from None
        invocation, entered = Invocation(self.name, arguments, delivery), _DELIVERY.set(delivery)
        try:
            with contextlib.ExitStack() as stack:
                for middleware in self._app._middleware:
                    stack.enter_context(middleware(invocation))
                yield invocation
        finally:
            _DELIVERY.reset(entered)

    def _run(self, argument: Delivery | Call) -> bytes | Unencodable:
        function: Callable[..., object] = self._function
        with self._invoke(argument) as invocation:
            result = function(*_setup.arguments(self._hook), **invocation.arguments)
            if inspect.iscoroutine(result):
                result.close()
                raise Reject(f"the {self._key} has returned a coroutine: declare it, or its decorator, with async def")
            invocation.result = check_returned(result)
        return self._encode_result(invocation.result)

    async def _run_async(self, argument: Delivery | Call) -> bytes | Unencodable:
        function: Callable[..., Any] = self._function
        with self._invoke(argument) as invocation:
            invocation.result = check_returned(await function(*_setup.arguments(self._hook), **invocation.arguments))
        return self._encode_result(invocation.result)

    def _encode_result(self, result: object) -> bytes | Unencodable:
        if result is None and self._app._has_default_codec and self._annotations()[1] in (type(None), Any):
            return b"null"  # the common case needs no round trip
        try:
            return _codec.encode_exactly(self._app._codec, result, self._annotations()[1])
        except Exception as error:
            return Unencodable(str(error) or type(error).__name__)

    def _subscribe(self, client: SyncClient, handler: Callable[[Any], Any], concurrency: int) -> None:
        raise NotImplementedError
