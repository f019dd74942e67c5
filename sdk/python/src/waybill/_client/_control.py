"""Counting, pausing, resuming and purging a queue. See docs/how-to/control-queues.md."""

import dataclasses
import json
from time import monotonic
from typing import Any

from waybill._client._core import BlockingWaiter, Connector, Core, Waiter
from waybill._wire import _options
from waybill._wire._concurrency import run_inline
from waybill._wire._connection import Connection, is_no_responders
from waybill._wire._errors import Code, WaybillError, decode_reply, error_in
from waybill._wire._message import Declaration

_REQUEST_TIMEOUT = 25
_PURGE_TIMEOUT = 60
_HOLD = 5  # an earlier copy of a request would add to the load that delays its reply


@dataclasses.dataclass(frozen=True, kw_only=True)
class QueueCounts:
    """The numbers of a queue's messages by their state."""

    ready: int = 0
    in_flight: int = 0
    delayed: int = 0
    """The messages that await a retry or a scheduled time."""
    in_handover: int = 0
    """The messages in transit between two services, or between a service and a broker."""
    dead: int = 0
    held: int = 0
    """A stage's messages that wait for a join or a signal, including final stages."""
    paused: bool = False
    """Whether the queue is paused. For a stage in all runs, at least one of its queues is."""


async def request(connector: Connector, waiter: Waiter, operation: str, body: object, action: str) -> dict[str, Any]:
    """Send an idempotent request that may visit every shard."""
    core = await connector.open(waiter)
    return await waiter.result(
        core.submit(lambda: core.connection.request(operation, body, action, _REQUEST_TIMEOUT, _HOLD))
    )


async def _request_once(connection: Connection, operation: str, body: object, action: str) -> dict[str, Any]:
    """Send a request that no reconnect or failover repeats."""
    deadline = monotonic() + _PURGE_TIMEOUT
    with connection.exchange(connection.prefix + operation, action) as (exchange, inbox):
        data = json.dumps(body).encode()
        if not (await connection.wait_connected(deadline) and connection.send(exchange.subject, data, inbox, None)):
            raise connection.not_connected()
        message = await exchange.take(deadline - monotonic())
    if message is None:
        raise WaybillError(Code.TIMEOUT, f"the request to {action} timed out and may have taken effect")
    if is_no_responders(message):
        raise WaybillError(Code.UNAVAILABLE, f"failed to {action}: no router is available (check `waybill mesh stats`)")
    if not isinstance(reply := decode_reply(message.data), dict):
        raise WaybillError(Code.INTERNAL, f"failed to {action}: the reply is not a JSON object")
    if refusal := error_in(reply):
        raise refusal
    return reply


@dataclasses.dataclass(frozen=True)
class QueueControl:
    """A queue of an application, from `JobHandler.queue` or `StageHandler.queue_in`.

    The methods need the role `operator`, which may be restricted to the application. They block, and each has an
    awaitable form that ends in `_async`. They create the queue of a job if no worker has done so. For a stage that has
    had no message in its run, all but `counts` raise NOT_FOUND.
    """

    name: str
    """The queue's name in the mesh: `APP.QUEUE`, or `RUN/APP.STAGE`."""
    _connector: Connector = dataclasses.field(repr=False)
    _declaration: Declaration | None = dataclasses.field(repr=False, compare=False)

    def counts(self) -> QueueCounts:
        """Return the numbers of messages. Raises UNAVAILABLE instead of returning a count that may be too low."""
        return run_inline(self._counts(BlockingWaiter()))

    async def counts_async(self) -> QueueCounts:
        """The awaitable form of `counts`."""
        return await self._counts(Waiter())

    def pause(self) -> None:
        """Stop the deliveries until `resume`, even across restarts. The queue still accepts messages."""
        run_inline(self._change(BlockingWaiter(), "pause"))

    async def pause_async(self) -> None:
        """The awaitable form of `pause`."""
        await self._change(Waiter(), "pause")

    def resume(self) -> None:
        """Restart the deliveries. Raises CONFLICT if the queue's whole run is paused."""
        run_inline(self._change(BlockingWaiter(), "resume"))

    async def resume_async(self) -> None:
        """The awaitable form of `resume`."""
        await self._change(Waiter(), "resume")

    def purge(self, *, delayed: bool = False) -> int:
        """Delete the ready messages permanently, and return their number. Running messages and dead letters remain.

        `delayed` also deletes retries and scheduled messages. The request is sent only once, because a copy would
        delete later messages. After TIMEOUT, which occurs after one minute, the purge may still be running.
        """
        return run_inline(self._purge(BlockingWaiter(), delayed))

    async def purge_async(self, *, delayed: bool = False) -> int:
        """The awaitable form of `purge`."""
        return await self._purge(Waiter(), delayed)

    @property
    def _full_name(self) -> str:
        return f"/queue/{self.name}" if "/" in self.name else f"/jobs/{self.name}"

    async def _counts(self, waiter: Waiter) -> QueueCounts:
        body, action = {"queue": self._full_name}, f"count the messages of {self._full_name}"
        reply = await request(self._connector, waiter, "registry.queue.counts", body, action)
        return QueueCounts(**{field.name: reply[field.name] for field in dataclasses.fields(QueueCounts)})

    async def _purge(self, waiter: Waiter, delayed: bool) -> int:
        reply = await self._change(waiter, "purge", delayed=_options._boolean("delayed", delayed))
        return int(reply["ready"] + reply["delayed"])

    async def _change(self, waiter: Waiter, verb: str, **fields: object) -> dict[str, Any]:
        core = await self._connector.open(waiter)
        return await waiter.result(core.submit(lambda: self._send_change(core, verb, fields)))

    async def _send_change(self, core: Core, verb: str, fields: dict[str, object]) -> dict[str, Any]:
        operation, action = f"router.queue.{verb}", f"{verb} {self._full_name}"
        body = {"queue": self._full_name, "actor": core.name, **fields}

        async def send() -> dict[str, Any]:
            if verb == "purge":
                return await _request_once(core.connection, operation, body, action)
            return await core.connection.request(operation, body, action, _REQUEST_TIMEOUT, _HOLD)

        try:
            return await send()
        except WaybillError as error:
            if error.code is not Code.NOT_FOUND or self._declaration is None:
                raise
        await core.declarer.declare(self._declaration)
        return await send()
