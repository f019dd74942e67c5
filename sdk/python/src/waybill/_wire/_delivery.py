"""The arguments of handlers."""

import json
import threading
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, Protocol, Unpack

from waybill._wire import _labels
from waybill._wire._errors import Cancelled, Code, Duration, Outcome, WaybillError, invalid
from waybill._wire._message import PublishOptions, Signal

CancelReason = Literal["timeout", "shutdown", "revoked", "cancelled"]
"""Why a handler was cancelled: its timeout expired, the drain timeout expired, its delivery was reassigned, or an
operator cancelled its message."""

DEFAULT_PAYLOAD_LIMIT = 1 << 20

_EVENT_LOCK = threading.Lock()
_MAX_PROGRESS_BYTES = 4096
_MAX_STATE_BYTES = 1024


class HandlerProcess(Protocol):
    """The process in which the worker command runs a handler."""

    def cancel(self) -> None: ...
    def withdraw_successors(self) -> None: ...
    def capture_stack(self, on_stack: Callable[[str], None]) -> None: ...
    def handler_seconds(self) -> float: ...


class FollowUpBuffer(Protocol):
    """Collects the follow-ups of one attempt. The client's `FollowUps` implements it."""

    def add(self, route: str, data: bytes | str, options: PublishOptions, payload_limit: int) -> None: ...
    def join(
        self, route: str, data: bytes, options: PublishOptions, payload_limit: int, signal: Signal | None
    ) -> AbstractContextManager[None]: ...
    def set_state(self, route: str, data: bytes) -> None: ...
    def arguments(self) -> tuple[str, bytes, int, str]: ...
    def usage(self) -> tuple[int, int]: ...
    def payloads(self) -> set[bytes]: ...
    def take(self, publish: Callable[[Any], None] | None = None) -> bytes: ...
    def adopt(self, frame: bytes) -> None: ...


class Input:
    """The payload and the cancellation state that `Delivery` and `Call` have in common."""

    __slots__ = ("_event", "_process", "_reason", "data")

    data: bytes
    """The payload."""
    _reason: CancelReason | None
    _event: threading.Event | None
    _process: HandlerProcess | None  # runs the handler, under the worker command

    def json(self) -> Any:
        """Decode the payload as JSON. Raises ValueError if it is malformed."""
        return json.loads(self.data)

    @property
    def cancel_reason(self) -> CancelReason | None:
        """Why the handler should stop, or None. An `async def` handler also receives `asyncio.CancelledError`."""
        return self._reason

    def raise_if_cancelled(self) -> None:
        """Raise `Cancelled` if the handler should stop. A long-running `def` handler should call this regularly."""
        if self._reason:
            raise Cancelled(self._reason)

    def wait_cancelled(self, timeout: Duration | None = None) -> bool:
        """Block until the handler is cancelled or `timeout` seconds have passed, and report whether it is cancelled."""
        with _EVENT_LOCK:
            event = self._event = self._event or threading.Event()
        seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        return self._reason is not None or event.wait(seconds)

    def _cancel(self, reason: CancelReason) -> None:
        self._reason = reason
        if self._event:
            self._event.set()
        if self._process:
            self._process.cancel()


