"""The running deliveries and recent outcomes of a worker. It runs on the I/O thread."""

import asyncio
from collections import deque
from time import monotonic
from typing import Any, NamedTuple

from waybill._client._executor import Run
from waybill._wire._connection import Connection
from waybill._wire._failure import without_stack
from waybill._wire._frames import REVOKED, STARTED, VERSION, Outcome, encode_outcome

OUTCOME_PREFIX = "wb.v1.outcome."

_RETENTION_SECONDS = 60
_MAX_OUTCOMES = 65536
_MAX_OUTCOME_BYTES = 16 << 20
_START_REPORT_TIMEOUT = 2
_UNTIMED_SECONDS = 120
_MAX_FLUSH_DELAY = 0.004


class DeliveryRun(Run):
    """The part of an attempt that tracking and flow control use."""

    __slots__ = (
        "arrived_at",
        "began_at",
        "is_prefetched",
        "position",
        "queued_at",
        "reports_start",
        "shard",
        "slot_freed_at",
        "slot_taken_at",
        "token",
        "was_blocked",
    )

    shard: Shard[Any]
    token: bytes
    arrived_at: float
    queued_at: float
    """When the attempt last entered its line, which it does again after a revalidation."""
    position: int
    """Orders the waiting attempts of a line."""
    slot_taken_at: float
    began_at: float
    slot_freed_at: float
    is_prefetched: int
    """Not zero if the router has sent the delivery beyond the concurrency."""
    reports_start: int
    """Not zero if the router has requested the signal `started`."""
    was_blocked: bool
    """Whether the attempt did not begin because its predecessor blocked the event loop."""

    def is_assigned(self, now: float) -> bool:
        """Report whether the delivery is certain not to have been reassigned."""
        raise NotImplementedError

    def signal_overdue(self) -> None:
        """Report the timeout, with the handler's stack. Call it before the handler is cancelled."""
        raise NotImplementedError

    def undo_begin(self) -> None:
        """Reverse `begin` for a handler that another process has not started."""
        raise NotImplementedError

    def hand_back(self) -> None:
        """Return the delivery to its queue without consuming an attempt."""
        raise NotImplementedError


