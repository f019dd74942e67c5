"""The requests and replies between the worker and a handler process.

They are tuples of built-in values, because pickling an instance of a class costs more than an empty handler.
"""

import operator
import pickle
import struct
from typing import Any, BinaryIO

from opentelemetry import baggage, context, trace

from waybill._client._consumer import Unencodable
from waybill._client._follow_ups import FollowUps
from waybill._wire._delivery import Delivery
from waybill._wire._failure import Failure

Request = tuple[int, float, str, Delivery]
"""The number of a run in its process, its start-by time or 0, its handler's label and its delivery."""

_Trace = tuple[int, int, int, list[tuple[str, str]], dict[str, object]]
"""A trace id, a span id, their flags and state, and the baggage. Headers would cost more than an empty handler."""

Reply = tuple[int, bytes | Unencodable | Failure | None, bytes, float, bool]
"""The number of a run, its result, the frame of its follow-ups, its duration in seconds, and whether the process has
reached a limit and starts no further run. The result is None if the process has skipped the run."""

_LENGTH = struct.Struct("!Q")  # precedes each message
_FIELDS = ("data", *(name for name in Delivery.__slots__ if name not in ("_follow_ups", "_on_progress")))
_get_fields = operator.attrgetter(*_FIELDS)


def encode(message: tuple[Any, ...]) -> bytes:
    data = pickle.dumps(message)
    return _LENGTH.pack(len(data)) + data


def encode_request(number: int, start_by: float, label: str, delivery: Delivery) -> bytes:
    """Encode a run. Call it in the run's context, which has its trace."""
    follow_ups = delivery._follow_ups and delivery._follow_ups.arguments()
    return encode((number, start_by, label, _get_fields(delivery), follow_ups, _current_trace()))


def read_request(stream: BinaryIO) -> Request:
    """Wait for the next request. Call it in the context of the run, which receives its trace and follow-ups."""
    (size,) = _LENGTH.unpack(stream.read(_LENGTH.size))
    number, start_by, label, values, follow_ups, parent = pickle.loads(stream.read(size))
    delivery = Delivery(b"")
    for name, value in zip(_FIELDS, values, strict=True):
        setattr(delivery, name, value)
    if follow_ups:
        delivery._follow_ups = FollowUps(*follow_ups)
    if parent:
        _continue_trace(parent)
    return number, start_by, label, delivery


def _current_trace() -> _Trace | None:
    if not (current := context.get_current()):
        return None
    span = trace.get_current_span(current).get_span_context()
    if not span.is_valid:
        return None
    state = list(span.trace_state.items()) if span.trace_state else []
    return span.trace_id, span.span_id, int(span.trace_flags), state, dict(baggage.get_all(current))


def _continue_trace(parent: _Trace) -> None:
    trace_id, span_id, flags, state, entries = parent
    span = trace.SpanContext(
        trace_id, span_id, True, trace.TraceFlags(flags), trace.TraceState(state) if state else None
    )
    current = trace.set_span_in_context(trace.NonRecordingSpan(span), context.Context())
    for name, value in entries.items():
        current = baggage.set_baggage(name, value, current)
    context.attach(current)


def take_reply(received: bytearray) -> Reply | None:
    """Remove the first reply from a buffer, or return None if it is incomplete."""
    if len(received) < _LENGTH.size or len(received) < (end := _LENGTH.size + _LENGTH.unpack_from(received)[0]):
        return None
    reply: Reply = pickle.loads(received[_LENGTH.size : end])
    del received[:end]
    return reply
