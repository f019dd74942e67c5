"""The stages of an application."""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from typing import TYPE_CHECKING, Any, Concatenate, Protocol, Self, Unpack, cast, overload

from waybill._application._blobs import fields_of
from waybill._application._declared import Declared, Owner, check_held, decode_result
from waybill._application._results import Results
from waybill._application._scope import Scope, emitting
from waybill._client._client import Client, SyncClient
from waybill._client._consumer import Unencodable
from waybill._client._control import QueueControl, QueueCounts
from waybill._client._core import BlockingWaiter, Waiter
from waybill._client._handle import Handle
from waybill._client._run import Run, RunOptions, Start, new_id
from waybill._client._transaction import Executor, insert_close
from waybill._wire import _options
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import Duration, invalid
from waybill._wire._message import Message, PublishOptions, Queue, Signal, end_message

_START_OPTIONS = RunOptions.__optional_keys__ - {"labels"} | {"final"}  # a run takes the labels of its input


class StartOptions(RunOptions, PublishOptions, total=False):
    """The options of a run, and those of its input message."""


class _Takes[T](Protocol):
    """Matches a stage by its parameters, so that a type checker can omit `Results` if it is among the first three."""

    @property
    def emit(self) -> T: ...


class StageHandler[**P, C, R](Declared[P, C, R]):
    """A function that `App.stage` has declared."""

    _kind = "stage"
    _known_options = _options.known_options(_options.StageOptions.__optional_keys__, "route")

    @overload
    def using(self, **options: Unpack[PublishOptions]) -> Self: ...
    @overload
    def using[F](
        self, *, final: StageHandler[..., Any, F] | BoundStage[F], **options: Unpack[StartOptions]
    ) -> Starter[P, F]: ...
    @overload
    def using(self, *, final: None = None, **options: Unpack[StartOptions]) -> Starter[P, R]: ...
    def using(self, **options: Any) -> Any:
        """Return a copy whose messages have these `PublishOptions`, such as `delay` or `unique_key`.

        With `final` or one of the `RunOptions`, it returns a `Starter` instead. `final` is the final stage, which runs
        after all other messages of the run. If it has other parameters than `Results`, pass `stage.bind(...)`.
        """
        _options.check_known("using", options, StartOptions.__optional_keys__ | {"final"})
        of_start = {name: options.pop(name) for name in _START_OPTIONS & options.keys()}
        stage = super().using(**options)
        return Starter(stage, of_start.pop("final", None), cast(RunOptions, of_start)) if of_start else stage

    def start(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Start a run with one message for this stage, whose result is that of the run. See `using` and `App.start`."""
        return self.using(final=None).start(*args, **kwargs)

    async def start_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """The awaitable form of `start`."""
        return await self.using(final=None).start_async(*args, **kwargs)

    def start_tx(self, cursor: Executor, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Like `start`, in a database transaction. See `App.start_tx`."""
        return self.using(final=None).start_tx(cursor, *args, **kwargs)

    async def start_tx_async(self, cursor: Executor, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Like `start_tx`, for the cursors of `publish_tx_async`."""
        return await self.using(final=None).start_tx_async(cursor, *args, **kwargs)

    def execution(self, id: str) -> Run[R]:
        """Return the handle of the run with this `id`, whose result is one of this stage. It sends no request."""
        return Run(id, self._app.name, self._app._connector, self._read_result)

    def emit(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Send a message to this stage from a running stage, if and only if that succeeds. See `Delivery.emit`.

        The running stage's threads and tasks can call it too, and the stage ends only when they have. A call from
        another process, or from a thread that no running stage has started, raises UNSUPPORTED and fails the stage.

        The stage waits only a second for a daemon thread. A call after the stage has succeeded blocks until the mesh
        has stored the message as a dead letter.
        """
        with emitting() as scope:
            self._bind_unheld(args, kwargs)._emit(scope)

    @overload
    def on[A, **Q](
        self: _Takes[Callable[Concatenate[A, Results[Any], Q], None]],
        signal: str | Sequence[str],
        *,
        timeout: Duration | None = None,
        peek: bool = False,
    ) -> WaitingStage[Concatenate[A, Q]]: ...
    @overload
    def on[A, B, **Q](
        self: _Takes[Callable[Concatenate[A, B, Results[Any], Q], None]],
        signal: str | Sequence[str],
        *,
        timeout: Duration | None = None,
        peek: bool = False,
    ) -> WaitingStage[Concatenate[A, B, Q]]: ...
    @overload
    def on[**Q](
        self: _Takes[Callable[Concatenate[Results[Any], Q], None]],
        signal: str | Sequence[str],
        *,
        timeout: Duration | None = None,
        peek: bool = False,
    ) -> WaitingStage[Q]: ...
    @overload
    def on(
        self, signal: str | Sequence[str], *, timeout: Duration | None = None, peek: bool = False
    ) -> WaitingStage[P]: ...
    def on(
        self, signal: str | Sequence[str], *, timeout: Duration | None = None, peek: bool = False
    ) -> WaitingStage[...]:
        """Return this stage with an `emit` whose message is held until it can take a signal. See `Run.signal`.

        The message takes the oldest signal with that name, or with one of a list of up to 16 names, and no other wait
        gets that one. With `peek`, it leaves the signal, which can then release any number of messages.

        The stage's `Results` parameter receives the signal's value as its only result, and has its name in `signal`.
        After `timeout` seconds (at most one year; default: no limit), the message runs without a result. A held message
        uses no worker.

        Raises INVALID_ARGS for an invalid name or timeout, and if the stage's codec does not use JSON, as signals do.
        """
        wait = Signal(
            tuple(signal) if isinstance(signal, Sequence) and not isinstance(signal, str) else signal, timeout, peek
        )
        wait.headers()
        if self._types().results_parameter and not _uses_json(self._app):
            remedy = "use a JSON codec, or remove the Results parameter"
            raise invalid(f"the {self._key} cannot decode the JSON value of a signal with its codec: {remedy}")
        return WaitingStage(self, wait)

    @overload
    def after[A, **Q](
        self: _Takes[Callable[Concatenate[A, Results[Any], Q], None]], a: A, /, *args: Q.args, **kwargs: Q.kwargs
    ) -> AbstractContextManager[None]: ...
    @overload
    def after[A, B, **Q](
        self: _Takes[Callable[Concatenate[A, B, Results[Any], Q], None]],
        a: A,
        b: B,
        /,
        *args: Q.args,
        **kwargs: Q.kwargs,
    ) -> AbstractContextManager[None]: ...
    @overload
    def after[**Q](
        self: _Takes[Callable[Concatenate[Results[Any], Q], None]], /, *args: Q.args, **kwargs: Q.kwargs
    ) -> AbstractContextManager[None]: ...
    @overload
    def after(self, /, *args: P.args, **kwargs: P.kwargs) -> AbstractContextManager[None]: ...
    @overload
    def after(self, /, **kwargs: object) -> AbstractContextManager[None]: ...
    def after(self, /, *args: Any, **kwargs: Any) -> AbstractContextManager[None]:
        """Emit a message that runs once the messages emitted in a `with` block, and their descendants, have finished.

        Omit the stage's `Results` parameter, which receives their results. Blocks can be nested, and an empty one runs
        its message at once. A block includes the threads and tasks that it starts. An exception
        that leaves the block drops the message and all that the block has emitted.

        If more than two parameters precede `Results`, type checkers accept only keyword arguments.

        Raises the errors of `emit`, and INVALID_ARGS if the message has a delay, an expiry, a `dedup_id` or a key.
        """
        with emitting() as scope:
            bound = self._bind_message(args, kwargs)
            bound._check_held()
            data = scope.offload(bound._data, self._app._blobs, self._queue_options)
            return scope.require(self.name, data, scope.delivery._join(self._full_name, data, bound._options))

    @overload
    def bind[A, **Q](
        self: _Takes[Callable[Concatenate[A, Results[Any], Q], None]], a: A, /, *args: Q.args, **kwargs: Q.kwargs
    ) -> BoundStage[R]: ...
    @overload
    def bind[A, B, **Q](
        self: _Takes[Callable[Concatenate[A, B, Results[Any], Q], None]],
        a: A,
        b: B,
        /,
        *args: Q.args,
        **kwargs: Q.kwargs,
    ) -> BoundStage[R]: ...
    @overload
    def bind[**Q](
        self: _Takes[Callable[Concatenate[Results[Any], Q], None]], /, *args: Q.args, **kwargs: Q.kwargs
    ) -> BoundStage[R]: ...
    @overload
    def bind(self, /, *args: P.args, **kwargs: P.kwargs) -> BoundStage[R]: ...
    @overload
    def bind(self, /, **kwargs: object) -> BoundStage[R]: ...
    def bind(self, /, *args: Any, **kwargs: Any) -> BoundStage[R]:
        """Return this stage with its arguments except `Results`, for `final` or `App.start`. Raises INVALID_ARGS."""
        return self._bind_message(args, kwargs)

    def enqueue(self, execution: str, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Store a message for this stage of an execution, and return its handle. Errors are as for a job."""
        bound = self._bind_unheld(args, kwargs)
        return run_inline(self._enqueue(BlockingWaiter(), self._to(execution), bound._data, bound._options))

    async def enqueue_async(self, execution: str, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """The awaitable form of `enqueue`."""
        bound = self._bind_unheld(args, kwargs)
        return await self._enqueue(Waiter(), self._to(execution), bound._data, bound._options)

    def message(self, execution: str, /, *args: P.args, **kwargs: P.kwargs) -> Message:
        """Return a message for `publish_many`."""
        return self._bind_unheld(args, kwargs)._message(execution)

    def queue_in(self, execution: str) -> QueueControl:
        """Return the stage's queue in one run. Raises INVALID_NAME."""
        return QueueControl(self._to(execution).name.removeprefix("/queue/"), self._app._connector, None)

    def counts(self) -> QueueCounts:
        """Return the numbers of the stage's messages in all runs. See `QueueControl.counts`."""
        return QueueControl(self._queue, self._app._connector, None).counts()

    async def counts_async(self) -> QueueCounts:
        """The awaitable form of `counts`."""
        return await QueueControl(self._queue, self._app._connector, None).counts_async()

    def _to(self, execution: str) -> Queue:
        return self._app._attach(Queue(execution, self._full_name), self._queue)

    def _set_once(self, parameter: str) -> None:
        if _options.text("once_field", parameter) not in self._signature.parameters:
            raise invalid(f"invalid once_field {parameter!r:.80}: name a parameter of the {self._key}")
        self._queue_options["once_field"] = parameter

    def _bind(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> dict[str, Any]:
        arguments = super()._bind(args, kwargs)
        if once := self._queue_options.get("once_field"):
            arguments.setdefault(once, self._signature.parameters[once].default)
        return arguments

    def _bind_message(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> BoundStage[R]:
        data, options = self._encode(args, kwargs), self._publish_options
        if (once := self._queue_options.get("once_field")) and options.get("once_key") is None:
            fields = fields_of(data)  # the mesh and other SDKs see the JSON form of a value such as a UUID
            key = fields[once] if once in fields else self._bind(args, kwargs)[once]
            if type(key) not in (str, int):
                raise invalid(f"invalid once_field argument {once} of the {self._key}: pass a string or an integer")
            options = {**options, "once_key": str(key)}
        return BoundStage(self, data, options)

    def _bind_unheld(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> BoundStage[R]:
        self._refuse_results()
        return self._bind_message(args, kwargs)

    def _refuse_results(self) -> None:
        if self._types().results_parameter:
            remedy = f"use {self.name}.after or {self.name}.on, or start the run with final={self.name}"
            raise invalid(f"the {self._key} takes Results, which only a join has; nothing was sent: {remedy}")

    def _decode(self, data: bytes) -> Any:
        if not data and not self._types().sent.parameters:  # the CLI sends a final stage without a payload
            return {}
        return super()._decode(data)

    def _encode_result(self, result: object) -> bytes | Unencodable:
        if result is None and not self._app._has_default_codec:
            return b""  # a join would collect the codec's form of None
        data = super()._encode_result(result)
        if result is not None and data in (b"", b"null"):  # a join would omit it
            return Unencodable(f"the codec returned {data!r}, which means no result: return None, or add a prefix")
        return data

    def _subscribe(self, client: SyncClient, handler: Callable[[Any], Any], concurrency: int) -> None:
        client.work_all(self._full_name, handler, concurrency=concurrency)


class BoundStage[T]:
    """A stage with its encoded arguments, from `StageHandler.bind`."""

    def __init__(self, stage: StageHandler[..., Any, T], data: bytes, options: PublishOptions) -> None:
        self._stage = stage
        self._data = data
        self._options = options

    def _message(self, execution: str) -> Message:
        return Message(self._stage._to(execution), self._data, **self._options)

    def _emit(self, scope: Scope, signal: Signal | None = None) -> None:
        stage = self._stage
        data = scope.offload(self._data, stage._app._blobs, stage._queue_options)
        scope.emit(stage._full_name, data, self._options, signal)

    def _check_held(self) -> None:
        check_held(self._stage._key, self._options, "wait for a join or a signal")


def _uses_json(app: Owner) -> bool:
    with suppress(Exception):
        return app._has_default_codec or app._codec.decode(b"true", bool) is True
    return False


class WaitingStage[**P]:
    """A stage whose messages wait for a signal, from `StageHandler.on`."""

    def __init__(self, stage: StageHandler[..., Any, Any], signal: Signal) -> None:
        self._stage = stage
        self._signal = signal

    @overload
    def emit(self, /, *args: P.args, **kwargs: P.kwargs) -> None: ...
    @overload
    def emit(self, /, **kwargs: object) -> None: ...
    def emit(self, /, *args: Any, **kwargs: Any) -> None:
        """Emit the held message. Omit the stage's `Results` parameter. The errors are those of `StageHandler.after`."""
        with emitting() as scope:
            bound = self._stage._bind_message(args, kwargs)
            bound._check_held()
            bound._emit(scope, self._signal)


class Starter[**P, R]:
    """A first stage with the options of its runs, from `StageHandler.using`. It can start any number of runs."""

    def __init__(self, stage: StageHandler[P, Any, Any], final: object, options: RunOptions) -> None:
        _end_message(options.get("on_end"))  # refuses an unsuitable job where it is named
        self._stage = stage
        self._final = final
        self._options = options

    def start(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Start a run with one message for the stage. See `App.start`."""
        return run_inline(self._prepare(args, kwargs).send(BlockingWaiter()))

    async def start_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """The awaitable form of `start`."""
        return await self._prepare(args, kwargs).send(Waiter())

    def start_tx(self, cursor: Executor, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Like `start`, in a database transaction. See `App.start_tx`."""
        return run_inline(self._prepare(args, kwargs).insert(cursor, BlockingWaiter()))

    async def start_tx_async(self, cursor: Executor, /, *args: P.args, **kwargs: P.kwargs) -> Run[R]:
        """Like `start_tx`, for the cursors of `publish_tx_async`."""
        return await self._prepare(args, kwargs).insert(cursor, Waiter())

    def _prepare(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> Start[R]:
        return prepare_start(self._stage._app, [self._stage._bind_unheld(args, kwargs)], self._final, self._options)


def untyped_run(app: Owner, id: str) -> Run[Any]:
    """Return a handle that decodes the run's result without an annotation."""

    async def read(data: bytes, waiter: Waiter) -> Any:
        return decode_result(app, await app._blobs.resolve(data, waiter), Any, "run")

    return Run(id, app.name, app._connector, read)


def prepare_start(app: Owner, inputs: Iterable[BoundStage[object]], final: object, options: RunOptions) -> Start[Any]:
    """Validate a start, and give its run an id."""
    if not isinstance(inputs, Iterable):
        raise invalid(f"invalid inputs of type {type(inputs).__name__}: pass a list of stage.bind(...)")
    stages = [_check_bound("input", bound) for bound in inputs]
    for bound in stages:
        bound._stage._refuse_results()
    last = _final_stage(final)
    run = untyped_run(app, new_id(app.name, options.get("execution")))
    if last or len(stages) == 1:
        run._read = (last or stages[0])._stage._read_result
    messages = [bound._message(run.id) for bound in stages]
    return Start(run, messages, last._message(run.id) if last else None, _end_message(options.get("on_end")), options)


async def close_run(
    app: Owner, waiter: Waiter, execution: str, final: object, on_end: object, cursor: Executor | None = None
) -> Run[Any]:
    """Close an open execution, in the transaction of `cursor` if there is one, and return its handle."""
    last = _final_stage(final)
    message = last._message(execution) if last else None
    if cursor is None:
        await Client(app._connector, waiter).close_execution(execution, final=message, on_end=_end_message(on_end))
    else:
        await insert_close(cursor, execution, message, _end_message(on_end), waiter)
    run = untyped_run(app, execution)
    if last:
        run._read = last._stage._read_result
    return run


def _final_stage(final: object) -> BoundStage[Any] | None:
    if final is None:
        return None
    bound = _check_bound("final", final._bind_message((), {}) if isinstance(final, StageHandler) else final)
    bound._check_held()
    return bound


def _end_message(job: object) -> Message | None:
    return None if job is None else end_message(job)


def _check_bound(what: str, value: object) -> BoundStage[Any]:
    if not isinstance(value, BoundStage):
        raise invalid(f"invalid {what} of type {type(value).__name__}: pass stage.bind(...)")
    return value


class StageDecorator(Protocol):
    @overload
    def __call__[**P, R](
        self, function: Callable[P, Coroutine[Any, Any, R]]
    ) -> StageHandler[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R]) -> StageHandler[P, R, R]: ...


class _StageWithSetup[S, **P, C, R](StageHandler[P, C, R]):
    if TYPE_CHECKING:  # only a direct call takes the hook's result

        def __call__(self, resource: S, /, *args: P.args, **kwargs: P.kwargs) -> C: ...  # type: ignore[override]


class StageSetupDecorator[S](Protocol):
    @overload
    def __call__[**P, R](
        self, function: Callable[Concatenate[S, P], Coroutine[Any, Any, R]]
    ) -> _StageWithSetup[S, P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[Concatenate[S, P], R]) -> _StageWithSetup[S, P, R, R]: ...
