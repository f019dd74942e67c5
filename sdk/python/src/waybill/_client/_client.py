"""The client for asyncio programs. `SyncClient` runs the same methods without an event loop."""

import functools
import threading
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Mapping
from typing import Any, Concatenate, Self, Unpack

from waybill._client import _execution, _follow_ups, _function, _inserted, _tracing
from waybill._client._consumer import Consumer
from waybill._client._core import BlockingWaiter, Connector, Core, Waiter
from waybill._client._execution import ExecutionStatus
from waybill._client._executor import BoundHandler
from waybill._client._handle import Handle, read_bytes
from waybill._client._offload import MAX_INLINE_FINAL_BYTES, offload
from waybill._client._publisher import Batch, Outgoing
from waybill._client._receipt import BatchError, Receipt
from waybill._client._recording import RECORDER
from waybill._client._wait import Wait
from waybill._wire import _names, _options
from waybill._wire._concurrency import log, run_inline
from waybill._wire._delivery import FunctionHandler, Handler
from waybill._wire._errors import Code, Duration, WaybillError, check_seconds, invalid
from waybill._wire._message import Destination, Job, Message, PublishOptions, Queue, Topic, payload
from waybill._wire._options import ConnectOptions, ListenOptions, ObserveOptions, WorkOptions
from waybill._wire._queue_options import QueueOptions

DEFAULT_URL = "nats://127.0.0.1:4222"


async def connect(url: str = DEFAULT_URL, **options: Unpack[ConnectOptions]) -> Client:
    """Connect to a mesh. For a cluster, `url` can list several nodes, separated by commas.

    Raises UNAVAILABLE if no node can be reached within 5 s each, FORBIDDEN if the credentials or the server's
    certificate are refused, and INVALID_ARGS if an option is invalid.
    """
    return await _open_client(url, options, Waiter())


async def _open_client(url: str, options: ConnectOptions, waiter: Waiter) -> Client:
    connector = Connector(lambda: (url, options))
    try:
        await connector.open(waiter)
    except BaseException:
        connector.begin_close()
        raise
    return Client(connector, waiter)


def _is_not_found(item: Outgoing) -> bool:
    return isinstance(item.result, WaybillError) and item.result.code is Code.NOT_FOUND


