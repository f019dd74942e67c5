"""Coded errors, and the exceptions with which a handler selects an outcome."""

import enum
import json
import math
from datetime import timedelta

MAX_ERROR_BYTES = 8192
_YEAR = 365 * 24 * 3600

CLASS_PATH = "_waybill_class_path"
"""An attribute of a handler's exception. Its value replaces the name of the class in the stored error."""

IS_FINAL = "_waybill_is_final"
"""An attribute that makes a handler's exception of any class dead-letter its message, like `Reject`."""

Duration = float | timedelta
"""A number of seconds, or a `timedelta`."""


class Code(enum.StrEnum):
    """The class of an error. docs/reference/errors.md lists the remedy for each code."""

    CONFLICT = "CONFLICT"
    EXECUTION_CLOSED = "EXECUTION_CLOSED"
    FORBIDDEN = "FORBIDDEN"
    FUNCTION_FAILED = "FUNCTION_FAILED"
    FUNCTION_NOT_FOUND = "FUNCTION_NOT_FOUND"
    INTERNAL = "INTERNAL"
    INVALID_ARGS = "INVALID_ARGS"
    INVALID_FILTER = "INVALID_FILTER"
    INVALID_NAME = "INVALID_NAME"
    LIMIT_EXCEEDED = "LIMIT_EXCEEDED"
    NOT_FOUND = "NOT_FOUND"
    OBSERVER_ID_CONFLICT = "OBSERVER_ID_CONFLICT"
    OBSERVER_NOT_ACTIVE = "OBSERVER_NOT_ACTIVE"
    PAYLOAD_TOO_LARGE = "PAYLOAD_TOO_LARGE"
    QUOTA_EXCEEDED = "QUOTA_EXCEEDED"
    RESERVED_HEADER = "RESERVED_HEADER"
    TIMEOUT = "TIMEOUT"
    UNAUTHENTICATED = "UNAUTHENTICATED"
    UNAVAILABLE = "UNAVAILABLE"
    UNSUPPORTED = "UNSUPPORTED"

    @classmethod
    def _missing_(cls, value: object) -> Code:
        return cls.INTERNAL  # a code of a later protocol version


_HTTP_STATUS = {
    400: (Code.INVALID_ARGS, Code.INVALID_NAME, Code.INVALID_FILTER, Code.RESERVED_HEADER),
    401: (Code.UNAUTHENTICATED,),
    403: (Code.FORBIDDEN,),
    404: (Code.NOT_FOUND, Code.FUNCTION_NOT_FOUND),
    409: (Code.CONFLICT, Code.OBSERVER_ID_CONFLICT, Code.OBSERVER_NOT_ACTIVE),
    410: (Code.EXECUTION_CLOSED,),
    413: (Code.PAYLOAD_TOO_LARGE,),
    429: (Code.QUOTA_EXCEEDED, Code.LIMIT_EXCEEDED),
    501: (Code.UNSUPPORTED,),
    502: (Code.FUNCTION_FAILED,),
    503: (Code.UNAVAILABLE,),
    504: (Code.TIMEOUT,),
}


class WaybillError(Exception):
    """An error with a `code` and a `message`. A function handler can raise it to send that code to its caller."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(code, message)
        self.code = Code(code)
        self.message = message

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


class Reject(Exception):
    """Raised by a handler to dead-letter its message immediately, with this exception's text."""


class Incompatible(Exception):
    """Hands a message back without consuming an attempt, because this worker cannot decode its arguments."""


class RetryAfter(Exception):
    """Raised by a handler to fail the attempt and delay the next one by at least `delay` seconds.

    The mesh caps the delay at one hour, or at the subscription's backoff if that is longer.
    """

    def __init__(self, delay: Duration, message: str = "retry requested") -> None:
        super().__init__(delay, message)
        self.delay = check_seconds("retry delay", delay, minimum=0)
        self.message = message

    def __str__(self) -> str:
        return self.message


