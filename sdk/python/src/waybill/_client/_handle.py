"""The status, result and cancellation of a published message. See docs/how-to/jobs.md#check-the-status."""

import base64
import dataclasses
import re
from collections.abc import Awaitable, Callable, Coroutine
from datetime import datetime
from typing import Any, Literal

from waybill._client._core import BlockingWaiter, Connector, Core, Waiter
from waybill._client._wait import Wait
from waybill._wire._concurrency import run_inline
from waybill._wire._connection import Connection
from waybill._wire._errors import Code, Duration, WaybillError, invalid

_HANDLE = re.compile(
    r"(job|queue\.[\w-]+)(\.[\w-]+)+\.[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.ASCII | re.IGNORECASE
)
_CANCEL_HOLD = 5

MessageState = Literal["ready", "delayed", "running", "pending", "unknown", "succeeded", "dead", "cancelled"]
"""The state of a message. The last three are those of a finished message."""


@dataclasses.dataclass(frozen=True)
class FailedAttempt:
    """An attempt that has failed, timed out or was rejected."""

    attempt: int
    outcome: str
    """`failed`, `timeout` or `rejected`."""
    error: str = ""
    """The first 256 bytes of the error, without its stack."""


@dataclasses.dataclass(frozen=True)
class MessageStatus:
    """The state of a job or of a message to a route, with its result or error once it has finished."""

    handle: str
    message_id: str
    queue: str
    state: MessageState
    finished: bool
    attempt: int = 0
    """The number of the running, next or last attempt, or 0 if it is unknown."""
    due: datetime | None = None
    """When a delayed message becomes ready."""
    started_at: datetime | None = None
    """The start of the running attempt, or of the last attempt of a delayed, dead or succeeded message."""
    progress: Any = None
    """The running handler's latest value for `Delivery.set_progress`."""
    finished_at: datetime | None = None
    kept_until: datetime | None = None
    result: bytes = b""
    result_error: str = ""
    """Why the output of a handler that succeeded was not kept."""
    reason: str = ""
    """The dead-letter reason, `expired`, or `incompatible` while workers hand the message back."""
    error: str = ""
    """The error of the last attempt of a delayed or dead message."""
    stack: str = ""
    payload: bytes | None = None
    """The data of the message, if it was requested. It is None if it exceeds 256 KiB, if the message is waiting inside
    a remote broker, and once the message has succeeded or was deleted."""
    failed_attempts: tuple[FailedAttempt, ...] = ()
    """The latest 30 or so failed attempts since the last redrive, oldest first."""

    @property
    def warnings(self) -> tuple[str, ...]:
        """The conditions that keep the message from finishing."""
        is_handed_back = self.reason == "incompatible" and not self.finished
        return (f"a worker cannot decode it: {self.error}",) if is_handed_back else ()


class ResultError(WaybillError):
    """A message has no result. `status` is its latest status, or None if the mesh has not replied."""

    def __init__(self, code: Code, message: str, status: MessageStatus | None = None) -> None:
        super().__init__(code, message)
        self.status = status


class MessageDead(ResultError):
    """The message was dead-lettered. The code is FUNCTION_FAILED."""


class MessageCancelled(ResultError):
    """The message was cancelled, purged or replaced, or has expired. The code is CONFLICT."""


class ResultNotKept(ResultError):
    """The message has succeeded, but began before its queue kept results. The code is PAYLOAD_TOO_LARGE."""


class ResultTimeout(ResultError):
    """The message has not finished within the timeout, and may still finish. The code is TIMEOUT."""