class Client:
    """A connection to a mesh, created by `connect`. Use one per process, from any thread or event loop.

    The client reconnects indefinitely, unless its credentials are revoked or expire. An `async def` handler runs on
    the event loop that subscribed it, and a `def` handler runs on a thread. All errors are `WaybillError`.

    A forked child opens its own connection when it first uses the client. Subscriptions stay with the parent.
    """

    def __init__(self, connector: Connector, waiter: Waiter) -> None:
        self._connector = connector
        self._waiter = waiter

    def _open(self) -> Awaitable[Core]:
        return self._connector.open(self._waiter)

    @property
    def sync(self) -> SyncClient:
        """The same connection with blocking methods, for `def` handlers and other threads."""
        return SyncClient(self._connector)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def publish(
        self, to: Destination, data: bytes | str, *, timeout: Duration | None = None, **options: Unpack[PublishOptions]
    ) -> Receipt:
        """Publish one message, and return once it is stored.

        While the mesh is unavailable or does not reply, the message is sent again for `timeout` seconds (default 10,
        or 25 on a cluster). It is stored only once. UNAVAILABLE means that it was not stored. TIMEOUT, like a
        cancellation, means that it may have been stored; publishing it again is safe if it has a `dedup_id`.
        """
        message = Message(to, data, **options)
        item = Outgoing(await offload(message, self._waiter) if to._offload else message)
        await self._publish([item], timeout)
        if to._declaration and _is_not_found(item):
            for declared in message._declared_queues():
                await self._declare(declared)
            item = Outgoing(Message(to, item.message.data, **options))
            await self._publish([item], timeout)
        if isinstance(result := self._result_of(item), Receipt):
            return result
        raise WaybillError(result.code, result.message)  # several items can share one error object

    async def publish_many(self, messages: Iterable[Message], *, timeout: Duration | None = None) -> list[Receipt]:
        """Publish messages in a pipeline, and return their receipts. Messages to one destination keep their order.

        It retries like `publish`, until a destination has made no progress for `timeout` seconds. If a message fails,
        it raises `BatchError` once all messages have a result. After UNAVAILABLE, TIMEOUT or QUOTA_EXCEEDED, later
        messages to that destination fail too, so publishing the failed messages again keeps the order.
        """
        items = []
        for message in messages:
            if not isinstance(message, Message):
                raise invalid(f"invalid message of type {type(message).__name__}: use waybill.Message")
            items.append(Outgoing(await offload(message, self._waiter) if message.to._offload else message))
        for item in items:
            if item.message.to._declaration:  # publishing a part again after NOT_FOUND could change the order
                for declared in item.message._declared_queues():
                    await self._declare(declared)
        if items:
            await self._publish(items, timeout)
        results = [self._result_of(item) for item in items]
        receipts = [result for result in results if isinstance(result, Receipt)]
        if len(receipts) == len(results):
            return receipts
        first = next(result for result in results if isinstance(result, WaybillError))
        raise BatchError(first.code, first.message, results)

    def _result_of(self, item: Outgoing) -> Receipt | WaybillError:
        assert item.result is not None
        if isinstance(item.result, WaybillError):
            return item.result
        receipt = Receipt._make(item.result)
        receipt._origin = self._connector, item.message.to
        return receipt

    async def _declare(self, to: Destination, *, again: bool = False) -> None:
        """Create the queue of an application's job, by default only once."""
        if RECORDER.get():
            return
        core, declaration = await self._open(), to._declaration
        if declaration and (again or declaration.queue not in core.declarer.declared):
            await self._waiter.result(core.submit(lambda: core.declarer.declare(declaration)))

    async def _publish(self, items: list[Outgoing], timeout: Duration | None) -> None:
        seconds = None if timeout is None else check_seconds("timeout", timeout)
        if recorder := RECORDER.get():
            for item in items:
                item.result = recorder.publish(item.message)
            return
        core = await self._connector.open(self._waiter)
        for item in items:
            item.span = core.tracing.start_publish(item)
            _follow_ups.link_to_parent(item)
        batch, interruption = Batch(items, seconds), None
        try:
            await self._waiter.publish(core, batch)
        except BaseException as error:
            batch.abandoned, interruption = True, error
            raise
        finally:
            for item in items:
                if item.message.to._declaration and _is_not_found(item):
                    core.declarer.declared -= {to.name.removeprefix("/jobs/") for to in item.message._declared_queues()}
                if item.span:
                    _tracing.end_request(item.span, item.result or interruption)

    def message(self, handle: str) -> Handle[bytes]:
        """Return the `Handle` with this `id`, which may come from another process. Raises INVALID_ARGS if malformed."""
        return Handle(handle, self._connector, read_bytes)

    async def enqueue(
        self,
        queue: str,
        function: str,
        data: bytes | str,
        *,
        timeout: Duration | None = None,
        **options: Unpack[PublishOptions],
    ) -> Receipt:
        """Store a job for a function in the client's namespace. `data` is the function's JSON input.

        In addition to the errors of `publish`, it raises NOT_FOUND if the named queue is not defined.
        """
        return await self.publish(Job(queue, self._connector.namespace, function), data, timeout=timeout, **options)

    async def define(self, queue: str, *, reset: Collection[str] = (), **options: Unpack[QueueOptions]) -> bool:
        """Set options of a queue, restore the defaults of those in `reset`, and report whether any has changed.

        `queue` is a named queue, which is created if necessary, `EXECUTION/ROUTE`, `*/ROUTE` for the route in all
        executions, `TOPIC::observer:ID` or `TOPIC::@GROUP`.

        Raises CONFLICT if a registered worker has set another ordering, or a named queue has another `max_priority`.
        """
        if not isinstance(queue, str) or not {"/", ":"} & set(queue):  # the registry validates the other forms
            _names.QUEUE.check(queue)
        request = {"queue": queue, "options": _options.option_patch(options, reset)}
        core, action = await self._open(), f"define the queue {queue}"
        reply = await self._waiter.result(
            core.submit(lambda: core.connection.request("registry.define", request, action))
        )
        for warning in reply.get("warnings") or ():
            log.warning("registry warning: queue=%s warning=%s", queue, warning)
        return bool(reply.get("changed"))

    async def work(self, execution: str, route: str, handler: Handler, **options: Unpack[WorkOptions]) -> Worker:
        """Consume a route of an execution together with its other workers. Returns once the worker is registered.

        The handler acknowledges its message by returning. It raises `Reject` to dead-letter the message, and
        `Snooze` to postpone it, or `RetryAfter` or any other exception to fail the attempt. A returned
        exception counts as raised. Keep per-delivery state in context variables, because deliveries can share a task.
        To publish to a running execution from another thread, copy the context, as `asyncio.to_thread` does.

        Raises UNAVAILABLE or TIMEOUT if the registry cannot be reached, FORBIDDEN if the client's user may not
        consume the route, and CONFLICT if another worker has requested a different ordering.
        """
        return await self._work(execution, route, handler, options)

    async def _work(self, execution: str, route: str, handler: Handler, options: Mapping[str, object]) -> Worker:
        route = _names.route(execution, route)
        spec = _options.subscription_spec("work", options, execution=execution, route=route)
        return await self._subscribe(spec, f"/queue/{execution}/{route}", self._bind(handler))

    async def work_all(self, route: str, handler: Handler, **options: Unpack[WorkOptions]) -> Worker:
        """Consume a route in every present and future execution that the client's user may use.

        The executions take turns, and `concurrency` (default 10) applies to all of them together. Send messages to
        the next stage with `Delivery.emit`. It raises the errors of `work`.
        """
        route = _names.bare_route(route)
        spec = _options.subscription_spec("work", options, route=route)
        spec["all_executions"] = True
        spec.setdefault("concurrency", _options.DEFAULT_CONCURRENCY)  # each router applies the limit separately
        return await self._subscribe(spec, f"/queue/*/{route}", self._bind(handler))

    async def listen(self, topic: str, handler: Handler, **options: Unpack[ListenOptions]) -> Worker:
        """Receive a topic's messages while connected, with one attempt each. Errors are those of `work`."""
        return await self._subscribe_topic("listen", topic, self._bind(handler), options)

    async def observe(self, topic: str, handler: Handler, **options: Unpack[ObserveOptions]) -> Worker:
        """Receive a topic's messages through a durable queue, with retries.

        In addition to the errors of `work`, it raises INVALID_FILTER, and OBSERVER_ID_CONFLICT if another worker
        holds the observer id or held it recently.
        """
        return await self._subscribe_topic("observe", topic, self._bind(handler), options)

    async def observe_function(
        self, topic: str, namespace: str, function: str, **options: Unpack[ObserveOptions]
    ) -> Worker:
        """Like `observe`, but the handler is a function that this client serves with `handle`.

        While the function is not served, messages stay in the queue and consume no attempts.
        """
        key = _names.NAMESPACE.check(namespace), _names.FUNCTION.check(function)
        session, target = (await self._open()).session, {"namespace": namespace, "id": function}
        return await self._subscribe_topic("observe", topic, lambda: session.find_function(key), options, target=target)

    async def handle(self, namespace: str, function: str, handler: FunctionHandler, *, concurrency: int = 10) -> Worker:
        """Serve a function's calls and jobs, up to `concurrency` of each at a time. Returns once it can be called.

        For a job, the handler's exceptions have the same effect as in `work`. A caller receives a `WaybillError` with
        its code, and any other exception as FUNCTION_FAILED. Raises CONFLICT if this client already serves it.
        """
        core = await self._open()
        served = _function.Function(
            core.runtime,
            _names.NAMESPACE.check(namespace),
            _names.FUNCTION.check(function),
            BoundHandler(handler, self._waiter.mailbox()),
            _options.integer("concurrency", concurrency, 1, _options.MAX_CONCURRENCY),
        )
        served.accepts_calls = core.session.application is None
        return await self._add(core, served)

    async def call(self, namespace: str, function: str, data: bytes | str, *, timeout: Duration = 10) -> bytes:
        """Call a function and return its output.

        During a restart of the mesh, it waits for the connection, and up to 10 s more for a worker. It never repeats a
        call that a worker may have received.

        Raises FUNCTION_NOT_FOUND if no worker serves the function, and FUNCTION_FAILED or the handler's own code if
        it fails. After TIMEOUT, the function may have run.
        """
        method = f"{_names.NAMESPACE.check(namespace)}/{_names.FUNCTION.check(function)}"
        body, core = payload(data), await self._open()
        seconds = check_seconds("timeout", timeout)
        span, headers = core.tracing.start_call(method)
        with _tracing.ending(span):
            return await self._waiter.result(
                core.submit(lambda: _function.call(core.runtime, namespace, function, body, headers, seconds))
            )

    async def execution_status(self, execution: str) -> ExecutionStatus:
        """Return the current status of an execution.

        Raises NOT_FOUND if the execution has neither been started nor had a message, or its summary has expired.
        """
        return await self._request_execution("status", execution, {})

    async def close_execution(
        self, execution: str, *, final: Message | None = None, on_end: Job | Message | None = None
    ) -> ExecutionStatus:
        """Make an execution refuse publishes from outside its handlers, so that it ends after its remaining messages.

        `final` is the final stage: a message to a route of the execution, which runs after all other messages have
        succeeded or were skipped. `on_end` is a job that is stored for each outcome, with the JSON of a `RunEnd` as its
        payload. To give it options, pass a `Message` with an empty payload. See also `App.close_execution`.

        The call is idempotent and does not wait. Raises CONFLICT if the execution was closed with another ending, and
        NOT_FOUND if it has never had a message, its summary has expired, or the job's queue is not defined.
        """
        job = Message(on_end, b"") if isinstance(on_end, Job) else on_end
        _execution.check_ending(_names.EXECUTION.check(execution), final, job)
        _inserted.check_close(execution)
        if final:
            final = await offload(final, self._waiter, MAX_INLINE_FINAL_BYTES)
        body = _execution.encode_ending(final, job, _tracing.propagate({}))
        return await self._request_with_job("close", execution, body, job)

    async def signal_execution(
        self, execution: str, name: str, value: object = True, *, id: str | None = None, replace: bool = False
    ) -> ExecutionStatus:
        """Send a signal, which the execution keeps until a wait takes it. See `StageHandler.on`.

        `name` has 1 to 128 printable ASCII characters, without spaces. `value` is any JSON value except None, of at
        most 16 KiB. `id` distinguishes the signals of one name, such as the messages of a chat. A call with the name
        and id of an earlier one changes nothing, and its status has `duplicate`. `replace` corrects the value of that
        signal and runs its message again, which must be a dead letter or have been handed back.

        Raises CONFLICT if the signal has another value, if the execution has ended for good, or if a signal without an
        id was taken and another message waits for its name. Raises NOT_FOUND for an unknown execution.
        """
        body = _execution.encode_signal(name, value, id, replace)
        if recorder := RECORDER.get():
            return recorder.signal(_names.EXECUTION.check(execution), body)
        return await self._request_execution("signal", execution, {**body, "actor": (await self._open()).name})

    async def cancel_execution(self, execution: str) -> ExecutionStatus:
        """End an execution and discard its messages and dead letters. Raises CONFLICT if it has succeeded."""
        return await self._request_execution("cancel", execution, {"actor": (await self._open()).name})

    async def _request_execution(self, verb: str, execution: str, body: object) -> ExecutionStatus:
        id, core = _names.EXECUTION.check(execution), await self._open()
        return await self._waiter.result(core.submit(lambda: _execution.request(core.connection, verb, id, body)))

    async def _request_with_job(self, verb: str, execution: str, body: object, job: Message | None) -> ExecutionStatus:
        """Send a start or close request, and create the queue of its `on_end` job if the mesh lacks it."""
        try:
            return await self._request_execution(verb, execution, body)
        except WaybillError as error:
            if error.code is not Code.NOT_FOUND or not job or not job.to._declaration:
                raise
        await self._declare(job.to, again=True)
        return await self._request_execution(verb, execution, body)

    async def wait_execution(self, execution: str, *, timeout: Duration | None = None) -> ExecutionStatus:
        """Wait until an execution has ended or, if it is open, is idle. Check `state`: a failure does not raise.

        If the execution cannot finish, for example because a queue is paused, it logs a warning and keeps waiting.
        After `timeout` seconds (default: no limit), it raises TIMEOUT with those warnings. It raises the errors of
        `execution_status`, but outlasts any outage.
        """
        if timeout is not None:
            check_seconds("timeout", timeout)
        wait, core = Wait("execution", _names.EXECUTION.check(execution), timeout), await self._open()
        return await self._waiter.result(core.submit(lambda: _execution.wait(core.connection, wait)))

    def scoped(self, execution: str) -> Scoped:
        """Return a view of this client that is confined to the queues of one execution. Raises INVALID_NAME."""
        return Scoped(self, _names.EXECUTION.check(execution))

    async def run(self) -> None:
        """Wait for SIGINT or SIGTERM, and then close the client.

        Further signals do not disturb the shutdown, except for a SIGINT at least a second after the first signal, which
        has its usual effect. It must be called on the main thread. Errors are those of `wait_closed` and `close`.
        """
        if threading.current_thread() is not threading.main_thread():
            raise invalid("run handles signals, so it must be called on the main thread: use wait_closed")
        with (await self._open()).closing_on_signal():
            await self.wait_closed()
        await self.close()

    async def wait_closed(self) -> None:
        """Wait until the client is closed. Raises FORBIDDEN if it closed itself because its key is no longer valid."""
        core = await self._open()
        await self._waiter.result(core.closed)
        if failure := core.failure:
            raise WaybillError(failure.code, failure.message)

    async def close(self) -> None:
        """Shut down gracefully. Later calls have the same result.

        The client stops accepting deliveries and waits up to `drain_timeout` for running handlers. It then cancels
        them, requeues their messages without consuming an attempt, and waits for pending publishes. Raises TIMEOUT if
        a handler is still running 5 s after its cancellation.
        """
        if not (core := self._connector.begin_close()):
            return
        unfinished = await self._waiter.result(core.closed)
        core.join()
        if unfinished:
            raise WaybillError(unfinished.code, unfinished.message)

    def _bind(self, handler: Handler) -> Callable[[], BoundHandler]:
        bound = BoundHandler(handler, self._waiter.mailbox())
        return lambda: bound

    async def _subscribe_topic(
        self,
        kind: str,
        topic: str,
        find_handler: Callable[[], BoundHandler | None],
        options: Mapping[str, object],
        **fields: object,
    ) -> Worker:
        topic = _names.topic(topic)
        spec = _options.subscription_spec(kind, options, topic=topic, **fields)
        return await self._subscribe(spec, _names.TOPIC_PREFIX + topic, find_handler)

    async def _subscribe(
        self, spec: dict[str, Any], source: str, find_handler: Callable[[], BoundHandler | None]
    ) -> Worker:
        core = await self._open()
        return await self._add(core, Consumer(core.runtime, spec, source, find_handler))

    async def _add(self, core: Core, consumer: Consumer) -> Worker:
        await self._waiter.result(core.submit(lambda: core.session.add(consumer)))
        return Worker(core, self._waiter, consumer)