class Snooze(Exception):
    """Raised by a handler to deliver its message again after `delay` seconds, without consuming an attempt.

    The mesh uses at least 0.1 s and at most one year. The message keeps its position in a FIFO group.
    """

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self.delay = check_seconds("snooze delay", delay, minimum=0)

    def __str__(self) -> str:
        return f"snoozed for {self.delay:g}s"


class Outcome(enum.Enum):
    """A value that a handler returns to select what happens to its message. A returned exception counts as raised."""

    ACKNOWLEDGED = "acknowledged"
    """Removes the message, like any other return value."""
    FAILED = "failed"
    """Retries the message after the backoff, or dead-letters it after its last attempt."""
    REJECTED = "rejected"
    """Dead-letters the message immediately."""


def check_returned(value: object) -> object:
    """Return a handler's result, or raise the failure that the handler has returned."""
    if isinstance(value, BaseException) or (isinstance(value, type) and issubclass(value, BaseException)):
        raise value
    if not isinstance(value, Outcome):
        return value
    if value is Outcome.FAILED:
        raise RetryAfter(0, "the handler returned FAILED")
    if value is Outcome.REJECTED:
        raise Reject("the handler returned REJECTED")
    return None


class Cancelled(BaseException):
    """Raised by `raise_if_cancelled` to end a `def` handler that was cancelled.

    Like `asyncio.CancelledError`, it is not an `Exception`, so that `except Exception` does not catch it.
    """


def invalid(message: str) -> WaybillError:
    return WaybillError(Code.INVALID_ARGS, message)


def closed() -> WaybillError:
    return WaybillError(Code.UNAVAILABLE, "the client is closed")


def is_transient(error: WaybillError) -> bool:
    """Report whether a failover may have caused the error."""
    return error.code in (Code.UNAVAILABLE, Code.TIMEOUT)


def check_seconds(option: str, duration: object, minimum: float = 0.001, years: int = 10) -> float:
    """Validate a `Duration`, and return its seconds."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not minimum <= seconds <= years * _YEAR:
        limits = f"from {minimum:g} to {'one year' if years == 1 else 'ten years'}"
        raise invalid(f"invalid {option} {duration!r:.80}: must be a number of seconds {limits}, or such a timedelta")
    return seconds


def milliseconds(option: str, duration: object, minimum: float = 0.001, years: int = 10) -> int:
    """Validate a `Duration`, and round it up to milliseconds."""
    return math.ceil(round(check_seconds(option, duration, minimum, years) * 1000, 6))


def error_text(error: BaseException) -> str:
    """Return the text of a handler's exception as the mesh stores it."""
    try:
        text = str(error)
    except Exception:
        text = ""
    if path := vars(error).get(CLASS_PATH):
        text = f"{path}: {text}".removesuffix(": ")
    elif not text:
        text = type(error).__name__
    elif not isinstance(error, (Reject, RetryAfter, Incompatible, WaybillError)):
        text = f"{type(error).__name__}: {text}"
    return text.encode(errors="replace")[:MAX_ERROR_BYTES].decode(errors="ignore")


def decode_reply(body: bytes) -> object:
    """Return the JSON value of a reply, or None if the reply is not JSON."""
    try:
        return json.loads(body.decode())
    except ValueError:
        return None


def error_in(reply: object) -> WaybillError | None:
    """Return the error that a decoded reply reports, if any."""
    if isinstance(reply, dict) and "error" in reply and "code" in reply:
        return WaybillError(Code(reply["code"]), str(reply.get("message", "")))
    return None


def encode_error(error: WaybillError) -> tuple[bytes, dict[str, str]]:
    """Return the body and headers of an error reply."""
    status = next((status for status, codes in _HTTP_STATUS.items() if error.code in codes), 500)
    message = error.message[:MAX_ERROR_BYTES].encode(errors="replace").decode()
    jetstream_error = {"code": status, "description": f"{error.code}: {message}"}
    body = {"error": jetstream_error, "code": error.code, "message": message}
    summary = " ".join(message[:256].split())
    return json.dumps(body).encode(), {"Nats-Service-Error": summary, "Nats-Service-Error-Code": str(status)}
