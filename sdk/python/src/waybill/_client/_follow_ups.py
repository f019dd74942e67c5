"""The messages that a running handler adds to its execution. See "Follow-ups" in docs/reference/protocol.md."""

import contextlib
import contextvars
import dataclasses
import os
import threading
from collections.abc import Callable, Iterator

from waybill._client import _strays, _tracing
from waybill._client._publisher import Outgoing
from waybill._wire._concurrency import log
from waybill._wire._errors import Code, WaybillError, invalid
from waybill._wire._frames import ACKNOWLEDGED, VERSION, Outcome, encode_follow_up
from waybill._wire._labels import HEADER as LABELS_HEADER
from waybill._wire._message import Message, PublishOptions, Queue, Signal

_MAX_COMMIT_BYTES = 4 << 20
_MESSAGE_OVERHEAD, _HEADER_OVERHEAD, _ONCE_KEY_OVERHEAD = 128, 16, 64
_JOIN_HEADER_BYTES = _HEADER_OVERHEAD + len("Waybill-After") + 5  # a frame has fewer than 100,000 joins
_WAIT_HEADERS = "Waybill-Signal", "X-Waybill-Signal-Mode"  # prefixes

type Publish = Callable[[Outgoing], None]
"""Blocks until a message is stored, or raises the reason why it is not."""

_CURRENT: contextvars.ContextVar[FollowUps] = contextvars.ContextVar("waybill.follow_ups")
_JOIN: contextvars.ContextVar[tuple[FollowUps, _FollowUp]] = contextvars.ContextVar("waybill.join")
_LOCK = threading.RLock()  # a handler can emit from several threads, and the garbage collector can call `end`
_pid = os.getpid()


def _after_fork() -> None:
    global _pid  # noqa: PLW0603 - saves a system call for each delivery
    _pid = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def acknowledgment_limit(max_payload: int) -> int:
    """Return the bytes that the follow-ups and the result of one acknowledgment may take together."""
    return min(max_payload, _MAX_COMMIT_BYTES) // 16 * 15


def handler_ended() -> WaybillError:
    return invalid("the handler has ended, so the message was not emitted: emit before the handler returns")


@dataclasses.dataclass(slots=True)
class _FollowUp:
    route: str
    headers: dict[str, str]
    data: bytes
    size: int
    join: _FollowUp | None
    """The held message of the innermost enclosing block."""
    is_held: bool
    is_dropped: bool = False


def _encode(items: list[_FollowUp]) -> bytes:
    """Return a frame of follow-ups. Joins are numbered only now, because a dropped one must leave no gap."""
    numbers: dict[int, str] = {}
    parts = [VERSION]
    for item in items:
        if item.join:
            item.headers["Waybill-Join"] = numbers[id(item.join)]
        if item.is_held:
            item.headers["Waybill-After"] = numbers[id(item)] = str(len(numbers) + 1)
        parts.append(encode_follow_up(item.route, item.headers, item.data))
    return b"".join(parts)