class Shard[R: DeliveryRun]:
    """What a worker knows about the deliveries of one shard, by token."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.epoch = 0
        self.running: dict[bytes, R] = {}
        self.finished: dict[bytes, Outcome] = {}
        self.unsent: dict[bytes, Outcome] = {}
        self.outbox: list[bytes] = []  # the unsent outcomes and signals, encoded and in order


class Sent(NamedTuple):
    """Outcomes that were sent together."""

    at: float
    shard: Shard[Any]
    outcomes: dict[bytes, Outcome]
    size: int


class Tracker[R: DeliveryRun]:
    """Ensures that a duplicate delivery runs once, and that an outcome lost with a connection can be sent again."""

    def __init__(self, connection: Connection) -> None:
        self.shards: dict[str, Shard[R]] = {}
        self._connection = connection
        self._history: deque[Sent] = deque()
        self._history_count = self._history_size = 0
        self._unsent: list[Shard[R]] = []
        self._untimed_until = 0.0
        self._delayed_count = 0
        self._flush_timer: asyncio.TimerHandle | None = None
        self._is_flush_due = False

    def shard(self, name: str, epoch: int = 0) -> Shard[R]:
        """Return a shard, after recording the epoch if it is the highest so far."""
        shard = self.shards.get(name) or self.shards.setdefault(name, Shard(name))
        shard.epoch = max(shard.epoch, epoch)
        return shard

    def is_duplicate(self, shard: Shard[R], token: bytes) -> bool:
        """Report whether a delivery must not run, and repeat its outcome if it has one."""
        if token in shard.finished:
            if shard.finished[token].name not in ("cancelled", "declined"):
                self._send(shard, token, shard.finished[token])
                return True
            del shard.finished[token]
        return token in shard.running

    def settle(self, attempt: R, outcome: Outcome, *, is_timed: bool = False, backlog: int = 0) -> None:
        """Record and send an outcome, unless the attempt has already ended.

        From the timings, the router derives the round trip and the prefetch allowance. A repeated outcome has none.

        A frame costs more than a short handler. While a `backlog` of waiting deliveries keeps all slots busy, outcomes
        are therefore collected until they are as many, for at most _MAX_FLUSH_DELAY.
        """
        shard, token = attempt.shard, attempt.token
        if shard.running.get(token) is not attempt:
            return
        del shard.running[token]
        shard.finished[token] = shard.unsent[token] = outcome
        waited_us = ran_us = 0
        if is_timed and attempt.slot_freed_at >= self._untimed_until:
            waited_us = int(1e6 * (attempt.slot_taken_at - attempt.arrived_at))
            ran_us = int(1e6 * (attempt.slot_freed_at - attempt.slot_taken_at)) or 1
        if not shard.outbox:
            self._unsent.append(shard)
        shard.outbox.append(encode_outcome(token, outcome, waited_us, ran_us))
        if not self._is_flush_due:
            self._schedule_flush(backlog)

    def suspend_timings(self) -> None:
        """Turn prefetch off for two minutes, because a blocked process cannot decline its waiting deliveries."""
        self._untimed_until = monotonic() + _UNTIMED_SECONDS

    async def report_start(self, attempt: R) -> bool:
        """Send the signal `started`, and report whether NATS has received it."""
        self.signal(attempt.shard, attempt.token, STARTED)
        self.flush()
        return await self._connection.flush(_START_REPORT_TIMEOUT)

    def discard(self, attempt: R) -> None:
        """Delete an attempt that another worker may hold by now. It runs again if it is delivered again."""
        if attempt.shard.running.get(attempt.token) is attempt:
            del attempt.shard.running[attempt.token]
            self._send(attempt.shard, attempt.token, REVOKED)

    def answer(self, shard: Shard[R], token: bytes, outcome: Outcome) -> None:
        """Record and send the outcome of a delivery that is not running."""
        shard.finished[token] = outcome
        self._send(shard, token, outcome)

    def expire(self) -> None:
        """Delete old outcomes that NATS has received."""
        limit = min(monotonic() - _RETENTION_SECONDS, self._connection.flushed_at)
        while self._history and self._history[0].at < limit:
            self._evict()

    def resend(self) -> None:
        """Send the outcomes again that may have been lost with the previous connection."""
        for at, shard, outcomes, _ in self._history:
            if at >= self._connection.flushed_at:
                self._write(shard, {t: outcome for t, outcome in outcomes.items() if shard.finished.get(t) is outcome})

    def resend_requested(self, shard: Shard[R], tokens: list[bytes]) -> None:
        """Send the retained outcomes again whose follow-ups or results a router has requested."""
        self._write(shard, {token: shard.finished[token] for token in tokens if token in shard.finished})

    def report(self, shard: Shard[R]) -> dict[str, object]:
        """Return the in-flight report: all running deliveries, and the newest outcomes that fit."""
        running = [token.decode() for token in shard.running]
        space = self._connection.max_payload // 2 - sum(len(token) + 4 for token in running)
        completed = []
        for token, outcome in reversed(shard.finished.items()):
            entry: dict[str, object] = {"token": token.decode(), "outcome": outcome.name}
            if error := without_stack(outcome.error):  # stacks would displace other outcomes
                entry["error"] = error
            if outcome.retry_after_ms:
                entry["retry_after_ms"] = outcome.retry_after_ms
            if outcome.follow_ups or outcome.result_size:
                entry["follow_ups"] = True
            space -= len(token) + 3 * len(error.encode()) + 80  # allows for JSON escapes
            if space < 0:
                break
            completed.append(entry)
        return {"running": running, "completed": completed}

    def flush(self) -> None:
        """Send the pending outcomes, in one frame per shard if they fit."""
        if self._flush_timer:
            self._flush_timer.cancel()
        self._delayed_count, self._flush_timer, self._is_flush_due = 0, None, False
        shards, self._unsent = self._unsent, []
        for shard in shards:
            outcomes, shard.unsent = shard.unsent, {}
            items, shard.outbox = shard.outbox, []
            size = self._write_items(shard, items)
            if not outcomes:
                continue
            self._history.append(Sent(monotonic(), shard, outcomes, size))
            self._history_count += len(outcomes)
            self._history_size += size
        while self._history_count > _MAX_OUTCOMES or self._history_size > _MAX_OUTCOME_BYTES:
            self._evict()

    def signal(self, shard: Shard[R], token: bytes, value: Outcome) -> None:
        """Send a value once, in order with the outcomes."""
        if not shard.outbox:
            self._unsent.append(shard)
        shard.outbox.append(encode_outcome(token, value))
        if not self._is_flush_due:
            self._schedule_flush(0)

    def _schedule_flush(self, backlog: int) -> None:
        self._delayed_count += 1
        if self._delayed_count >= backlog:
            self._is_flush_due = True
            asyncio.get_running_loop().call_soon(self.flush)
        elif not self._flush_timer:
            self._flush_timer = asyncio.get_running_loop().call_later(_MAX_FLUSH_DELAY, self.flush)

    def _send(self, shard: Shard[R], token: bytes, outcome: Outcome) -> None:
        self.signal(shard, token, outcome)
        shard.unsent[token] = outcome

    def _write(self, shard: Shard[R], outcomes: dict[bytes, Outcome]) -> None:
        self._write_items(shard, list(map(encode_outcome, outcomes, outcomes.values(), strict=True)))

    def _write_items(self, shard: Shard[R], items: list[bytes]) -> int:
        """Send encoded outcomes if there is a connection, and return their size."""
        step = max(1, self._connection.max_payload // 2 // max(map(len, items), default=1))
        for start in range(0, len(items), step):
            frame = VERSION + b"".join(items[start : start + step])
            self._connection.send(f"{OUTCOME_PREFIX}{shard.name}.frame", frame)
        return sum(map(len, items))

    def _evict(self) -> None:
        _, shard, outcomes, size = self._history.popleft()
        self._history_count -= len(outcomes)
        self._history_size -= size
        for token, outcome in outcomes.items():
            if shard.finished.get(token) is outcome:
                del shard.finished[token]
