"""The application layer: typed jobs and stages that are declared once. See docs/how-to/python-sdk.md."""

import functools
import os
import weakref
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from typing import Any, Unpack, cast, overload

from waybill._application import _schedules, _setup
from waybill._application._blobs import Blobs
from waybill._application._codec import Codec, JSONCodec
from waybill._application._declared import Declared, Middleware
from waybill._application._job import JobDecorator, JobHandler, JobSetupDecorator
from waybill._application._queues import JobQueue, Queues
from waybill._application._schedules import ScheduleOptions
from waybill._application._serving import AppWorker, Launch, ServeOptions
from waybill._application._stage import (
    BoundStage,
    StageDecorator,
    StageHandler,
    StageSetupDecorator,
    close_run,
    prepare_start,
    untyped_run,
)
from waybill._client import _listing
from waybill._client._client import DEFAULT_URL, SyncClient
from waybill._client._core import BlockingWaiter, Connector, Waiter
from waybill._client._execution import ExecutionStatus
from waybill._client._listing import DeadLetter, DeadLetterFilter, Listing, RunFilter
from waybill._client._run import Run, RunOptions
from waybill._client._transaction import Executor
from waybill._wire import _names, _options, _typed
from waybill._wire._auth import Auth
from waybill._wire._concurrency import Mailbox, run_inline
from waybill._wire._errors import Code, WaybillError, invalid
from waybill._wire._message import Destination, EndHandler, Job, Message
from waybill._wire._options import AppOptions, ConnectOptions, HandlerOptions, StageOptions
from waybill._wire._queue_options import JobQueueOptions

APPS: weakref.WeakSet[App] = weakref.WeakSet()
TEST_URLS: list[str] = []
"""The temporary meshes that are running. The last one replaces the mesh of every application."""


