"""Frames, which carry many deliveries or outcomes in one NATS message. See docs/development/sdk-protocol.md."""

from typing import NamedTuple

from waybill._wire._delivery import DEFAULT_PAYLOAD_LIMIT, Delivery
from waybill._wire._failure import STACK_SEPARATOR

VERSION = b"\x01"
FLAG_UNSAMPLED = 1
FLAG_FIFO = 2
FLAG_TRACED = 4
FLAG_EXECUTION = 8
FLAG_KEEPS_RESULTS = 16
FLAG_PAYLOAD_LIMIT = 32
FLAG_CONCURRENCY = 64
FLAG_REPORT_START = 128
FLAG_PREFETCHED = 256
FLAG_JOIN_ROUTE = 512
FLAG_STARTS_TRACE = 1024


class Outcome(NamedTuple):
    """The result of a delivery."""

    name: str
    error: str = ""
    retry_after_ms: int = 0
    follow_ups: bytes = b""
    """The frame of follow-ups of an acknowledgment, which must never be sent without it."""
    result: bytes = b""
    """The handler's output, which an acknowledgment must never be sent without either."""
    result_size: int = 0
    """The size of the output, even if `result` omits it."""


ACKNOWLEDGED = Outcome("acknowledged")
REVOKED = Outcome("revoked")
DECLINED = Outcome("declined")
TIMEOUT = Outcome("timeout")

# Signals are encoded like outcomes, but do not end a delivery.
HOLD, READY, OVERDUE, STARTED = Outcome("hold"), Outcome("ready"), Outcome("overdue"), Outcome("started")

Item = tuple[bytes, bytes, int, int, Delivery, int]
"""The subscription id, token, timeout in milliseconds, flags, content and default concurrency (or 0) of a delivery."""


def _number(data: bytes, at: int) -> tuple[int, int]:
    """Read a varint, and return it with the position that follows it."""
    value = data[at]
    if value < 0x80:
        return value, at + 1
    if (second := data[at + 1]) < 0x80:
        return value & 0x7F | second << 7, at + 2
    value &= 0x7F
    for shift in (7, 14, 21, 28, 35, 42, 49, 56, 63):
        at += 1
        value |= (data[at] & 0x7F) << shift
        if data[at] < 0x80:
            return value, at + 1
    raise ValueError("a number in the frame is too long")


def _bytes(data: bytes, at: int) -> tuple[bytes, int]:
    size = data[at]
    if size < 0x80:
        at += 1
    else:
        size, at = _number(data, at)
    return data[at : at + size], at + size


def decode_deliveries(data: bytes) -> tuple[int, list[Item]]:
    """Return the epoch and the items of a delivery frame. Raises ValueError if the frame is malformed."""
    if data[:1] != VERSION:
        raise ValueError("unknown frame version")
    try:
        epoch, at = _number(data, 1)
        return epoch, _decode_items(data, at)
    except IndexError:
        raise ValueError("the frame is truncated") from None


def _decode_items(data: bytes, at: int) -> list[Item]:
    items = []
    # Consecutive items mostly repeat the bytes before the token, the numbers and the suffix, which are decoded once.
    prefix = numbers = suffix = subscription = b""
    flags, execution, payload_limit, concurrency, join_route = _decode_suffix(suffix)
    item_size = token_size = attempt = generation = max_retries = timeout_ms = priority = 0
    length = len(data)
    while at < length:
        if not (prefix and data.startswith(prefix, at)):
            size, start = _number(data, at)
            subscription, token_at = _bytes(data, start)
            token_size, token_at = _number(data, token_at)
            prefix, item_size = data[at:token_at], start - at + size
        end = at + item_size
        at += len(prefix)
        token, at = data[at : at + token_size], at + token_size
        message_id, at = data[at : at + 16], at + 16
        if numbers and data.startswith(numbers, at):
            at += len(numbers)
        else:
            attempt, start = _number(data, at)
            generation, start = _number(data, start)
            max_retries, start = _number(data, start)
            timeout_ms, start = _number(data, start)
            priority, start = _number(data, start)
            numbers, at = data[at:start], start
        if data[at] or data[at + 1]:
            group, headers, at = _decode_group_and_headers(data, at)
        else:
            group, headers, at = "", {}, at + 2
        size, at = _number(data, at)
        body, at = data[at : at + size], at + size
        if not at <= end <= length:
            raise IndexError
        if data[at:end] != suffix:
            suffix = data[at:end]
            flags, execution, payload_limit, concurrency, join_route = _decode_suffix(suffix)
        delivery = Delivery(body, message_id, attempt, max_retries, generation, group, priority, headers)
        delivery.execution, delivery._payload_limit, delivery._join_route = execution, payload_limit, join_route
        items.append((subscription, token, timeout_ms, flags, delivery, concurrency))
        at = end
    return items


