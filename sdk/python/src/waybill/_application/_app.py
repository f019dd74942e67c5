"""The application layer: typed jobs and stages that are declared once. See docs/how-to/python-sdk.md."""

from __future__ import annotations

import contextlib
import contextvars
import copy
import dataclasses
import functools
import inspect
import os
import weakref
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast, overload

from typing_extensions import Self, Unpack

from waybill._application import _codec, _setup
from waybill._application._codec import Codec, JSONCodec
from waybill._application._queues import Queues
from waybill._client._client import DEFAULT_URL, Client, SyncClient
from waybill._client._consumer import Unencodable
from waybill._client._core import BlockingWaiter, Connector, Waiter
from waybill._client._handle import Handle
from waybill._client._transaction import Executor, publish_tx, publish_tx_async
from waybill._wire import _names, _options
from waybill._wire._auth import Auth
from waybill._wire._concurrency import run_inline
from waybill._wire._delivery import Call, Delivery
from waybill._wire._errors import Code, Incompatible, Reject, WaybillError, check_returned, invalid
from waybill._wire._message import Destination, Job, Message, PublishOptions, Queue
from waybill._wire._options import AppOptions, ConnectOptions, HandlerOptions

P = ParamSpec("P")
C = TypeVar("C")  # what a call of the function returns, which may be a coroutine
R = TypeVar("R")
S = TypeVar("S")  # the result of a set-up hook
M = TypeVar("M", bound="Middleware")

_DELIVERY: contextvars.ContextVar[Delivery] = contextvars.ContextVar("waybill.delivery")

APPS: weakref.WeakSet[App] = weakref.WeakSet()
TEST_URLS: list[str] = []
"""The temporary meshes that are running. The last one replaces the mesh of every application."""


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


