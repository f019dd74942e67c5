"""Reading, closing, cancelling and waiting for an execution."""

from __future__ import annotations

import asyncio
import base64
import dataclasses
import math
import re
from collections.abc import Mapping
from datetime import datetime
from time import monotonic
from typing import Any, Literal

from waybill._client._tracing import propagate
from waybill._wire._concurrency import log
from waybill._wire._connection import Connection
from waybill._wire._errors import Code, WaybillError, invalid, is_transient
from waybill._wire._message import Message

_REQUEST_TIMEOUT = 25
_HOLD = 5  # how long a router holds back a status; a request that a failover has lost is noticed only after that
_REPLY_MARGIN = 1  # lets the status that is due at the deadline arrive
_PAUSE = 0.05

ExecutionState = Literal["open", "closed", "succeeded", "failed", "cancelled"]
"""The lifecycle state of an execution. `succeeded` and `cancelled` are final, and a redrive resumes `failed`."""


@dataclasses.dataclass(frozen=True)
class ExecutionCounts:
    """Message counts. The first four are totals since the start, and the others describe the present."""

    published: int
    acknowledged: int
    failed_attempts: int
    discarded: int
    ready: int
    in_flight: int
    delayed: int
    in_handover: int
    dead: int
    consumers: int


@dataclasses.dataclass(frozen=True)
class RouteStatus(ExecutionCounts):
    """The counts of one route of an execution."""

    next: tuple[str, ...]
    """The routes to which this route's handlers have emitted or published messages."""


@dataclasses.dataclass(frozen=True)
class ExecutionStatus(ExecutionCounts):
    """The progress of an execution, or its summary once it has ended."""

    execution: str
    state: ExecutionState
    finished: bool
    """Whether the execution has ended, or is open and idle. Counts of zero do not imply it."""
    paused: bool
    abandoned: bool
    """Whether the execution can no longer succeed, for example because a dead letter was discarded."""
    completion_pending: bool
    """Whether the execution has a completion message that is not published yet."""
    deletion_pending: bool
    """Whether a service or broker may still hold messages of the cancelled execution."""
    started_at: datetime
    closed_at: datetime | None
    ended_at: datetime | None
    routes: Mapping[str, RouteStatus]
    """Up to 64 routes that have had a message, by name."""
    partial_reason: str
    """Why the counts may be wrong, or an empty string."""
    warnings: tuple[str, ...]
    """The conditions that keep the execution from finishing, such as a paused queue."""


def _counts(reply: dict[str, Any]) -> dict[str, int]:
    return {field.name: reply[field.name] for field in dataclasses.fields(ExecutionCounts)}


def parse_time(text: str) -> datetime:
    # Python 3.10 accepts neither the suffix Z nor a fraction of arbitrary length.
    text = re.sub(r"\.\d+", lambda fraction: fraction[0].ljust(7, "0")[:7], text)
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def _decode(reply: dict[str, Any]) -> ExecutionStatus:
    return ExecutionStatus(
        **_counts(reply),
        execution=reply["execution"],
        state=reply["state"],
        finished=reply["finished"],
        paused=reply.get("paused", False),
        abandoned=reply.get("abandoned", False),
        completion_pending=reply.get("completion_pending", False),
        deletion_pending=reply.get("deletion_pending", False),
        started_at=parse_time(reply["started_at"]),
        closed_at=parse_time(reply["closed_at"]) if "closed_at" in reply else None,
        ended_at=parse_time(reply["ended_at"]) if "ended_at" in reply else None,
        routes={r["route"]: RouteStatus(**_counts(r), next=tuple(r.get("next", ()))) for r in reply.get("routes", ())},
        partial_reason=reply.get("partial_reason", ""),
        warnings=tuple(reply.get("warnings", ())),
    )


def close_request(execution: str, on_success: Message | None, on_end: Message | None) -> dict[str, object]:
    """Validate the completion message, and return the body of a close request."""
    if on_success is not None and on_end is not None:
        raise invalid("both on_success and on_end are set: use only one")
    if (message := on_success if on_end is None else on_end) is None:
        return {}
    if not isinstance(message, Message):
        raise invalid(f"invalid completion message of type {type(message).__name__}: use waybill.Message")
    headers = propagate(dict(message._headers))
    match message.to._subject.split(".", 2):
        case ["queue", owner, route] if owner == execution:
            to = {"route": route}
        case ["job", namespace, queue]:
            to = {"queue": queue, "namespace": namespace, "function": headers.pop("Waybill-Function")}
        case _:
            raise invalid(f"invalid completion destination {message.to.name}: use a route of {execution}, or a job")
    data = base64.b64encode(message.data).decode()
    return {"completion": {**to, "data": data, "headers": headers, "always": on_end is not None}}


async def request(
    connection: Connection, verb: str, execution: str, body: object, timeout: float = _REQUEST_TIMEOUT, hold: float = 0
) -> ExecutionStatus:
    """Send a `status`, `close` or `cancel` request."""
    action = f"{'read the status of' if verb == 'status' else verb} execution {execution}"
    return _decode(await connection.request(f"execution.{verb}.{execution}", body, action, timeout, hold))


async def wait(connection: Connection, execution: str, timeout: float) -> ExecutionStatus:
    """Renew a long status request until the execution has finished. The timeout may be infinite."""
    deadline, remaining, counts = monotonic() + timeout, timeout, "its status is unknown"
    reported: tuple[str, ...] = ()
    while True:
        hold, limit = min(_HOLD, remaining), min(_REQUEST_TIMEOUT, remaining + _REPLY_MARGIN)
        try:
            status = await request(connection, "status", execution, {"wait_ms": math.ceil(hold * 1000)}, limit, hold)
            if status.finished:
                return status
            counts = (
                f"{status.ready} ready, {status.in_flight} in flight, "
                f"{status.delayed} delayed, {status.in_handover} in handover"
            )
            warnings = status.warnings
        except WaybillError as error:
            if connection.failure or not is_transient(error):
                raise
            warnings = (error.message,)
        await asyncio.sleep(min(_PAUSE, deadline - monotonic()))
        if (remaining := deadline - monotonic()) <= 0:
            summary = f"execution {execution} has not finished: {counts}"
            raise WaybillError(Code.TIMEOUT, "; ".join((summary, *warnings)))
        for warning in warnings:
            if warning not in reported:
                log.warning("the execution cannot finish yet: execution=%s reason=%s", execution, warning)
        reported = warnings