class Handle[T]:
    """A published job or message to a route. Another process can follow it with the string `id`.

    The methods block, and each has an awaitable form that ends in `_async`. They raise NOT_FOUND if the message has
    finished and its result is not kept (see the queue option `result_ttl`).
    """

    def __init__(self, id: str, connector: Connector, read: Callable[[bytes, Waiter], Awaitable[T]]) -> None:
        if not isinstance(id, str) or not _HANDLE.fullmatch(id):
            raise invalid(
                f"invalid handle {id!r:.80}: use the id of a publish's handle, which is job.QUEUE.MESSAGE_ID or "
                "queue.EXECUTION.ROUTE.MESSAGE_ID"
            )
        self.id = id
        self._connector = connector
        self._read = read

    def __str__(self) -> str:
        return self.id

    def __repr__(self) -> str:
        return f"<Handle {self.id}>"

    def status(self, *, payload: bool = False) -> MessageStatus:
        """Return the current status. With `payload`, it includes `MessageStatus.payload`."""
        return run_inline(self._status(BlockingWaiter(), payload))

    async def status_async(self, *, payload: bool = False) -> MessageStatus:
        """The awaitable form of `status`."""
        return await self._status(Waiter(), payload)

    def result(self, timeout: Duration | None = None) -> T:
        """Wait until the message has finished, and return its handler's output. It outlasts outages.

        Raises `MessageDead`, `MessageCancelled` or `ResultNotKept` if there is no output, `ResultTimeout` after
        `timeout` seconds (default: no limit), and INVALID_ARGS if the queue keeps no results. It logs the `warnings`
        of the status, and warns if a handler waits for 5 s. An application's result can have unknown fields.
        """
        return run_inline(self._result(BlockingWaiter(), timeout))

    async def result_async(self, timeout: Duration | None = None) -> T:
        """The awaitable form of `result`."""
        return await self._result(Waiter(), timeout)

    def cancel(self) -> MessageStatus:
        """Delete the message, and cancel its handler if it is running.

        Raises CONFLICT if the message has succeeded or is dead, and UNSUPPORTED if its broker cannot remove it.
        """
        return run_inline(self._cancel(BlockingWaiter()))

    async def cancel_async(self) -> MessageStatus:
        """The awaitable form of `cancel`."""
        return await self._cancel(Waiter())

    async def _status(self, waiter: Waiter, payload: bool) -> MessageStatus:
        body: dict[str, object] = {"payload": True} if payload else {}
        return await self._run(waiter, lambda core: request(core.connection, "status", self.id, body))

    async def _cancel(self, waiter: Waiter) -> MessageStatus:
        return await self._run(
            waiter, lambda core: request(core.connection, "cancel", self.id, {"actor": core.name}, None, _CANCEL_HOLD)
        )

    async def _result(self, waiter: Waiter, timeout: Duration | None) -> T:
        wait = Wait("message", self.id, timeout)
        status = await self._run(waiter, lambda core: _wait(core.connection, wait))
        return await self._read(_output(status), waiter)

    async def _run[R](self, waiter: Waiter, start: Callable[[Core], Coroutine[Any, Any, R]]) -> R:
        core = await self._connector.open(waiter)
        return await waiter.result(core.submit(lambda: start(core)))


async def read_bytes(data: bytes, waiter: Waiter) -> bytes:
    """Return a result unchanged, for the handles of the plain client."""
    return data


async def request(
    connection: Connection, verb: str, id: str, body: dict[str, object], timeout: float | None = None, hold: float = 0
) -> MessageStatus:
    action = f"{'read the status of' if verb == 'status' else verb} message {id}"
    reply = await connection.request(f"message.{verb}", {"handle": id, **body}, action, timeout, hold)
    fields = {field.name: reply[field.name] for field in dataclasses.fields(MessageStatus) if field.name in reply}
    for name in fields.keys() & {"due", "started_at", "finished_at", "kept_until"}:
        fields[name] = datetime.fromisoformat(fields[name])
    for name in fields.keys() & {"result", "payload"}:
        fields[name] = base64.b64decode(fields[name])
    attempts = reply.get("failed_attempts", ())
    fields["failed_attempts"] = tuple(FailedAttempt(a["attempt"], a["outcome"], a.get("error", "")) for a in attempts)
    return MessageStatus(**fields)


async def _wait(connection: Connection, wait: Wait) -> MessageStatus:
    """Return the status of a message once it has finished, or raise `ResultTimeout`."""
    status = await wait.run(
        connection,
        connection.default_timeout,
        lambda wait_ms, timeout, hold: request(connection, "status", wait.id, {"wait_ms": wait_ms}, timeout, hold),
    )
    if status and status.finished:
        return status
    summary = f"message {wait.id} has not finished: its last state was {status.state if status else 'unknown'}"
    raise ResultTimeout(Code.TIMEOUT, "; ".join([summary, *wait.warnings]), status)


def _output(status: MessageStatus) -> bytes:
    name = f"message {status.message_id}"
    if status.state == "dead":
        raise MessageDead(Code.FUNCTION_FAILED, f"{name} was dead-lettered ({status.reason}): {status.error}", status)
    if status.state == "cancelled":
        cause = "expired before its first attempt" if status.reason == "expired" else "was cancelled"
        raise MessageCancelled(Code.CONFLICT, f"{name} {cause}", status)
    if status.result_error:
        raise ResultNotKept(Code.PAYLOAD_TOO_LARGE, f"{name} succeeded, but {status.result_error}", status)
    return status.result