class App:
    """The jobs and stages of an application. Producers enqueue through it, and `waybill-worker` runs its handlers.

    `name` has 1 to 64 letters, digits, `_` or `-`, and is not `default`. It prefixes names in the mesh: the stage
    `parse` of `App("shop")` is the route `shop.parse`. It is also the namespace of the jobs and of `client`. Programs
    with the same name are one application, whatever their language.

    It connects at its first use in each process, so create it at import time. `url` defaults to the variable
    WAYBILL_NATS or else to nats://127.0.0.1:4222, and `auth` defaults to `Auth.from_env()`. `user` defaults to
    WAYBILL_USER. `codec` converts arguments and results, and defaults to `JSONCodec()`. `worker_name` is the `name` of
    `ConnectOptions`. WebSocket is not supported.

    `blobs` is `s3://BUCKET/PREFIX`, or a directory that all producers and workers share. Encoded arguments and results
    over 64 KiB are then stored there, and travel as references. S3 needs `pip install 'waybill[s3]'`, and uses the
    standard AWS_* variables, including AWS_ENDPOINT_URL. While the store is unavailable, producers raise UNAVAILABLE.
    Workers snooze the messages that they cannot read, and retry uploads until the handler's timeout. Waybill deletes no
    blob.
    """

    def __init__(
        self,
        name: str,
        *,
        url: str | None = None,
        codec: Codec | None = None,
        blobs: str | os.PathLike[str] | None = None,
        worker_name: str | None = None,
        **options: Unpack[AppOptions],
    ) -> None:
        _options.check_known("an App", options, AppOptions.__optional_keys__)
        if name == "default":
            text = "application name 'default' is reserved for the default namespace: choose another name"
            raise WaybillError(Code.INVALID_NAME, text)
        self.name = _names.APPLICATION.check(name)
        """The application's name."""
        self._url = url
        self._options = cast(ConnectOptions, {**options, "namespace": name})
        if worker_name is not None:
            self._options["name"] = worker_name
        self._codec = codec or JSONCodec()
        self._result_codec = self._codec._for_handles() if isinstance(self._codec, JSONCodec) else self._codec
        self._blobs = Blobs(blobs)
        self._has_default_codec = type(self._codec) is JSONCodec
        self._handlers: dict[str, Declared[..., Any, Any]] = {}
        self._middleware: list[Middleware] = []
        self._external: dict[str, Declared[..., Any, Any]] = {}
        self._queues = Queues(name)
        self._schedules = _schedules.Schedules(self)
        self._connector = Connector(self._settings)
        self.client = SyncClient(self._connector)
        """The application's connection, for executions, topics and anything else. `client.aio` is awaitable."""
        APPS.add(self)

    def queue(self, name: str, **options: Unpack[JobQueueOptions]) -> JobQueue:
        """Declare the queue `APP.NAME` for jobs that share their options, order, priorities and limits. See `job`.

        Raises INVALID_ARGS for an invalid option, and if another queue or a job with its own queue has this name.
        """
        _options.check_known("a queue", options, JobQueueOptions.__optional_keys__)
        queue = self._qualify(name, _names.QUEUE)
        self._queues.declare(queue, options)
        return JobQueue(queue, self._connector, self._queues.for_producer(queue), self._queues)

    @overload
    def job(
        self,
        *,
        queue: JobQueue | None = ...,
        on_end: EndHandler | None = ...,
        name: str | None = ...,
        external: bool = ...,
        **options: Unpack[HandlerOptions],
    ) -> JobDecorator: ...
    @overload
    def job[S](
        self,
        *,
        queue: JobQueue | None = ...,
        on_end: EndHandler | None = ...,
        name: str | None = ...,
        setup: Callable[[], Coroutine[Any, Any, S]],
        **options: Unpack[HandlerOptions],
    ) -> JobSetupDecorator[S]: ...
    @overload
    def job[S](
        self,
        *,
        queue: JobQueue | None = ...,
        on_end: EndHandler | None = ...,
        name: str | None = ...,
        setup: Callable[[], S],
        **options: Unpack[HandlerOptions],
    ) -> JobSetupDecorator[S]: ...
    def job(
        self,
        *,
        queue: JobQueue | None = None,
        on_end: EndHandler | None = None,
        name: str | None = None,
        external: bool = False,
        setup: _setup.Hook | None = None,
        **options: Unpack[HandlerOptions],
    ) -> Any:
        """Declare a function as the job `APP.NAME`. `name` defaults to the function's name.

        The job has its own queue `APP.NAME`, with these options. With a `queue` from `App.queue`, it shares that queue
        and its options instead, and can set only `concurrency` and the `CronOptions`.

        The arguments travel as one object with their names, so other languages can enqueue the job. A worker whose
        annotations do not match them hands the job back without consuming an attempt, until `incompatible_grace` ends.
        The function's return value is the result. If that cannot be encoded, the job succeeds and `Handle.result`
        raises. The job fails as a handler of `Client.work` does.

        `setup` is a `def` or `async def` function without parameters, such as one that loads a model. A worker runs it
        once per process, outside any timeout, and passes its result as the handler's first argument, which producers
        omit. The handlers that name one hook share their own processes: as many as the highest `concurrency` that one
        of them sets, and at most `--concurrency`. If the hook fails at the start, the worker exits with status 1.

        A job with a `RunEnd` parameter can be the `on_end` of a run or a job; see `JobHandler.bind` for its other
        parameters. `on_end` sets the default of the `PublishOptions` for this program's enqueues and schedules.

        With `external`, another program of the application handles the job and declares its options. The function then
        provides only the signature.

        Raises INVALID_ARGS for an invalid option, and if another job or a queue has this name.
        """
        if queue is not None and getattr(queue, "_owner", None) is not self._queues:
            raise invalid(f"invalid queue {queue!r:.80}: pass the result of this application's `queue`, or omit it")

        def declare(function: Callable[..., Any]) -> Any:
            job = name or function.__name__
            queue_name = queue.name if queue else self._qualify(job, _names.QUEUE)
            handler: JobHandler[..., Any, Any] = JobHandler(self, function, job, queue_name, options, setup)
            if on_end is not None:
                handler._publish_options = {"on_end": on_end}
            if queue and (option := min(handler._queue_options, default="")):
                raise invalid(f"the job {job} shares the queue {queue.name}: set {option} in App.queue, or omit queue")
            return self._add(handler, external, options, has_own_queue=not queue)

        return declare

    @overload
    def stage(
        self,
        name: str | None = ...,
        *,
        once_field: str | None = ...,
        external: bool = ...,
        **options: Unpack[StageOptions],
    ) -> StageDecorator: ...
    @overload
    def stage[S](
        self,
        name: str | None = ...,
        *,
        once_field: str | None = ...,
        setup: Callable[[], Coroutine[Any, Any, S]],
        **options: Unpack[StageOptions],
    ) -> StageSetupDecorator[S]: ...
    @overload
    def stage[S](
        self,
        name: str | None = ...,
        *,
        once_field: str | None = ...,
        setup: Callable[[], S],
        **options: Unpack[StageOptions],
    ) -> StageSetupDecorator[S]: ...
    def stage(
        self,
        name: str | None = None,
        *,
        once_field: str | None = None,
        external: bool = False,
        setup: _setup.Hook | None = None,
        **options: Unpack[StageOptions],
    ) -> Any:
        """Declare a function as the handler of the route `APP.NAME` in every execution.

        `name` defaults to the function's name. The other parameters and the errors are those of `job`.

        `once_field` names a parameter whose JSON form is a string or an integer. Each run stores only the first message
        with each value. The return value goes to the nearest join; see `StageHandler.after` and `Results`. If a join
        or run needs a result that is too large or cannot be encoded, the message is dead-lettered. A join does not
        need it if this program handles the join's stage, and that stage takes no `Results`.

        `max_failed` is the number of this stage's failed items that each run may skip; see `StageOptions`.

        `queue_concurrency`, `group_concurrency` and the rate limits apply to all runs together, which take turns. A
        handler that awaits a run of its own stage can therefore deadlock at the limit. Order and `run_concurrency`
        apply to each run. Unless `backpressure` is False, the stage waits while a stage that it feeds has a large
        backlog in the same run. Only a worker declares a stage's options.
        """
        if callable(name):
            raise invalid("the decorator has no parentheses: write @app.stage()")

        def declare(function: Callable[..., Any]) -> Any:
            stage = name or function.__name__
            queue = f"*/{self._qualify(stage, _names.ROUTE)}"
            handler: StageHandler[..., Any, Any] = StageHandler(self, function, stage, queue, options, setup)
            if once_field is not None:
                handler._set_once(once_field)
            return self._add(handler, external, options)

        return declare

    def start[R = Any](
        self,
        inputs: Iterable[BoundStage[object]],
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        **options: Unpack[RunOptions],
    ) -> Run[R]:
        """Start a run with any number of inputs from `stage.bind(...)`, in one commit, and return its handle.

        `final` is the final stage. It runs after all other messages, can take their `Results`, and returns the run's
        result. The inputs are limited to 512 KiB in total, so emit a larger fan-out from a first stage.

        Raises UNAVAILABLE if nothing was started. After TIMEOUT the run may have started, and repeating the call is
        safe if it sets `execution`.
        """
        return run_inline(prepare_start(self, inputs, final, options).send(BlockingWaiter()))

    async def start_async[R = Any](
        self,
        inputs: Iterable[BoundStage[object]],
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        **options: Unpack[RunOptions],
    ) -> Run[R]:
        """The awaitable form of `start`."""
        return await prepare_start(self, inputs, final, options).send(Waiter())

    def start_tx[R = Any](
        self,
        cursor: Executor,
        inputs: Iterable[BoundStage[object]],
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        **options: Unpack[RunOptions],
    ) -> Run[R]:
        """Insert a start into the table `waybill_outbox`. `waybill relay` starts the run if the transaction commits.

        It needs no mesh. `cursor` is as in `publish_tx`. The handle's `result` and `wait` wait for the relay to start
        the run. Its other methods raise NOT_FOUND until then, and `deadline` counts from then. The row waits until a
        worker has declared the queue of the `on_end` job.
        """
        return run_inline(prepare_start(self, inputs, final, options).insert(cursor, BlockingWaiter()))

    async def start_tx_async[R = Any](
        self,
        cursor: Executor,
        inputs: Iterable[BoundStage[object]],
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        **options: Unpack[RunOptions],
    ) -> Run[R]:
        """Like `start_tx`, for the cursors of `publish_tx_async`."""
        return await prepare_start(self, inputs, final, options).insert(cursor, Waiter())

    def close_execution[R = Any](
        self,
        id: str,
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        on_end: EndHandler | None = None,
    ) -> Run[R]:
        """Declare that an execution has all of its input from `StageHandler.enqueue`, and return its handle.

        `final` and `on_end` are as in `start`. The errors are those of `Client.close_execution`.
        """
        return run_inline(close_run(self, BlockingWaiter(), id, final, on_end))

    async def close_execution_async[R = Any](
        self,
        id: str,
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        on_end: EndHandler | None = None,
    ) -> Run[R]:
        """The awaitable form of `close_execution`."""
        return await close_run(self, Waiter(), id, final, on_end)

    def close_execution_tx[R = Any](
        self,
        cursor: Executor,
        id: str,
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        on_end: EndHandler | None = None,
    ) -> Run[R]:
        """Like `close_execution`, in a database transaction. Use it for input from `publish_tx`; see `close_tx`."""
        return run_inline(close_run(self, BlockingWaiter(), id, final, on_end, cursor))

    async def close_execution_tx_async[R = Any](
        self,
        cursor: Executor,
        id: str,
        *,
        final: StageHandler[..., Any, R] | BoundStage[R] | None = None,
        on_end: EndHandler | None = None,
    ) -> Run[R]:
        """Like `close_execution_tx`, for the cursors of `publish_tx_async`."""
        return await close_run(self, Waiter(), id, final, on_end, cursor)

    def execution(self, id: str) -> Run[Any]:
        """Return the handle of a run, without a request. For a typed result, use `execution` of the final stage."""
        return untyped_run(self, id)

    def schedule(self, name: str, message: Message | BoundStage[Any], **options: Unpack[ScheduleOptions]) -> None:
        """Declare that the mesh enqueues `job.message(...)`, or starts a run with `stage.bind(...)`, at each tick.

        `name` identifies the schedule across deployments, and `cron` is required. Every worker declares all schedules
        of its program, also with `--only`. The newest definition among the live workers applies, and a schedule ends
        once the application has workers and none declares it. The arguments and headers may have 16 KiB in total.

        Raises INVALID_ARGS for an invalid option or a repeated name. An invalid expression fails the worker's start.
        """
        self._schedules.add(name, message, options)

    def runs(self, **filters: Unpack[RunFilter]) -> Listing[ExecutionStatus]:
        """List the application's runs, newest first, without their routes, joins, failures and state values.

        It needs the role `operator`, which may be restricted to the application.
        """
        return _listing.runs(self._connector, self.name, filters)

    def dead_letters(self, **filters: Unpack[DeadLetterFilter]) -> Listing[DeadLetter]:
        """List the dead letters of the application's jobs and stages, oldest first. The role is that of `runs`."""
        return _listing.dead_letters(self._connector, self.name, filters)

    def serve(self, **options: Unpack[ServeOptions]) -> AppWorker:
        """Start a worker in this process, and return once it is ready. Stop it before the program ends.

        Handlers run on threads and on an event loop of the worker, as with `waybill-worker --in-process`, so a timeout
        cannot kill them. The worker installs no signal handler. Start it after any fork.

        Raises the errors of `connect` and of a declaration, and UNAVAILABLE if a set-up hook fails.
        """
        return Launch(self, options).start()

    async def serve_async(self, **options: Unpack[ServeOptions]) -> AppWorker:
        """Like `serve`, but `async def` handlers and set-up hooks run on the caller's event loop."""
        return await Launch(self, options, Mailbox.current()).start_async()

    def use[M: Middleware](self, middleware: M) -> M:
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
        self,
        handler: Declared[..., Any, Any],
        is_external: bool,
        options: Mapping[str, object],
        has_own_queue: bool = True,
    ) -> Declared[..., Any, Any]:
        if handler._key in self._handlers or handler._key in self._external:
            raise invalid(f"the {handler._key} is declared twice: give one of them another name")
        if is_external and handler._hook is not None:
            raise invalid(f"the {handler._key} is external: omit setup and the parameter that receives its result")
        if is_external and options:
            raise invalid(f"the {handler._key} is external: set {min(options)} in the program that handles it")
        if has_own_queue:
            self._queues.declare(handler._queue, handler._queue_options)
        self._schedules.add_own(handler)
        (self._external if is_external else self._handlers)[handler._key] = handler
        return handler

    def _declaration(self, served: Collection[Declared[..., Any, Any]], capacity: int) -> dict[str, Any]:
        """Return the `application` of a worker's registration. It omits the queues that only other workers serve."""
        unserved = [*self._external.values(), *(h for h in self._handlers.values() if isinstance(h, JobHandler))]
        omitted = {handler._queue for handler in unserved} - {handler._queue for handler in served}
        schedules = self._schedules.encode()  # their ticks need the queues even if no worker serves those yet
        omitted -= _schedules.queues_of(schedules) & {handler._queue for handler in self._handlers.values()}
        declaration = {"name": self.name, "queues": self._queues.for_worker(omitted), "concurrency": capacity}
        return declaration | {"schedules": schedules} if schedules else declaration

    def _settings(self) -> tuple[str, ConnectOptions]:
        if TEST_URLS:
            return TEST_URLS[-1], {"namespace": self.name}
        url = self._url or _typed.environment("WAYBILL_NATS") or _typed.environment("NATS_URL") or DEFAULT_URL
        options: ConnectOptions = {**self._options, "auth": self._options.get("auth") or Auth.from_env()}
        if user := _typed.environment("WAYBILL_USER"):
            options.setdefault("user", user)
        return url, options

    def _job_destination(self, queue: str, function: str) -> Job:
        """Return a destination that creates its queue if necessary. Both names include the application's name."""
        return self._attach(Job(queue, self.name, function), queue)

    def _attach[D: Destination](self, to: D, queue: str) -> D:
        """Make a destination create the queue of its job, and use the blob store."""
        to._declaration = self._queues.for_producer(queue)
        if self._blobs.has_store:
            to._offload = functools.partial(self._blobs.offload, self._queues.options.get(queue, {}))
        return to