class App:
    """The jobs and stages of an application. Producers enqueue through it, and `waybill-worker` runs its handlers.

    `name` has 1 to 64 letters, digits, `_` or `-`. It prefixes names in the mesh: the stage `parse` of `App("shop")`
    is the route `shop.parse`. Programs with the same name are one application, whatever their language.

    It connects at its first use in each process, so create it at import time. `url` defaults to the variable
    WAYBILL_NATS or else to nats://127.0.0.1:4222, and `auth` defaults to `Auth.from_env()`. `user` defaults to
    WAYBILL_USER. `codec` converts arguments and results, and defaults to `JSONCodec()`. `worker_name` is the `name` of
    `ConnectOptions`, whose other options apply too. WebSocket is not supported.
    """

    def __init__(
        self,
        name: str,
        *,
        url: str | None = None,
        codec: Codec | None = None,
        worker_name: str | None = None,
        **options: Unpack[AppOptions],
    ) -> None:
        _options.check_known("an App", options, AppOptions.__optional_keys__)
        self.name = _names.APPLICATION.check(name)
        """The application's name."""
        self._url = url
        self._options = cast(ConnectOptions, options)
        if worker_name is not None:
            self._options["name"] = worker_name
        self._namespace = _names.NAMESPACE.check(options.get("namespace", "default"))
        self._codec = codec or JSONCodec()
        self._has_default_codec = type(self._codec) is JSONCodec
        self._handlers: dict[str, Declared[..., Any, Any]] = {}
        self._middleware: list[Middleware] = []
        self._external: dict[str, Declared[..., Any, Any]] = {}
        self._queues = Queues(name)
        self._connector = Connector(self._settings)
        self.client = SyncClient(self._connector)
        """The application's connection, for executions, topics and anything else. `client.aio` is awaitable."""
        APPS.add(self)

    @overload
    def job(
        self, *, queue: str = ..., name: str | None = ..., external: bool = ..., **options: Unpack[HandlerOptions]
    ) -> _JobDecorator: ...
    @overload
    def job(
        self,
        *,
        queue: str = ...,
        name: str | None = ...,
        setup: Callable[[], Coroutine[Any, Any, S]],
        **options: Unpack[HandlerOptions],
    ) -> _JobSetupDecorator[S]: ...
    @overload
    def job(
        self, *, queue: str = ..., name: str | None = ..., setup: Callable[[], S], **options: Unpack[HandlerOptions]
    ) -> _JobSetupDecorator[S]: ...
    def job(
        self,
        *,
        queue: str = "default",
        name: str | None = None,
        external: bool = False,
        setup: _setup.Hook | None = None,
        **options: Unpack[HandlerOptions],
    ) -> Any:
        """Declare a function as the job `APP.NAME` of the queue `APP.QUEUE`. `name` defaults to the function's name.

        The arguments travel as one object with their names, so other languages can enqueue the job. A worker whose
        annotations do not match them hands the job back without consuming an attempt, until `incompatible_grace` ends.
        The function's return value is the result. If that cannot be encoded, the job succeeds and `Handle.result`
        raises. The job fails as a handler of `Client.work` does.

        `setup` is a `def` or `async def` function without parameters, such as one that loads a model. A worker runs it
        once per process, outside any timeout, and passes its result as the handler's first argument, which producers
        omit. The handlers that name one hook share their own processes: as many as the highest `concurrency` that one
        of them sets, and at most `--concurrency`. If the hook fails at the start, the worker exits with status 1.

        With `external`, another program of the application handles the job and declares its options. The function then
        provides only the signature.

        Raises INVALID_ARGS if the name is taken, or another job has set a different value for a queue option.
        """
        queue = self._qualify(queue, _names.QUEUE)

        def declare(function: Callable[..., Any]) -> Any:
            job = name or function.__name__
            return self._add(JobHandler(self, function, job, queue, options, setup), external, options)

        return declare

    @overload
    def stage(
        self, name: str | None = ..., *, external: bool = ..., **options: Unpack[HandlerOptions]
    ) -> _StageDecorator: ...
    @overload
    def stage(
        self, name: str | None = ..., *, setup: Callable[[], Coroutine[Any, Any, S]], **options: Unpack[HandlerOptions]
    ) -> _StageSetupDecorator[S]: ...
    @overload
    def stage(
        self, name: str | None = ..., *, setup: Callable[[], S], **options: Unpack[HandlerOptions]
    ) -> _StageSetupDecorator[S]: ...
    def stage(
        self,
        name: str | None = None,
        *,
        external: bool = False,
        setup: _setup.Hook | None = None,
        **options: Unpack[HandlerOptions],
    ) -> Any:
        """Declare a function as the handler of the route `APP.NAME` in every execution.

        `name` defaults to the function's name. The other parameters and the errors are those of `job`.
        """
        if callable(name):
            raise invalid("the decorator has no parentheses: write @app.stage()")

        def declare(function: Callable[..., Any]) -> Any:
            stage = name or function.__name__
            queue = f"*/{self._qualify(stage, _names.ROUTE)}"
            return self._add(StageHandler(self, function, stage, queue, options, setup), external, options)

        return declare

    def use(self, middleware: M) -> M:
        """Enclose every run of a handler in a context manager, such as one from `contextlib.contextmanager`.

        The first middleware is the outermost. It sees the handler's exception, and can replace or suppress it. It can
        also change the arguments and the result through its `Invocation`.
        """
        self._middleware.append(middleware)
        return middleware

    def _qualify(self, name: str, grammar: _names.Grammar = _names.FUNCTION) -> str:
        """Return the name that a job, stage or queue of this application has in the mesh."""
        return grammar.check(f"{self.name}.{grammar.check(name)}")

    def _add(
        self, handler: Declared[..., Any, Any], is_external: bool, options: Mapping[str, object]
    ) -> Declared[..., Any, Any]:
        if handler._key in self._handlers or handler._key in self._external:
            raise invalid(f"the {handler._key} is declared twice: give one of them another name")
        if not is_external:
            self._queues.declare(handler._queue, handler._queue_options)
            self._handlers[handler._key] = handler
        elif handler._hook is not None:
            raise invalid(f"the {handler._key} is external: omit setup and the parameter that receives its result")
        elif options:
            raise invalid(f"the {handler._key} is external: set {min(options)} in the program that handles it")
        else:
            self._external[handler._key] = handler
        return handler

    def _declare_worker(self, client: SyncClient, served: Collection[Declared[..., Any, Any]]) -> None:
        """Make a client a worker of this application. Call it before the first subscription."""
        unserved = {handler._queue for handler in self._handlers.values()} - {handler._queue for handler in served}
        core = run_inline(client._wrapped._connector.open(BlockingWaiter()))
        core.session.application = self._queues.for_worker(unserved)
        core.session.expected_functions = sum(isinstance(handler, JobHandler) for handler in served)

    def _settings(self) -> tuple[str, ConnectOptions]:
        if TEST_URLS:
            return TEST_URLS[-1], {"namespace": self._namespace}
        url = self._url or os.environ.get("WAYBILL_NATS") or os.environ.get("NATS_URL") or DEFAULT_URL
        options: ConnectOptions = {**self._options, "auth": self._options.get("auth") or Auth.from_env()}
        if user := os.environ.get("WAYBILL_USER"):
            options.setdefault("user", user)
        return url, options

    def _job_destination(self, queue: str, function: str) -> Job:
        """Return a destination that creates its queue if necessary. Both names include the application's name."""
        to = Job(queue, self._namespace, function)
        to._declaration = self._queues.for_producer(queue)
        return to


