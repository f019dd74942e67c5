"""Reading, closing, signalling, cancelling and waiting for an execution."""

import base64
import dataclasses
import json
import secrets
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal

from waybill._client._wait import Wait
from waybill._wire import _names
from waybill._wire._connection import Connection
from waybill._wire._errors import Code, WaybillError, invalid
from waybill._wire._message import Job, Message, Queue, encode_end_job
from waybill._wire._run_end import RunEnd

_REQUEST_TIMEOUT = 25
_MAX_SIGNAL_BYTES = 16 << 10

ExecutionState = Literal["open", "running", "succeeded", "failed", "cancelled"]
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
    max_failed: int = 0
    """The route's failure budget. The summary of an ended execution omits it."""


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
class AwaitedSignal:
    """A message that is held until a signal."""

    name: str
    route: str
    deadline: datetime | None = None
    """When the message is released without the signal, or None if the wait has no timeout."""


@dataclasses.dataclass(frozen=True)
class StageProgress:
    """The latest progress that a running handler of a run has reported."""

    route: str
    message_id: str
    value: Any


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
    resumable_until: datetime | None = None
    """When a failed execution loses its results and waiting messages. None if a redrive or skip cannot resume it."""
    waits_for: tuple[str, ...] = ()
    """What delays the execution: `worker`, `broker`, `pause`, `rate`, `concurrency`, `signal`, `room` or a new one."""
    memory_bytes: int = 0
    """The estimated part of the memory quota that the execution holds."""
    storage_bytes: int = 0
    """The estimated part of the storage quota that the execution holds."""
    application: str = ""
    """The application that owns the execution: the text before the first dot of its first route."""
    user: str = ""
    """The user whose share holds the execution. It is empty on a mesh without authentication."""
    can_rerun: bool = False
    """Whether the execution was created by a start, whose input is stored."""
    rerun_of: str = ""
    trace_id: str = ""
    joins: tuple[JoinStatus, ...] = ()
    """Up to 20 waiting joins, first those with failed items."""
    signals: tuple[AwaitedSignal, ...] = ()
    """Up to 20 messages that wait for a signal."""
    failures: tuple[FailedItem, ...] = ()
    """Up to 20 failed items, first those that are not skipped."""
    input: tuple[StageMessage, ...] = ()
    """Set only by `Run.status(input=True)`, like `final`."""
    final: StageMessage | None = None
    untaken_signals: dict[str, int] = dataclasses.field(default_factory=dict)
    """The number of signals that no wait has taken or read, for up to 20 names."""
    duplicate: bool = False
    """Set only in the reply to a signal that the execution already had."""
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict)
    state_value: Any = None
    """The JSON value that the run's handlers have last set with `set_state`, or None."""
    progress: tuple[StageProgress, ...] = ()
    """Up to 10 running handlers that have reported progress, oldest first."""
    _result: bytes = dataclasses.field(default=b"", repr=False)


