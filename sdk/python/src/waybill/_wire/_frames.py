"""Frames, which carry many deliveries or outcomes in one NATS message. See docs/reference/protocol.md."""

from __future__ import annotations

from typing import NamedTuple

from waybill._wire._delivery import Delivery
from waybill._wire._failure import STACK_SEPARATOR

VERSION = b"\x01"
FLAG_UNSAMPLED = 1
FLAG_FIFO = 2
FLAG_TRACED = 4
FLAG_EXECUTION = 8
FLAG_KEEPS_RESULTS = 16
FLAG_PAYLOAD_LIMIT = 32
FLAG_CAN_SNOOZE = 64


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
HOLD, READY, OVERDUE = Outcome("hold"), Outcome("ready"), Outcome("overdue")

Item = tuple[bytes, bytes, int, int, Delivery]
"""The subscription id, token, timeout in milliseconds, flags and content of one delivery."""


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
    # Consecutive items mostly repeat the bytes before the token and the numbers, which are then decoded only once.
    prefix = numbers = subscription = b""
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
        flags = data[at] if at < end else 0  # the known flags are in the first byte
        delivery = Delivery(body, message_id, attempt, max_retries, generation, group, priority, headers)
        if flags & (FLAG_EXECUTION | FLAG_PAYLOAD_LIMIT) and _decode_optional_fields(data, at, delivery) > end:
            raise IndexError
        items.append((subscription, token, timeout_ms, flags, delivery))
        at = end
    return items


def _decode_optional_fields(data: bytes, at: int, delivery: Delivery) -> int:
    """Read the flags and the fields that they announce, and return the position that follows them."""
    flags, at = _number(data, at)
    if flags & FLAG_EXECUTION:
        execution, at = _bytes(data, at)
        delivery.execution = execution.decode(errors="replace")
    if flags & FLAG_PAYLOAD_LIMIT:
        delivery._payload_limit, at = _number(data, at)
    return at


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


def _encode_number(value: int) -> bytes:
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _encode_bytes(value: bytes) -> bytes:
    return _encode_number(len(value)) + value


def encode_outcome(token: bytes, outcome: Outcome) -> bytes:
    """Return one item of an outcome frame."""
    if outcome is ACKNOWLEDGED and len(token) < 0x7F:
        return b"%c%c%b" % (len(token) + 1, len(token), token)
    error, _, stack = outcome.error.partition(STACK_SEPARATOR)
    fields = (token, outcome.name.encode(), outcome.result or error.encode())
    item = b"".join(map(_encode_bytes, fields)) + _encode_number(outcome.result_size or outcome.retry_after_ms)
    last = outcome.follow_ups or stack.encode()
    return _encode_bytes(item + _encode_bytes(last) if last else item)


def encode_follow_up(route: str, headers: dict[str, str], data: bytes) -> bytes:
    """Return one item of a follow-up frame."""
    pairs = b"".join(_encode_bytes(text.encode()) for header in headers.items() for text in header)
    return _encode_bytes(_encode_bytes(route.encode()) + _encode_number(len(headers)) + pairs + _encode_bytes(data))
