"""Pipelined publishing with safe resends. It runs on the I/O thread. See docs/development/sdk-protocol.md."""

import asyncio
import itertools
import secrets
from collections.abc import Callable, Iterable
from time import monotonic
from urllib.parse import quote

from nats.aio.msg import Msg
from opentelemetry.trace import Span

from waybill._client._shards import Shards
from waybill._wire._concurrency import Flag, Tasks
from waybill._wire._connection import Connection, is_no_responders
from waybill._wire._errors import Code, WaybillError, closed, decode_reply, error_in, is_transient
from waybill._wire._message import Confirmation, Message

_CHECK_INTERVAL = 0.05
_RESEND_BYTES_PER_SECOND, _MAX_RESEND_DELAY = 256 << 10, 4
_MIN_BACKOFF, _MAX_BACKOFF = 0.02, 0.5
_DEDUP_SECONDS = 60  # a resend within this time always falls inside the deduplication window
_WINDOW_MESSAGES, _WINDOW_BYTES = 1024, 4 << 20
_MAX_PUBLISHER_NAME = 96


class Outgoing:
    """A message on its way to the mesh."""

    __slots__ = (
        "deduplicated",
        "headers",
        "id",
        "index",
        "message",
        "refusal",
        "reply",
        "result",
        "slot",
        "span",
        "subject",
        "unknown",
        "unknown_since",
        "unsampled",
    )

    def __init__(self, message: Message) -> None:
        self.message = message
        self.headers = message._headers
        self.unsampled = False
        self.span: Span | None = None
        self.result: Confirmation | WaybillError | None = None
        self.id = ""
        self.index = 0
        self.subject = ""
        self.reply = ""  # the reply subject of the latest attempt, until its reply arrives
        self.unknown = 0  # the number of attempts that may have stored the message
        self.unknown_since = 0.0
        self.deduplicated = False
        self.refusal: WaybillError | None = None
        self.slot = ""  # see PublishSlots


class PublishSlots:
    """Assigns the publish slots by which routers recognize a resent message.

    Routers keep state for each slot in use, so the slot that was released last is reused first.
    """

    def __init__(self) -> None:
        self._session = secrets.token_hex(8)
        self._indexes = itertools.count()
        self._numbers = itertools.count(1)
        self._free: list[str] = []

    def acquire(self) -> str:
        """Return the start of the request id for all attempts of one message."""
        index = self._free.pop() if self._free else f"{next(self._indexes):x}"
        return f"={self._session}-{index}-{next(self._numbers):x}-"

    def release(self, slot: str) -> None:
        """Free the slot of a message that will not be sent again."""
        self._free.append(slot.split("-")[1])


class Batch:
    """The messages of one publish call. `on_done` is called once all of them have a result."""

    __slots__ = ("abandoned", "items", "on_done", "remaining", "timeout")

    on_done: Callable[[], object]

    def __init__(self, items: list[Outgoing], timeout: float | None) -> None:
        self.items = items
        self.timeout = timeout
        self.remaining = len(items)
        self.abandoned = False  # set by the caller's thread

    def complete(self, item: Outgoing, result: Confirmation | WaybillError) -> None:
        item.result = result
        self.remaining -= 1
        if not self.remaining:
            self.on_done()

    def fail(self, error: WaybillError) -> None:
        for item in self.items:
            self.complete(item, error)


class Publisher:
    """Sends batches to the shards' owners and routes the replies."""

    def __init__(self, connection: Connection, name: str | None) -> None:
        self.connection = connection
        self._tasks = Tasks()
        self.shards = Shards(connection, self._tasks)
        self.pending: dict[str, tuple[Pipeline, Outgoing]] = {}
        self.ids = itertools.count()
        self.slots = PublishSlots()
        inbox = connection.new_inbox()
        self.inbox = f"{inbox}.{publisher_token(name)}" if name else inbox
        self._pipelines: set[Pipeline] = set()
        self._busy = Flag()
        self._idle = Flag()
        self._is_closed = False
        connection.subscribe(f"{inbox}.>", self._receive)
        connection.on_reconnect.append(self._resume)
        connection.on_denied.append(self._deny)
        self._tasks.spawn(self._check_periodically())

    def submit(self, batch: Batch) -> None:
        if self._is_closed:
            batch.fail(self.connection.failure or closed())
            return
        now = monotonic()
        for items in (batch.items,) if len(batch.items) == 1 else _by_destination(batch.items):
            self._pipelines.add(pipeline := Pipeline(self, batch, items, now))
            pipeline.advance(now)
        if not self._busy.is_set:
            self._busy.set()

    def remove(self, pipeline: Pipeline) -> None:
        self._pipelines.discard(pipeline)
        if self._is_closed and not self._pipelines:
            self._idle.set()

    async def close(self) -> None:
        """Wait for the pending publishes. Each of them ends with its own timeout at the latest."""
        self._is_closed = True
        if self._pipelines:
            await self._idle.wait()
        await self._tasks.close()

    def _receive(self, message: Msg) -> None:
        if entry := self.pending.get(message.subject.rpartition(".")[2].rpartition("-")[2].rstrip("~")):
            entry[0].receive(entry[1], message.subject, _parse_receipt(message, entry[1]))

    def _deny(self, subject: str) -> None:
        for pipeline, item in list(self.pending.values()):
            if item.subject == subject and item.result is None:
                item.unknown = 0
                pipeline.finish(item, self.connection.forbidden(item.message.to._describe_publish()))
                pipeline.advance(monotonic())

    def _resume(self) -> None:
        self.shards.invalidate()
        for pipeline in self._pipelines:
            pipeline.resend_at = 0

    async def _check_periodically(self) -> None:
        while await self._busy.wait():
            await asyncio.sleep(_CHECK_INTERVAL)
            now = monotonic()
            for pipeline in list(self._pipelines):
                pipeline.check(now)
            if not self._pipelines:
                self._busy.clear()