def _fields(kind: Any, reply: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a reply that a dataclass has, with times and payloads decoded."""
    fields = {field.name: reply[field.name] for field in dataclasses.fields(kind) if field.name in reply}
    for name, value in fields.items():
        if name.endswith(("_at", "_until")) or name == "deadline":
            fields[name] = datetime.fromisoformat(value)
        elif name == "data":
            fields[name] = base64.b64decode(value)
        elif name in ("next", "waits_for", "warnings"):
            fields[name] = tuple(value)
    return fields


def _decode_route(reply: dict[str, Any]) -> RouteStatus:
    fields = {"next": (), **_fields(RouteStatus, reply)}
    return RouteStatus(**fields, handler_seconds=reply.get("handler_ms", 0) / 1000)


def _decode(reply: dict[str, Any]) -> ExecutionStatus:
    fields: dict[str, Any] = dict.fromkeys(("paused", "abandoned", "deletion_pending"), False)
    fields |= {
        "closed_at": None,
        "ended_at": None,
        "partial_reason": "",
        "warnings": (),
        **_fields(ExecutionStatus, reply),
    }
    fields["routes"] = {route["route"]: _decode_route(route) for route in reply.get("routes", ())}
    for name, kind in (
        ("joins", JoinStatus),
        ("signals", AwaitedSignal),
        ("failures", FailedItem),
        ("input", StageMessage),
        ("progress", StageProgress),
    ):
        fields[name] = tuple(kind(**_fields(kind, item)) for item in reply.get(name, ()))
    if final := reply.get("final"):
        fields["final"] = StageMessage(**_fields(StageMessage, final))
    return ExecutionStatus(**fields, _result=base64.b64decode(reply.get("result", "")))


def decode_end(data: bytes) -> RunEnd:
    """Decode the payload of an `on_end` job, and ignore the fields that later releases add."""
    return RunEnd(**_fields(RunEnd, json.loads(data)))


def check_ending(execution: str, final: object, on_end: object) -> None:
    """Validate the final stage and the `on_end` job that a caller of the plain client has passed."""
    if final is not None:
        if not isinstance(final, Message):
            raise invalid(
                f"invalid final of type {type(final).__name__}: pass a waybill.Message, or use App.close_execution"
            )
        if not isinstance(final.to, Queue) or final.to._shard_key != execution:
            raise invalid(f"invalid destination {final.to.name} of the final stage: use a route of {execution}")
    if on_end is not None and not (isinstance(on_end, Message) and isinstance(on_end.to, Job)):
        raise invalid("invalid on_end: pass a waybill.Job, or a Message to one; it receives a RunEnd")


def _traced(message: Message, trace: Mapping[str, str]) -> dict[str, str]:
    return dict(message._headers) if "traceparent" in message._headers else {**trace, **message._headers}


def encode_stage(message: Message, trace: Mapping[str, str]) -> dict[str, object]:
    """Return the wire form of an input or a final stage."""
    route = message.to.name.rpartition("/")[2]
    return {"route": route, "data": base64.b64encode(message.data).decode(), "headers": _traced(message, trace)}


def encode_ending(final: Message | None, on_end: Message | None, trace: Mapping[str, str]) -> dict[str, object]:
    """Return the fields that a start request and a close request have in common."""
    fields: dict[str, object] = {"final": encode_stage(final, trace)} if final else {}
    if on_end:
        fields["on_end"] = encode_end_job(on_end, _traced(on_end, trace))
    return fields


def encode_signal(name: str, value: object, id: str | None = None, replace: bool = False) -> dict[str, object]:
    """Validate a signal, and return the fields of its request."""
    _names.signal(name)
    if value is None:
        raise invalid(f"invalid value None of the signal {name!r}: pass another JSON value, or omit it to send True")
    try:
        text = json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
    except (TypeError, ValueError) as error:
        raise invalid(f"invalid value of the signal {name!r}: {error}; convert it to JSON's own types") from None
    if (size := len(text.encode(errors="surrogatepass"))) > _MAX_SIGNAL_BYTES:
        text = f"the signal's value of {size} bytes exceeds the limit of {_MAX_SIGNAL_BYTES}: send a reference to it"
        raise WaybillError(Code.PAYLOAD_TOO_LARGE, text)
    fields = {"name": name, "value": value}
    if id is not None:
        # JSON would give ids with different lone surrogates the same value.
        if (
            not isinstance(id, str)
            or not 0 < len(id.encode(errors="ignore")) == len(id.encode(errors="replace")) <= 256
        ):
            raise invalid(f"invalid id {id!r:.80} of the signal {name!r}: pass a str of 1 to 256 bytes in UTF-8")
        fields["id"] = id
    if not isinstance(replace, bool):
        raise invalid(f"invalid replace {replace!r:.80}: pass True or False")
    return fields | {"replace": True} if replace else fields


async def request(
    connection: Connection, verb: str, execution: str, body: object, timeout: float = _REQUEST_TIMEOUT, hold: float = 0
) -> ExecutionStatus:
    """Send a `start`, `status`, `close`, `signal` or `cancel` request."""
    action = f"{'read the status of' if verb == 'status' else verb} execution {execution}"
    headers = {"X-Waybill-Request-Id": secrets.token_hex()} if verb == "signal" else None
    operation = f"execution.{verb}.{execution}"
    return _decode(await connection.request(operation, body, action, timeout, hold, headers=headers))


async def skip(connection: Connection, execution: str, actor: str, selection: dict[str, object]) -> ExecutionStatus:
    """Send a skip request. One for all items is not repeated without a reply, because a copy would skip later ones."""
    hold = _REQUEST_TIMEOUT if "all" in selection else 0
    body, action = {**selection, "actor": actor}, f"skip items of execution {execution}"
    return _decode(await connection.request(f"execution.skip.{execution}", body, action, _REQUEST_TIMEOUT, hold))


async def wait(connection: Connection, wait: Wait, **fields: bool) -> ExecutionStatus:
    """Return the status of an execution once it has finished, or raise TIMEOUT."""
    status = await wait.run(
        connection,
        _REQUEST_TIMEOUT,
        lambda wait_ms, timeout, hold: request(
            connection, "status", wait.id, {"wait_ms": wait_ms, **fields}, timeout, hold
        ),
    )
    if status and status.finished:
        return status
    causes = ["its status is unknown"]
    if status:
        counts = f"{status.ready} ready, {status.in_flight} in flight"
        causes = [
            f"{counts}, {status.delayed} delayed, {status.in_handover} in handover",
            *dict.fromkeys(f"it waits for the signal {signal.name!r}" for signal in status.signals),
        ]
    raise WaybillError(Code.TIMEOUT, f"execution {wait.id} has not finished: {'; '.join([*causes, *wait.warnings])}")