class Worker:
    """A running subscription or function."""

    def __init__(self, core: Core, waiter: Waiter, consumer: Consumer) -> None:
        self._core = core
        self._waiter = waiter
        self._consumer = consumer
        self.id = consumer.id
        """The subscription id, as `waybill worker subscriptions` shows it."""
        self.observer_id: str | None = consumer.spec.get("observer_id")

    async def stop(self) -> None:
        """Stop gracefully, as `Client.close` does. An observer's id is released, and its queue remains."""
        core = self._core
        if not core.closed.done():
            await self._waiter.result(core.submit(lambda: core.session.stop(self._consumer)))


class Scoped:
    """A client that is confined to one execution, created by `Client.scoped`.

    A name is a route of the execution, with or without the prefix `/queue/` or `/queue/<execution>/`, or
    `/topic/<topic>`. Topics are shared by all executions. Another execution's queue raises INVALID_NAME.
    """

    def __init__(self, client: Client, execution: str) -> None:
        self._client = client
        self.execution = execution

    async def publish(
        self, name: str, data: bytes | str, *, timeout: Duration | None = None, **options: Unpack[PublishOptions]
    ) -> Receipt:
        """Publish to a route or topic. See `Client.publish`."""
        to = Topic(name) if _names.is_topic(name) else Queue(self.execution, name)
        return await self._client.publish(to, data, timeout=timeout, **options)

    async def subscribe(
        self, source: str, subscriber: str, handler: Handler, **options: Unpack[ObserveOptions]
    ) -> Worker:
        """Subscribe to a route or topic. The subscription is listed as `<subscriber>:<start of the execution id>`.

        A topic subscription is an observer if it has `observer_id` or `consumer_group`, and otherwise a listener.
        """
        named = {"name": _names.SUBSCRIPTION.check(subscriber), **options}
        if not _names.is_topic(source):
            return await self._client._work(self.execution, source, handler, named)
        kind = "observe" if "observer_id" in options or "consumer_group" in options else "listen"
        bound = self._client._bind(handler)
        return await self._client._subscribe_topic(kind, source, bound, {"execution": self.execution, **named})


def connect_sync(url: str = DEFAULT_URL, **options: Unpack[ConnectOptions]) -> SyncClient:
    """Connect to a mesh without an event loop. The arguments and errors are those of `connect`."""
    return run_inline(_open_client(url, options, BlockingWaiter())).sync


def _blocking[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]:
    """Derive a blocking method, with the same signature and documentation, from one of the wrapped object."""

    @functools.wraps(method)
    def block(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_inline(method(self._wrapped, *args, **kwargs))

    return block


def _subscribing[**P](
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
    signal_execution = _blocking(Client.signal_execution)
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