class Delivery(Input):
    """One attempt to process a message. To test a handler, pass it `Delivery(b"payload")`."""

    __slots__ = (
        "_follow_ups",
        "_function",
        "_id",
        "_join_route",
        "_keeps_result",
        "_labels",
        "_on_progress",
        "_payload_limit",
        "_timeout",
        "attempt",
        "execution",
        "expires_at",
        "generation",
        "group",
        "headers",
        "max_retries",
        "priority",
        "route",
        "topic",
    )

    def __init__(
        self,
        data: bytes,
        raw_id: bytes = bytes(16),
        attempt: int = 1,
        max_retries: int = 3,
        generation: int = 0,
        group: str = "",
        priority: int = 0,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self.data = data
        self._reason = self._event = self._process = None
        self._id = raw_id
        self._function = ""  # of a job, for logs
        self.attempt = attempt
        """The attempt number. It starts at 1, and a redrive resets it."""
        self.max_retries = max_retries
        """The number of failed attempts after which the message is dead-lettered."""
        self.generation = generation
        """The number of times the message was redriven."""
        self.group = group
        self.priority = priority
        self.expires_at: datetime | None = None
        """The time by which the first attempt had to start. Retries are delivered after that time too."""
        if headers and "Waybill-Expires-At" in headers:
            headers = dict(headers)  # a publish would refuse the header if the handler forwarded it
            with suppress(ValueError, OverflowError, OSError):  # another program may have written it
                self.expires_at = datetime.fromtimestamp(int(headers.pop("Waybill-Expires-At")) / 1000, UTC)
        self._labels = ""
        if headers and _labels.HEADER in headers:
            headers = dict(headers)
            self._labels = headers.pop(_labels.HEADER)
        self.headers = {} if headers is None else headers
        """The message's headers. Names are case-sensitive."""
        self.execution = ""
        self.route = ""
        self.topic = ""
        """Set instead of `route` for a topic message."""
        self._follow_ups: FollowUpBuffer | None = None
        self._payload_limit = DEFAULT_PAYLOAD_LIMIT
        self._keeps_result = False
        self._join_route = ""  # set if only the message of a join needs the result
        self._timeout = 0.0
        self._on_progress: Callable[[str], None] | None = None

    def emit(self, route: str, data: bytes | str, **options: Unpack[PublishOptions]) -> None:
        """Add a follow-up: a message to a route of this execution that is stored only if this attempt succeeds.

        It buffers the message until the handler returns, and never blocks. Raises PAYLOAD_TOO_LARGE if the follow-ups
        would exceed the limit for one handler, UNSUPPORTED for a job or topic message, and INVALID_ARGS after the
        attempt has failed. An error does not affect earlier follow-ups. After the handler has succeeded, the call
        blocks like a publish, and the mesh stores the message as a dead letter of the execution.
        """
        self._buffer().add(route, data, options, self._payload_limit)

    def _join(
        self, route: str, data: bytes, options: PublishOptions, signal: Signal | None = None
    ) -> AbstractContextManager[None]:
        return self._buffer().join(route, data, options, self._payload_limit, signal)

    def _buffer(self) -> FollowUpBuffer:
        if self._follow_ups is None:
            raise WaybillError(
                Code.UNSUPPORTED, "the message is not from a route of an execution: publish instead of emitting"
            )
        return self._follow_ups

    def set_progress(self, value: object) -> None:
        """Make a JSON value the `progress` in the message's status. It never blocks, and any thread can call it.

        At most ten values a second are sent, including the latest. Raises INVALID_ARGS if the value has no JSON
        encoding, and PAYLOAD_TOO_LARGE above 4 KiB. It has no effect after the handler has ended.
        """
        encoded = _encode_json("progress", value, _MAX_PROGRESS_BYTES)
        if report := self._on_progress:
            report(encoded)

    def set_state(self, value: object) -> None:
        """Make a JSON value the `state_value` in the status of the run, if and only if this attempt succeeds.

        It replaces the previous value, so of concurrent handlers the last to finish decides. It never blocks. Raises
        PAYLOAD_TOO_LARGE above 1 KiB, UNSUPPORTED for a job or topic message, and INVALID_ARGS if the value has no JSON
        encoding or the handler has ended.
        """
        if not self.route:
            raise WaybillError(Code.UNSUPPORTED, "only a stage can set a state: use set_progress in a job")
        self._set_state(_encode_json("state", value, _MAX_STATE_BYTES).encode())

    def _set_state(self, data: bytes) -> None:
        self._buffer().set_state(self.route, data)

    @property
    def labels(self) -> dict[str, str]:
        """The labels of the message or of its run."""
        return _labels.decode(self._labels)

    @property
    def id(self) -> str:
        """The message id. It stays the same across attempts and redrives."""
        digits = self._id.hex()
        return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"

    @property
    def receipt(self) -> str:
        """The receipt that the publisher of a job has set, or an empty string."""
        return self.headers.get("Waybill-Receipt", "")

    def __repr__(self) -> str:
        return f"<Delivery {self.id} attempt {self.attempt}>"


def _encode_json(what: str, value: object, limit: int) -> str:
    try:
        encoded = json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
        size = len(encoded.encode())
    except (TypeError, ValueError) as error:
        raise invalid(f"invalid {what}: {error}") from None
    if size > limit:
        text = f"the {what} of {size} bytes exceeds the limit of {limit}: report a summary"
        raise WaybillError(Code.PAYLOAD_TOO_LARGE, text)
    return encoded


class Call(Input):
    """One invocation of a function. To test a handler, pass it `Call(b"input")`."""

    __slots__ = ("job",)

    def __init__(self, data: bytes, job: Delivery | None = None) -> None:
        self.data = data
        self._reason = self._event = self._process = None
        self.job = job
        """The delivery of the job or observed message, or None for a direct call."""

    def _cancel(self, reason: CancelReason) -> None:
        super()._cancel(reason)
        if self.job:
            self.job._cancel(reason)


Handler = Callable[[Delivery], object]
"""A `def` or `async def` function that processes a delivery. If the queue keeps results, it returns the result as
`bytes` or `str`, or None."""

_Output = bytes | str | None | Outcome | Exception

FunctionHandler = Callable[[Call], _Output | Awaitable[_Output]]
"""A `def` or `async def` function that returns the output of a call or the result of a job."""
