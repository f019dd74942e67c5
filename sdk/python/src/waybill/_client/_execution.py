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
"""The state of an execution. `succeeded` and `cancelled` are final, and a redrive or skip resumes `failed`."""


@dataclasses.dataclass(frozen=True)
class ExecutionCounts:
    """Message counts. The first four and `skipped` are totals since the start, and the others describe the present."""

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
    _: dataclasses.KW_ONLY
    skipped: int = 0
    """The failed items for which no join waits anymore."""
    held: int = 0
    """The messages of waiting joins, which are not published yet."""
    failed: int = 0
    """The failed items that wait for a redrive or a skip."""


@dataclasses.dataclass(frozen=True)
class RouteStatus(ExecutionCounts):
    """The counts of one route of an execution."""

    next: tuple[str, ...]
    """The routes to which this route's handlers have emitted or published messages."""
    first_started_at: datetime | None = None
    last_finished_at: datetime | None = None
    handler_seconds: float = 0
    """The total duration of the acknowledged attempts."""
    waits_for: tuple[str, ...] = ()
    """The routes whose backlog pauses this route's deliveries. See the option `backpressure`."""


@dataclasses.dataclass(frozen=True)
class StageMessage:
    """An input or the final stage of a run, as it was sent."""

    route: str
    data: bytes = b""
    headers: Mapping[str, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class JoinStatus:
    """A message that is held until the members of its join have finished."""

    route: str
    message_id: str = ""
    final: bool = False
    """Whether the message is the final stage."""
    pending: Mapping[str, int] = dataclasses.field(default_factory=dict)
    """The members that have neither finished nor failed, by route. An inner join counts as one."""
    failed: int = 0
    """The members that wait for a redrive or a skip."""
    skipped: int = 0
    """The skipped items, including those of inner joins."""
    results: int = 0


@dataclasses.dataclass(frozen=True)
class FailedItem:
    """A message of an execution that has ended without an acknowledgment or a replacement."""

    route: str
    kind: str
    """`dead`, `expired`, `cancelled` or `lost`. Later releases may add values."""
    message_id: str = ""
    """Empty if the id was lost with the message."""
    error: str = ""
    """The start of a dead letter's error."""
    skipped: bool = False
    final: bool = False
    """Whether the item is the final stage, which cannot be skipped."""


@dataclasses.dataclass(frozen=True)
class ExecutionStatus(ExecutionCounts):
    """The progress of an execution, or its summary once it has ended."""

    execution: str
    state: ExecutionState
    finished: bool
    """Whether the execution has ended, or is open and idle. Counts of zero do not imply it."""
    paused: bool
    abandoned: bool
    """Whether redrives cannot make the execution succeed, as after a discard. A skip still may."""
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
    reason: str = ""
    """Why it has failed (`failed_items`, `quota`) or was cancelled (`deadline`, `requested`). More may be added."""
    cause: str = ""
    """Describes the `reason` for people."""
    deadline: datetime | None = None
    kept_until: datetime | None = None
    """When the id, input and result of an ended execution expire."""
    max_failed: int = 0
    can_rerun: bool = False
    """Whether the execution was created by a start, whose input is stored."""
    rerun_of: str = ""
    trace_id: str = ""
    joins: tuple[JoinStatus, ...] = ()
    """Up to 20 waiting joins, first those with failed items."""
    failures: tuple[FailedItem, ...] = ()
    """Up to 20 failed items, first those that are not skipped."""
    input: tuple[StageMessage, ...] = ()
    """Set only by `Run.status(input=True)`, like `final`."""
    final: StageMessage | None = None
    _result: bytes = dataclasses.field(default=b"", repr=False)


def parse_time(text: str) -> datetime:
    # Python 3.10 accepts neither the suffix Z nor a fraction of arbitrary length.
    text = re.sub(r"\.\d+", lambda fraction: fraction[0].ljust(7, "0")[:7], text)
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def _fields(kind: Any, reply: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a reply that a dataclass has, with times and payloads decoded."""
    fields = {field.name: reply[field.name] for field in dataclasses.fields(kind) if field.name in reply}
    for name, value in fields.items():
        if name.endswith("_at") or name in ("deadline", "kept_until"):
            fields[name] = parse_time(value)
        elif name == "data":
            fields[name] = base64.b64decode(value)
    return fields


def _decode_route(reply: dict[str, Any]) -> RouteStatus:
    fields = _fields(RouteStatus, reply)
    fields["next"] = tuple(reply.get("next", ()))
    fields["waits_for"] = tuple(reply.get("waits_for", ()))
    return RouteStatus(**fields, handler_seconds=reply.get("handler_ms", 0) / 1000)


def _decode(reply: dict[str, Any]) -> ExecutionStatus:
    fields: dict[str, Any] = dict.fromkeys(("paused", "abandoned", "completion_pending", "deletion_pending"), False)
    fields |= {"closed_at": None, "ended_at": None, "partial_reason": "", **_fields(ExecutionStatus, reply)}
    fields["routes"] = {route["route"]: _decode_route(route) for route in reply.get("routes", ())}
    fields["warnings"] = tuple(reply.get("warnings", ()))
    for name, kind in ("joins", JoinStatus), ("failures", FailedItem), ("input", StageMessage):
        fields[name] = tuple(kind(**_fields(kind, item)) for item in reply.get(name, ()))
    if final := reply.get("final"):
        fields["final"] = StageMessage(**_fields(StageMessage, final))
    return ExecutionStatus(**fields, _result=base64.b64decode(reply.get("result", "")))


def close_request(execution: str, on_success: Message | None, on_end: Message | None) -> dict[str, Any]:
    """Validate the completion message, and return the body of a close request without the message's data."""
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
    return {"completion": {**to, "headers": headers, "always": on_end is not None}}


async def request(
    connection: Connection, verb: str, execution: str, body: object, timeout: float = _REQUEST_TIMEOUT, hold: float = 0
) -> ExecutionStatus:
    """Send a `start`, `status`, `close` or `cancel` request."""
    action = f"{'read the status of' if verb == 'status' else verb} execution {execution}"
    return _decode(await connection.request(f"execution.{verb}.{execution}", body, action, timeout, hold))


async def skip(connection: Connection, execution: str, actor: str, selection: dict[str, object]) -> ExecutionStatus:
    """Send a skip request. One for all items is not repeated without a reply, because a copy would skip later ones."""
    hold = _REQUEST_TIMEOUT if "all" in selection else 0
    body, action = {**selection, "actor": actor}, f"skip items of execution {execution}"
    return _decode(await connection.request(f"execution.skip.{execution}", body, action, _REQUEST_TIMEOUT, hold))


async def wait(connection: Connection, execution: str, timeout: float, **fields: bool) -> ExecutionStatus:
    """Renew a long status request until the execution has finished. The timeout may be infinite."""
    deadline, remaining, counts = monotonic() + timeout, timeout, "its status is unknown"
    reported: tuple[str, ...] = ()
    while True:
        hold, limit = min(_HOLD, remaining), min(_REQUEST_TIMEOUT, remaining + _REPLY_MARGIN)
        try:
            body = {"wait_ms": math.ceil(hold * 1000), **fields}
            status = await request(connection, "status", execution, body, limit, hold)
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