class Pipeline:
    """The messages of one batch for one destination.

    Each publish names its predecessor, so a router refuses those that follow a lost one. The pipeline stalls if a
    publish is refused or the oldest one is unanswered. It then repeats only the oldest. Once that has a result, it
    sends the others again in order.
    """

    __slots__ = (
        "_backoff",
        "_batch",
        "_head",
        "_is_broken",
        "_is_stalled",
        "_items",
        "_last_stored",
        "_next",
        "_previous",
        "_producer",
        "_progress_at",
        "_publisher",
        "_requests_dedup",
        "_resend_delay",
        "_sequence",
        "_window",
        "resend_at",
    )

    def __init__(self, publisher: Publisher, batch: Batch, items: list[Outgoing], now: float) -> None:
        self._publisher = publisher
        self._batch = batch
        self._items = items
        for index, item in enumerate(items):
            item.id, item.index = str(next(publisher.ids)), index
        self._producer, self._window = publisher.inbox + ".0", 1
        largest = len(items[0].message.data)
        if len(items) > 1:
            self._producer = f"{publisher.inbox}.p{items[0].id}"
            largest = max(len(item.message.data) for item in items)
            self._window = max(1, min(_WINDOW_MESSAGES, _WINDOW_BYTES // (largest + 1)))
        self._head = 0  # the oldest item without a result
        self._next = 0  # the next item to send
        self._sequence = self._previous = self._last_stored = 0
        self._progress_at = now
        # Frequent copies of large messages would take most of the capacity of a mesh that is merely overloaded.
        self._resend_delay = min(1 + largest // _RESEND_BYTES_PER_SECOND, _MAX_RESEND_DELAY)
        self.resend_at = now + self._resend_delay
        self._backoff = _MIN_BACKOFF
        self._is_stalled = False
        self._is_broken = False  # a quota refused a message, which later ones must not overtake
        self._requests_dedup = True

    def advance(self, now: float) -> None:
        """Move past the finished items and send those that the window admits."""
        items = self._items
        while self._head < len(items):
            head = items[self._head]
            if head.result is not None:
                self._head += 1
                self._progress_at, self.resend_at, self._backoff = now, now + self._resend_delay, _MIN_BACKOFF
                if self._is_stalled:
                    self._is_stalled, self._next, self._previous = False, self._head, 0
            elif not head.reply and (self._is_broken or (not head.unknown and self._last_stored > head.index)):
                self.finish(head, head.refusal or _not_sent())  # storing it now would break the order
            elif self._is_stalled or self._next >= len(items) or self._next >= self._head + self._window:
                return
            elif items[self._next].result is not None or self._send(items[self._next], now):
                self._next += 1
            else:
                self._is_stalled, self.resend_at = True, now
        self._publisher.remove(self)

    def _send(self, item: Outgoing, now: float) -> bool:
        """Make an attempt, and report whether the pipeline can go on to the next item."""
        if self._is_broken or (item.unknown and not (item.deduplicated and now - item.unknown_since < _DEDUP_SECONDS)):
            return False
        publisher = self._publisher
        if (subject := publisher.shards.subject(item.message.to, now)) is None:
            return False
        if not item.unknown:
            item.unknown_since, item.deduplicated = now, self._requests_dedup or "Nats-Msg-Id" in item.headers
        if not item.slot and "Nats-Msg-Id" not in item.headers:
            item.slot = publisher.slots.acquire()
        if len(self._items) > 1:
            self._sequence += 1  # 0 disables the order checks
        reply = (
            f"{self._producer}.{self._sequence}-{self._previous}-{publisher.shards.expiry_ms(now)}."
            f"{item.slot if item.deduplicated else ''}{item.id}{'~' if item.unsampled else ''}"
        )
        try:
            if not publisher.connection.send(subject, item.message.data, reply, item.headers):
                return False
        except WaybillError as error:
            self.finish(item, error)
            return True
        publisher.pending[item.id] = self, item
        item.subject, item.reply, self._previous = subject, reply, self._sequence
        item.unknown += 1
        return True

    def receive(self, item: Outgoing, reply: str, result: Confirmation | WaybillError) -> None:
        now = monotonic()
        if isinstance(result, Confirmation):
            self._last_stored = max(self._last_stored, item.index)
            self.finish(item, result)
        else:
            if result.code is not Code.TIMEOUT:
                item.unknown -= 1
            if reply == item.reply:  # only the reply to the latest attempt decides
                self._refused(item, result, now)
        self.advance(now)

    def _refused(self, item: Outgoing, error: WaybillError, now: float) -> None:
        if error.code is Code.INVALID_ARGS and error.message.startswith("wrong shard"):
            self._publisher.shards.invalidate()
            error = WaybillError(Code.UNAVAILABLE, error.message)
        item.reply, item.refusal = "", error
        if error.code is Code.LIMIT_EXCEEDED and item.deduplicated and "Nats-Msg-Id" not in item.headers:
            # The shard has no room for another publish slot. It would have recognized the slot of a stored message.
            item.unknown, self._requests_dedup = 0, False
        elif not is_transient(error):
            self._is_broken = self._is_broken or error.code is Code.QUOTA_EXCEEDED
            self.finish(item, error)
            return
        self._is_stalled = True
        if item.index == self._head:
            self.resend_at, self._backoff = now + self._backoff, min(2 * self._backoff, _MAX_BACKOFF)

    def finish(self, item: Outgoing, result: Confirmation | WaybillError) -> None:
        """Record a result. An error is TIMEOUT exactly if the message may have been stored."""
        if item.unknown and isinstance(result, WaybillError):
            cause = f" ({result})" if item.refusal or not is_transient(result) else ""
            result = WaybillError(
                Code.TIMEOUT,
                f"publish was not confirmed{cause}; the message may have been stored, so a repetition is safe only "
                "if both calls have the same dedup_id, within two minutes",
            )
        if item.slot:
            self._publisher.slots.release(item.slot)
            item.slot = ""
        self._publisher.pending.pop(item.id, None)
        self._batch.complete(item, result)

    def check(self, now: float) -> None:
        """Repeat the oldest publish if that is due, or give up."""
        connection, shards, batch = self._publisher.connection, self._publisher.shards, self._batch
        head = self._items[self._head]
        if failure := connection.failure or shards.refusal:
            self._give_up(failure)
        elif batch.abandoned or now - self._progress_at >= (batch.timeout or connection.default_timeout):
            if shards.outage:
                self._give_up(WaybillError(Code.UNAVAILABLE, f"{shards.outage}; the message was not stored"))
            else:
                self._give_up(head.refusal or (_no_router() if connection.is_connected else connection.not_connected()))
        elif now >= self.resend_at:
            shards.refresh(now)
            self._is_stalled, self._previous = True, 0
            if self._send(head, now):
                self.resend_at = now + self._resend_delay
            self.advance(now)

    def _give_up(self, error: WaybillError) -> None:
        if error.code is Code.TIMEOUT:  # finish decides which messages may have been stored
            error = WaybillError(Code.UNAVAILABLE, error.message)
        for item in self._items[self._head :]:
            if item.result is None:
                self.finish(item, error)
        self._publisher.remove(self)


def publisher_token(name: str) -> str:
    """Return the token of a reply subject that names the publisher in a message's history."""
    encoded = quote(name, safe="/:@+=", errors="replace").replace(".", "%2E").replace("~", "%7E")[:_MAX_PUBLISHER_NAME]
    cut = encoded.rfind("%", -2)
    return "by=" + (encoded if cut < 0 else encoded[:cut])


def _by_destination(items: list[Outgoing]) -> Iterable[list[Outgoing]]:
    groups: dict[str, list[Outgoing]] = {}
    for item in items:
        groups.setdefault(item.message.to.name, []).append(item)
    return groups.values()


def _parse_receipt(message: Msg, item: Outgoing) -> Confirmation | WaybillError:
    if is_no_responders(message):
        return _no_router()
    reply = decode_reply(message.data)
    if isinstance(reply, dict) and "error" not in reply:
        key_held = reply.get("key_held", False)
        duplicate = key_held or (reply.get("duplicate", False) and "Nats-Msg-Id" in item.headers)
        return Confirmation(
            reply.get("message_id", ""),
            duplicate,
            reply.get("listeners", 0),
            reply.get("broker", ""),
            reply.get("durability", ""),
            key_held,
            reply.get("replaced"),
        )
    return error_in(reply) or WaybillError(Code.INTERNAL, f"invalid reply to a publish: {message.data!r:.200}")


def _no_router() -> WaybillError:
    return WaybillError(
        Code.UNAVAILABLE,
        "no router is available; the message was not stored (check `waybill mesh stats` or run `waybill up`)",
    )


def _not_sent() -> WaybillError:
    return WaybillError(Code.UNAVAILABLE, "an earlier message to this destination failed; this message was not sent")
