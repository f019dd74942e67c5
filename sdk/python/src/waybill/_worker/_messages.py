"""The requests and replies between the worker and a handler process.

They are tuples of built-in values, because pickling an instance of a class costs more than an empty handler.
"""

import operator
import pickle
import struct
from typing import Any, BinaryIO

from waybill._client._consumer import Unencodable
from waybill._client._follow_ups import FollowUps
from waybill._wire._delivery import Delivery
from waybill._wire._failure import Failure

Request = tuple[int, float, str, Delivery, dict[str, str]]
"""The number of a run in its process, its start-by time or 0, its handler's label, its delivery and trace headers."""

Reply = tuple[int, bytes | Unencodable | Failure | None, bytes, float, bool]
"""The number of a run, its result, the frame of its follow-ups, its duration in seconds, and whether the process has
reached a limit and starts no further run. The result is None if the process has skipped the run."""

_LENGTH = struct.Struct("!Q")  # precedes each message
_FIELDS = ("data", *(name for name in Delivery.__slots__ if name not in ("_follow_ups", "_on_progress")))
_get_fields = operator.attrgetter(*_FIELDS)


def encode(message: tuple[Any, ...]) -> bytes:
    data = pickle.dumps(message)
    return _LENGTH.pack(len(data)) + data


def encode_request(number: int, start_by: float, label: str, delivery: Delivery, trace: dict[str, str]) -> bytes:
    follow_ups = delivery._follow_ups
    return encode((number, start_by, label, _get_fields(delivery), follow_ups and follow_ups.arguments(), trace))


def read_request(stream: BinaryIO) -> Request:
    """Wait for the next request. Call it in the context of the run, to which the buffer of follow-ups belongs."""
    (size,) = _LENGTH.unpack(stream.read(_LENGTH.size))
    number, start_by, label, values, follow_ups, trace = pickle.loads(stream.read(size))
    delivery = Delivery(b"")
    for name, value in zip(_FIELDS, values, strict=True):
        setattr(delivery, name, value)
    if follow_ups:
        delivery._follow_ups = FollowUps(*follow_ups)
    return number, start_by, label, delivery, trace


def take_reply(received: bytearray) -> Reply | None:
    """Remove the first reply from a buffer, or return None if it is incomplete."""
    if len(received) < _LENGTH.size or len(received) < (end := _LENGTH.size + _LENGTH.unpack_from(received)[0]):
        return None
    reply: Reply = pickle.loads(received[_LENGTH.size : end])
    del received[:end]
    return reply