class Declared(Generic[P, C, R]):
    """What jobs and stages have in common."""

    _kind: str

    def __init__(
        self,
        app: App,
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


class JobHandler(Declared[P, C, R]):
    """A function that `App.job` has declared."""

    _kind = "job"

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Store a job, and return its handle. Raises INVALID_ARGS for bad arguments, and the errors of `publish`.

        It creates a missing queue with the declared options, and never changes an existing one.
        """
        return run_inline(self._enqueue(BlockingWaiter(), self._to(), self._encode(args, kwargs)))

    async def enqueue_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """The awaitable form of `enqueue`."""
        return await self._enqueue(Waiter(), self._to(), self._encode(args, kwargs))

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
        """Return a job for `publish_many` or `close_execution`, which create the queue if necessary."""
        return Message(self._to(), self._encode(args, kwargs), **self._publish_options)

    def _to(self) -> Job:
        return self._app._job_destination(self._queue, self._full_name)

    def _encode(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        data = super()._encode(args, kwargs)
        if self._app._has_default_codec or (payload := _codec.to_job_payload(data)) is data:
            return data
        if fields := self._app._queues.options.get(self._queue, {}).keys() & {"group_field", "priority_field"}:
            raise invalid(f"{min(fields)} needs a codec that returns a JSON object; nothing was sent")
        return payload

    def _decode(self, data: bytes) -> Any:
        if data in (b"", b"null"):  # the mesh stores null for a schedule without data
            return super()._decode(self._app._codec.encode({}, self._annotations()[0]))
        return super()._decode(data if self._app._has_default_codec else _codec.from_job_payload(data))

    def _subscribe(self, client: SyncClient, handler: Callable[[Any], Any], concurrency: int) -> None:
        client.handle(self._app._namespace, self._full_name, handler, concurrency=concurrency)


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


class _JobDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]]) -> JobHandler[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> JobHandler[P, R, R]: ...


class _StageDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]]) -> StageHandler[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> StageHandler[P, R, R]: ...


class _JobWithSetup(JobHandler[P, C, R], Generic[S, P, C, R]):
    if TYPE_CHECKING:  # only a direct call takes the hook's result

        def __call__(self, resource: S, /, *args: P.args, **kwargs: P.kwargs) -> C: ...  # type: ignore[override]


class _JobSetupDecorator(Protocol[S]):
    @overload
    def __call__(
        self, function: Callable[Concatenate[S, P], Coroutine[Any, Any, R]]
    ) -> _JobWithSetup[S, P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[S, P], R]) -> _JobWithSetup[S, P, R, R]: ...


class _StageWithSetup(StageHandler[P, C, R], Generic[S, P, C, R]):
    if TYPE_CHECKING:  # only a direct call takes the hook's result

        def __call__(self, resource: S, /, *args: P.args, **kwargs: P.kwargs) -> C: ...  # type: ignore[override]


class _StageSetupDecorator(Protocol[S]):
    @overload
    def __call__(
        self, function: Callable[Concatenate[S, P], Coroutine[Any, Any, R]]
    ) -> _StageWithSetup[S, P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[S, P], R]) -> _StageWithSetup[S, P, R, R]: ...
