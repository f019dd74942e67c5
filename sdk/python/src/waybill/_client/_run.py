"""Starting a run of a pipeline, and its handle. See docs/how-to/pipelines.md."""

import dataclasses
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, TypedDict

from waybill._client import _execution, _tracing
from waybill._client._client import Client
from waybill._client._core import BlockingWaiter, Connector, Waiter
from waybill._client._execution import ExecutionStatus
from waybill._client._offload import MAX_INLINE_FINAL_BYTES, MAX_INPUT_BYTES, offload, offload_inputs
from waybill._client._publisher import Outgoing
from waybill._client._recording import RECORDER
from waybill._client._transaction import Executor, insert_request
from waybill._client._wait import Wait
from waybill._wire import _labels, _names, _options
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import Code, Duration, WaybillError, invalid
from waybill._wire._message import EndHandler, Message

_MAX_ID_PREFIX = 27  # leaves room for a dash and a UUID in 64 characters
_MAX_FINAL_BYTES = 32 << 10


class RunOptions(TypedDict, total=False):
    """The options of a run. None has the same effect as omitting an option."""

    execution: str | None
    """The run's id. The default is `APP-UUID`, or only the UUID if the name has over 27 characters. Repeating an equal
    start with the same id returns the same run, and a different start raises CONFLICT."""
    deadline: Duration | None
    """The seconds after which the run is cancelled if it is still running. The default is no limit."""
    on_end: EndHandler | None
    """A job that takes a `RunEnd`, or the result of its `bind`. It is stored once each time the run succeeds, fails or
    is cancelled."""
    labels: Mapping[str, str] | None
    """Names and values that reach each message, log record, span and dead letter of the run, and select it in listings.
    At most 8, of 256 bytes in total."""
    resumable: Duration | None
    """The seconds for which a redrive or a skip can resume the run after each failure. The default is seven days."""
    retention: Duration | None
    """The seconds for which the id, input and result are kept after the end. The default is 86,400."""


class RunError(WaybillError):
    """A run has no result. `reason` and `cause` are those of its `status`."""

    def __init__(self, code: Code, message: str, status: ExecutionStatus) -> None:
        super().__init__(code, message)
        self.status = status
        self.reason = status.reason
        self.cause = status.cause

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.code, self.message, self.status)


class RunFailed(RunError):
    """The run has failed. A redrive or a skip can resume it. The code is FUNCTION_FAILED."""


class RunCancelled(RunError):
    """The run was cancelled, on request or at its deadline. The code is CONFLICT."""


def new_id(application: str, chosen: str | None) -> str:
    """Return the id of a new run."""
    if chosen is not None:
        return chosen
    # A shortened name could be that of another application.
    return str(uuid.uuid7()) if len(application) > _MAX_ID_PREFIX else f"{application}-{uuid.uuid7()}"


def _encode_options(options: RunOptions) -> dict[str, object]:
    _options.check_known("a start", options, RunOptions.__optional_keys__)
    labels = {} if options.get("labels") is None else _labels.check(options["labels"])
    fields: dict[str, object] = {"labels": labels} if labels else {}
    return fields | {
        f"{option}_ms": _options.milliseconds_in_year(option, seconds, minimum)
        for option, minimum in (("deadline", 0.001), ("resumable", 1), ("retention", 1))
        if (seconds := options.get(option)) is not None
    }