class FollowUps:
    """Buffers the follow-ups of one attempt. Create and end it in the handler's own context."""

    __slots__ = (
        "_adopted",
        "_entered",
        "_execution",
        "_items",
        "_labels",
        "_max_payload",
        "_pid",
        "_publish",
        "_size",
        "_state",
        "_token",
    )

    def __init__(self, execution: str, token: bytes, max_payload: int, labels: str = "") -> None:
        self._labels = labels  # the mesh adds their header to each follow-up
        self._state: _FollowUp | None = None
        self._execution = execution
        self._token = token
        self._max_payload = max_payload
        self._pid = _pid
        self._size = 0
        self._adopted = b""
        self._items: list[_FollowUp] | None = []  # None once the handler has ended
        self._publish: Publish | None = None  # set once the attempt is acknowledged
        self._entered = _CURRENT.set(self)

    def arguments(self) -> tuple[str, bytes, int, str]:
        """Return the arguments with which a handler process creates its own buffer."""
        return self._execution, self._token, self._max_payload, self._labels

    def usage(self) -> tuple[int, int]:
        """Return the bytes of the accepted follow-ups, and their limit."""
        return self._size, acknowledgment_limit(self._max_payload)

    def payloads(self) -> set[bytes]:
        """Return the payloads of the accepted follow-ups."""
        with _LOCK:
            return {item.data for item in self._items or ()}

    def take(self, publish: Publish | None = None) -> bytes:
        """Return the frame of the accepted follow-ups, which is empty if there are none.

        `publish` sends any further ones to the mesh. Omit it unless the attempt is acknowledged, to refuse them.
        """
        with _LOCK:
            items, self._items, self._publish = self._items, None, publish
        if items is not None and self._state:
            items.append(self._state)
        return _encode(items) if items else self._adopted

    def adopt(self, frame: bytes) -> None:
        """Use the follow-ups from a handler process."""
        self._adopted = frame

    def add(self, route: str, data: bytes | str, options: PublishOptions, payload_limit: int) -> None:
        self._add(Message(Queue(self._execution, route), data, **options), payload_limit, is_held=False)

    def set_state(self, route: str, data: bytes) -> None:
        if self._pid != _pid:
            raise _strays.report("the handler runs in another process")
        with _LOCK:
            if self._items is None:
                raise invalid("the handler has ended, so the state was not set: set it before the handler returns")
            self._state = _FollowUp(route, {"Waybill-State": "true"}, data, 0, None, is_held=False)

    @contextlib.contextmanager
    def join(
        self, route: str, data: bytes, options: PublishOptions, payload_limit: int, signal: Signal | None
    ) -> Iterator[None]:
        """Add a held message. Its members are the signal, and the follow-ups of the block and of the block's tasks."""
        message = Message(Queue(self._execution, route), data, **options)
        if signal:
            message._headers |= signal.headers()
        held = self._add(message, payload_limit, is_held=True)
        entered = _JOIN.set((self, held))
        try:
            yield
        except BaseException:
            self._drop(held)
            raise
        finally:
            _JOIN.reset(entered)

    def _drop(self, held: _FollowUp) -> None:
        with _LOCK:
            if self._items is None:
                return
            held.is_dropped = True
            for item in self._items:  # a held message precedes its members
                if item.join and item.join.is_dropped:
                    item.is_dropped = True
            self._items = [item for item in self._items if not item.is_dropped]
            self._size = sum(item.size for item in self._items)

    def _add(self, message: Message, payload_limit: int, *, is_held: bool) -> _FollowUp:
        if self._pid != _pid:
            raise _strays.report("the handler runs in another process")
        if len(message.data) > payload_limit:
            raise WaybillError(
                Code.PAYLOAD_TOO_LARGE,
                f"the payload of {len(message.data)} bytes exceeds the limit of {payload_limit} and was not emitted: "
                "configure a blob store, or emit a reference",
            )
        route, headers = message.to.name.rpartition("/")[2], _tracing.propagate(message._headers)
        size = _MESSAGE_OVERHEAD + len(self._execution) + len(route) + len(message.data)
        size += sum(_HEADER_OVERHEAD + len(name) + len(value.encode()) for name, value in headers.items())
        if "Waybill-Once-Key" in headers:
            size += _ONCE_KEY_OVERHEAD + len(self._execution) + len(route)
        if self._labels:
            size += _HEADER_OVERHEAD + len(LABELS_HEADER) + len(self._labels)
        block = _JOIN.get(None)
        join = block[1] if block and block[0] is self else None
        size += _JOIN_HEADER_BYTES * (is_held + bool(join))
        item = _FollowUp(route, headers, message.data, size, join, is_held)
        with _LOCK:
            if join and join.is_dropped:
                raise invalid("an exception has dropped the enclosing join, so the message was not emitted")
            if self._items is not None:
                if self._size + size > (limit := acknowledgment_limit(self._max_payload)):
                    raise WaybillError(
                        Code.PAYLOAD_TOO_LARGE,
                        f"follow-up {len(self._items) + 1} exceeds the limit of {limit} bytes for one handler and "
                        "was not emitted: emit a part and a continuation message for the rest, or configure a blob "
                        "store for payloads over 2 KiB",
                    )
                self._size += size
                self._items.append(item)
                return item
        self._send_late(message, item)
        return item

    def _send_late(self, message: Message, item: _FollowUp) -> None:
        """Send a follow-up of an acknowledged attempt, which the mesh stores as a dead letter."""
        if not self._publish:
            raise handler_ended()
        late = Outgoing(message)
        late.headers = {name: value for name, value in item.headers.items() if not name.startswith(_WAIT_HEADERS)}
        late.headers["Waybill-Late"] = "held" if item.is_held else "member" if item.join else "item"
        late.headers["Waybill-Parent"] = self._token.decode()
        try:
            self._publish(late)
        except WaybillError as error:
            text = "failed to store a message that was emitted after its handler had returned: to=%s error=%s"
            log.error(text, message.to.name, error)
            raise
        text = "a message was emitted after its handler had returned, and is a dead letter; wait for the thread or task"
        log.error("%s: to=%s", text, message.to.name)

    def end(self, publish: Publish | None = None) -> Outcome:
        """Like `take`, but return the acknowledgment that carries the frame."""
        frame = self.take(publish)
        if _CURRENT.get(None) is self:  # the garbage collector ends an abandoned coroutine in another context
            _CURRENT.reset(self._entered)
        return Outcome(ACKNOWLEDGED.name, follow_ups=frame) if frame else ACKNOWLEDGED


def link_to_parent(item: Outgoing) -> None:
    """Mark a running handler's publish to its own execution, so that it is accepted after a close."""
    parent = _CURRENT.get(None)
    if parent and parent._items is not None and item.message.to.name.startswith(f"/queue/{parent._execution}/"):
        item.headers = {**item.headers, "Waybill-Parent": parent._token.decode()}