def _decode_suffix(data: bytes) -> tuple[int, str, int, int, str]:
    """Return the fields that can follow the body: flags, execution, payload limit, concurrency and join route."""
    flags, at = _number(data, 0) if data else (0, 0)
    execution, payload_limit, concurrency, join_route = b"", DEFAULT_PAYLOAD_LIMIT, 0, b""
    if flags & FLAG_EXECUTION:
        execution, at = _bytes(data, at)
    if flags & FLAG_PAYLOAD_LIMIT:
        payload_limit, at = _number(data, at)
    if flags & FLAG_CONCURRENCY:
        concurrency, at = _number(data, at)
    if flags & FLAG_JOIN_ROUTE:
        join_route, at = _bytes(data, at)
    if at > len(data):
        raise IndexError
    return flags, execution.decode(errors="replace"), payload_limit, concurrency, join_route.decode(errors="replace")


def _decode_group_and_headers(data: bytes, at: int) -> tuple[str, dict[str, str], int]:
    group, at = _bytes(data, at)
    count, at = _number(data, at)
    headers: dict[str, str] = {}
    for _ in range(count):
        name, at = _bytes(data, at)
        values, at = _number(data, at)
        for _ in range(values):
            value, at = _bytes(data, at)
            headers.setdefault(name.decode(errors="replace"), value.decode(errors="replace"))
    return group.decode(errors="replace"), headers, at


_LAST_BYTES = [bytes([value]) for value in range(0x80)]
_INNER_BYTES = [bytes([value | 0x80]) for value in range(0x80)]


def _encode_number(value: int) -> bytes:
    encoded = b""
    while value >= 0x80:
        encoded += _INNER_BYTES[value & 0x7F]
        value >>= 7
    return encoded + _LAST_BYTES[value]


def _encode_bytes(value: bytes) -> bytes:
    return _encode_number(len(value)) + value


def encode_outcome(token: bytes, outcome: Outcome, waited_us: int = 0, ran_us: int = 0) -> bytes:
    """Return one item of an outcome frame. It has the timings only if `ran_us` is positive."""
    if outcome is ACKNOWLEDGED:
        rest = b"\0\0\0\0" if ran_us else b""  # an empty outcome is an acknowledgment
    else:
        error, _, stack = outcome.error.partition(STACK_SEPARATOR)
        rest = _encode_bytes(outcome.name.encode()) + _encode_bytes(outcome.result or error.encode())
        rest += _encode_number(outcome.result_size or outcome.retry_after_ms)
        if (last := outcome.follow_ups or stack.encode()) or ran_us:
            rest += _encode_bytes(last)
    if ran_us:
        rest += _encode_number(waited_us) + _encode_number(ran_us)
    item = _encode_number(len(token)) + token + rest
    return _encode_number(len(item)) + item


def encode_follow_up(route: str, headers: dict[str, str], data: bytes) -> bytes:
    """Return one item of a follow-up frame."""
    pairs = b"".join(_encode_bytes(text.encode()) for header in headers.items() for text in header)
    return _encode_bytes(_encode_bytes(route.encode()) + _encode_number(len(headers)) + pairs + _encode_bytes(data))