class Run[T]:
    """The handle of an execution. Another process gets one from `App.execution` or `StageHandler.execution`.

    The methods block, and each has an awaitable form that ends in `_async`. They raise NOT_FOUND for an unknown id, and
    once the run's `retention` has ended.
    """

    def __init__(
        self, id: str, application: str, connector: Connector, read: Callable[[bytes, Waiter], Awaitable[T]]
    ) -> None:
        self.id = _names.EXECUTION.check(id)
        """The id of the execution."""
        self._application = application
        self._connector = connector
        self._read = read

    def __str__(self) -> str:
        return self.id

    def __repr__(self) -> str:
        return f"<Run {self.id}>"

    def result(self, timeout: Duration | None = None) -> T:
        """Wait for the end, and return the result of the final stage or, without one, of the only input.

        It outlasts outages of the mesh. Raises `RunFailed`, `RunCancelled`, or TIMEOUT after `timeout` seconds
        (default: no limit), which leaves the run running. Raises UNAVAILABLE if the result's blob store is. It logs
        a warning while the run cannot finish, and ignores unknown fields of the result.
        """
        return run_inline(self._result(BlockingWaiter(), timeout))

    async def result_async(self, timeout: Duration | None = None) -> T:
        """The awaitable form of `result`."""
        return await self._result(Waiter(), timeout)

    def wait(self, timeout: Duration | None = None) -> ExecutionStatus:
        """Like `result`, but return the status. A failure or cancellation does not raise."""
        return run_inline(self._wait(BlockingWaiter(), timeout))

    async def wait_async(self, timeout: Duration | None = None) -> ExecutionStatus:
        """The awaitable form of `wait`."""
        return await self._wait(Waiter(), timeout)

    def status(self, *, input: bool = False) -> ExecutionStatus:
        """Return the current status. With `input`, it includes `ExecutionStatus.input` and `final`."""
        return run_inline(self._request(BlockingWaiter(), "status", {"input": True} if input else {}))

    async def status_async(self, *, input: bool = False) -> ExecutionStatus:
        """The awaitable form of `status`."""
        return await self._request(Waiter(), "status", {"input": True} if input else {})

    def signal(
        self, name: str, value: object = True, *, id: str | None = None, replace: bool = False
    ) -> ExecutionStatus:
        """Send a signal, which the run keeps until a wait takes it. See `Client.signal_execution`."""
        return run_inline(self._signal(BlockingWaiter(), name, value, id, replace))

    async def signal_async(
        self, name: str, value: object = True, *, id: str | None = None, replace: bool = False
    ) -> ExecutionStatus:
        """The awaitable form of `signal`."""
        return await self._signal(Waiter(), name, value, id, replace)

    async def _signal(self, waiter: Waiter, name: str, value: object, id: str | None, replace: bool) -> ExecutionStatus:
        return await Client(self._connector, waiter).signal_execution(self.id, name, value, id=id, replace=replace)

    def cancel(self) -> ExecutionStatus:
        """End the run, and discard its messages and dead letters. Raises CONFLICT if it has succeeded."""
        return run_inline(Client(self._connector, BlockingWaiter()).cancel_execution(self.id))

    async def cancel_async(self) -> ExecutionStatus:
        """The awaitable form of `cancel`."""
        return await Client(self._connector, Waiter()).cancel_execution(self.id)

    def skip(self, *message_ids: str) -> ExecutionStatus:
        """Continue without up to 1,000 failed items (see `ExecutionStatus.failures`). They cannot be redriven later.

        Raises CONFLICT, and skips nothing, if one of them is the final stage or has not failed.
        """
        return run_inline(self._skip(BlockingWaiter(), message_ids))

    async def skip_async(self, *message_ids: str) -> ExecutionStatus:
        """The awaitable form of `skip`."""
        return await self._skip(Waiter(), message_ids)

    def skip_all(self) -> ExecutionStatus:
        """Skip all items that have failed so far, except the final stage. After TIMEOUT, check `status`."""
        return run_inline(self._skip(BlockingWaiter(), None))

    async def skip_all_async(self) -> ExecutionStatus:
        """The awaitable form of `skip_all`."""
        return await self._skip(Waiter(), None)

    def rerun(self, *, execution: str | None = None) -> Run[T]:
        """Start a new run with this one's input, final stage and options. `execution` is as in `RunOptions`."""
        return run_inline(self._rerun(BlockingWaiter(), execution))

    async def rerun_async(self, *, execution: str | None = None) -> Run[T]:
        """The awaitable form of `rerun`."""
        return await self._rerun(Waiter(), execution)

    async def _rerun(self, waiter: Waiter, execution: str | None) -> Run[T]:
        run = Run(new_id(self._application, execution), self._application, self._connector, self._read)
        await run._request(waiter, "start", {"rerun_of": self.id})
        return run

    async def _skip(self, waiter: Waiter, message_ids: Sequence[str] | None) -> ExecutionStatus:
        if message_ids is not None and not message_ids:
            raise invalid("no item is selected: pass message ids, or call skip_all")
        ids = [_options.text("message id", id) for id in message_ids or ()]
        body: dict[str, object] = {"message_ids": ids} if ids else {"all": True}
        core = await self._connector.open(waiter)
        return await waiter.result(core.submit(lambda: _execution.skip(core.connection, self.id, core.name, body)))

    async def _request(self, waiter: Waiter, verb: str, body: object) -> ExecutionStatus:
        return await Client(self._connector, waiter)._request_execution(verb, self.id, body)

    async def _wait(self, waiter: Waiter, timeout: Duration | None, **fields: bool) -> ExecutionStatus:
        wait, core = Wait("execution", self.id, timeout), await self._connector.open(waiter)
        return await waiter.result(core.submit(lambda: _execution.wait(core.connection, wait, **fields)))

    async def _result(self, waiter: Waiter, timeout: Duration | None) -> T:
        status = await self._wait(waiter, timeout, result=True)
        cause = f": {status.cause}" if status.cause else ""
        if status.state == "failed":
            raise RunFailed(Code.FUNCTION_FAILED, f"run {self.id} has failed{cause}", status)
        if status.state == "cancelled":
            raise RunCancelled(Code.CONFLICT, f"run {self.id} was cancelled{cause}", status)
        if status.state == "open":
            text = f"execution {self.id} has no result, because it is open: call close_execution after its last input"
            raise RunError(Code.NOT_FOUND, text, status)
        return await self._read(status._result, waiter)


