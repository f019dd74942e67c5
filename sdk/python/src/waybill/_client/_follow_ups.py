"""The messages that a running handler adds to its execution. See "Follow-ups" in docs/reference/protocol.md."""

from __future__ import annotations

import contextvars
import copy
import threading

from waybill._client import _tracing
from waybill._client._publisher import Outgoing
from waybill._wire._errors import Code, WaybillError, invalid
from waybill._wire._frames import ACKNOWLEDGED, VERSION, Outcome, encode_follow_up
from waybill._wire._message import Message, PublishOptions, Queue

_MAX_COMMIT_BYTES = 4 << 20
_MESSAGE_OVERHEAD, _HEADER_OVERHEAD = 128, 16

_CURRENT: contextvars.ContextVar[FollowUps] = contextvars.ContextVar("waybill.follow_ups")
_LOCK = threading.RLock()  # a handler can emit from several threads, and the garbage collector can call `end`


def acknowledgment_limit(max_payload: int) -> int:
    """Return the bytes that the follow-ups and the result of one acknowledgment may take together."""
    return min(max_payload, _MAX_COMMIT_BYTES) // 16 * 15


class FollowUps:
    """Buffers the follow-ups of one attempt. Create and end it in the handler's own context."""

    __slots__ = ("_entered", "_execution", "_items", "_limit", "_size", "_token")

    def __init__(self, execution: str, token: bytes, max_payload: int) -> None:
        self._execution = execution
        self._token = token
        self._limit = acknowledgment_limit(max_payload)
        self._size = 0
        self._items: list[bytes] | None = []  # None once the handler has ended
        self.enter()

    def __getstate__(self) -> tuple[None, dict[str, object]]:
        return None, {name: getattr(self, name) for name in self.__slots__ if name != "_entered"}

    def enter(self) -> None:
        """Make this the buffer of the current context. A copy in a handler process must do so itself."""
        self._entered = _CURRENT.set(self)

    def take(self) -> FollowUps | None:
        """Refuse further follow-ups, and return a copy with the accepted ones, or None if there are none."""
        with _LOCK:
            taken, self._items = copy.copy(self) if self._items else None, None
        return taken

    def adopt(self, taken: FollowUps) -> None:
        """Replace the follow-ups with those from a handler process."""
        self._items = taken._items

    def add(self, route: str, data: bytes | str, options: PublishOptions, payload_limit: int) -> None:
        message = Message(Queue(self._execution, route), data, **options)
        if len(message.data) > payload_limit:
            raise WaybillError(
                Code.PAYLOAD_TOO_LARGE,
                f"the payload of {len(message.data)} bytes exceeds the limit of {payload_limit} and was not emitted: "
                "store it elsewhere and emit a reference",
            )
        route, headers = message.to.name.rpartition("/")[2], _tracing.propagate(message._headers)
        size = _MESSAGE_OVERHEAD + len(self._execution) + len(route) + len(message.data)
        size += sum(_HEADER_OVERHEAD + len(name) + len(value.encode()) for name, value in headers.items())
        item = encode_follow_up(route, headers, message.data)
        with _LOCK:
            if self._items is None:
                raise invalid("the handler has ended, so the message was not emitted: emit before the handler returns")
            if self._size + size > self._limit:
                raise WaybillError(
                    Code.PAYLOAD_TOO_LARGE,
                    f"follow-up {len(self._items) + 1} exceeds the limit of {self._limit} bytes for one handler and "
                    "was not emitted: emit a part, and a continuation message for the rest",
                )
            self._size += size
            self._items.append(item)

    def end(self) -> Outcome:
        """Refuse further follow-ups, and return the acknowledgment that carries the accepted ones."""
        with _LOCK:
            items, self._items = self._items, None
        if _CURRENT.get(None) is self:  # the garbage collector ends an abandoned coroutine in another context
            _CURRENT.reset(self._entered)
        return Outcome(ACKNOWLEDGED.name, follow_ups=VERSION + b"".join(items)) if items else ACKNOWLEDGED


def link_to_parent(item: Outgoing) -> None:
    """Mark a running handler's publish to its own execution, so that it is accepted after a close."""
    parent = _CURRENT.get(None)
    if parent and parent._items is not None and item.message.to.name.startswith(f"/queue/{parent._execution}/"):
        item.headers = {**item.headers, "Waybill-Parent": parent._token.decode()}