@dataclasses.dataclass
class Start[T]:
    """A start request, which goes to the mesh or into the outbox."""

    run: Run[T]
    inputs: Sequence[Message]
    final: Message | None
    on_end: Message | None
    options: RunOptions

    async def send(self, waiter: Waiter) -> Run[T]:
        body, client = _encode_options(self.options), Client(self.run._connector, waiter)
        if recorder := RECORDER.get():
            recorder.start(self.run.id, self.inputs, self.final, self.options)
            return self.run
        await self._offload(waiter)
        messages = [*self.inputs, self.final] if self.final else self.inputs
        span, trace = None, _tracing.propagate({})
        if messages:  # one span puts all messages into the same trace
            first = Outgoing(Message(messages[0].to, messages[0].data))
            span = (await client._open()).tracing.start_publish(first)
            trace = first.headers
        with _tracing.ending(span):
            await client._request_with_job("start", self.run.id, body | self._encode(trace), self.on_end)
        return self.run

    async def insert(self, cursor: Executor, waiter: Waiter) -> Run[T]:
        body = _encode_options(self.options)
        await self._offload(waiter)
        # The mesh would refuse these only after the transaction has committed.
        _check_size("input", sum(len(message.data) for message in self.inputs), MAX_INPUT_BYTES)
        _check_size("final stage", len(self.final.data) if self.final else 0, _MAX_FINAL_BYTES)
        await insert_request(cursor, self.run.id, body | self._encode(_tracing.propagate({})), waiter)
        return self.run

    async def _offload(self, waiter: Waiter) -> None:
        self.inputs = await offload_inputs(self.inputs, waiter)
        self.final = self.final and await offload(self.final, waiter, MAX_INLINE_FINAL_BYTES)

    def _encode(self, trace: Mapping[str, str]) -> dict[str, object]:
        inputs = [_execution.encode_stage(message, trace) for message in self.inputs]
        return {"input": inputs, **_execution.encode_ending(self.final, self.on_end, trace)}


def _check_size(what: str, size: int, limit: int) -> None:
    if size > limit:
        text = f"the {what} of {size} bytes exceeds the limit of {limit}, so nothing was inserted"
        raise WaybillError(Code.PAYLOAD_TOO_LARGE, f"{text}: configure a blob store, or pass a reference")
