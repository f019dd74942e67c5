"""Subscriptions and the attempts that they run."""

import asyncio
import math
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, NamedTuple

from opentelemetry.trace import INVALID_SPAN, Span

from waybill._client import _stacks, _tracing
from waybill._client._executor import BoundHandler, Executor, Run
from waybill._client._follow_ups import FollowUps, Publish, acknowledgment_limit
from waybill._client._interruption import Detector, is_likely
from waybill._client._limiter import Limiter
from waybill._client._line import Lane, Line
from waybill._client._tracker import OUTCOME_PREFIX, DeliveryRun, Shard, Tracker
from waybill._wire import _log_fields
from waybill._wire._call_gate import CallGate
from waybill._wire._concurrency import Flag, log
from waybill._wire._connection import Connection
from waybill._wire._delivery import Call, Delivery
from waybill._wire._errors import Cancelled, Code, WaybillError
from waybill._wire._failure import Failure, log_if_dead, with_stack
from waybill._wire._frames import (
    ACKNOWLEDGED,
    DECLINED,
    FLAG_EXECUTION,
    FLAG_FIFO,
    FLAG_KEEPS_RESULTS,
    FLAG_PREFETCHED,
    FLAG_REPORT_START,
    FLAG_UNSAMPLED,
    OVERDUE,
    REVOKED,
    TIMEOUT,
    Item,
    Outcome,
)
from waybill._wire._message import payload

MAX_RESULT_BYTES = 256 << 10  # for a join or run
MAX_KEPT_RESULT_BYTES = 1 << 20  # in a queue with result_ttl
_MAX_RESULT_ERROR_BYTES = 1 << 10
_PROGRESS_INTERVAL = 0.1
_INCOMPATIBLE_LOG_INTERVAL = 60
_SHUTTING_DOWN = Outcome("cancelled", "the worker is shutting down")
_NOT_STARTED = Outcome("cancelled")
_INTERNAL_FAILURE = Outcome("failed", "the handler ended without a result")


class Unencodable(NamedTuple):
    """Takes the place of the result of a handler that has succeeded, if a codec has refused that result."""

    reason: str


@dataclass
class Runtime:
    """The parts of a client that its subscriptions and functions share."""

    connection: Connection
    executor: Executor
    tracker: Tracker[Attempt]
    tracing: _tracing.Tracing
    drain_timeout: float
    publish_late: Publish | None = None
    creates_spans: bool = False
    """Updated once per frame, because the check is too slow for every delivery."""
    needs_revalidation: Flag = field(default_factory=Flag)
    interruptions: Detector | None = None
    """Set if the client shuts down on a signal."""
    shared_lines: dict[str, Line] = field(default_factory=dict)
    """The lines of an application's stages and jobs, by `Consumer.label`."""

    def __post_init__(self) -> None:
        self.call_gate = CallGate(self.connection)


class Consumer:
    """A subscription of the client. Its methods are called on the I/O thread."""

    def __init__(
        self, runtime: Runtime, spec: dict[str, Any], source: str, find_handler: Callable[[], BoundHandler | None]
    ) -> None:
        self.runtime = runtime
        self.spec = spec
        self.source = source
        """The queue, topic or function, for errors."""
        self.label = f"{'queue' if 'kind' in spec else 'function'}={source}"
        """The source as a log attribute."""
        self.find_handler = find_handler
        self.id = ""
        self.refusal: WaybillError | None = None
        self.stopping: asyncio.Task[WaybillError | None] | None = None
        line = runtime.shared_lines.get(self.label) or Line(runtime.tracker)
        self.limiter = Lane(runtime.executor, runtime.tracker, line, spec.get("concurrency"), self.label)
        self.limiters: list[Limiter[Any]] = [self.limiter]
        self.destination = _tracing.describe(source)
        if group := spec.get("group"):
            self.destination[1]["messaging.consumer.group.name"] = group
        elif observer_id := spec.get("observer_id"):
            self.destination[1]["messaging.destination.subscription.name"] = observer_id
        self._execution: str = spec.get("execution", "")
        self._origin = spec.get("route", ""), spec.get("topic", "")
        self.calls_function = "target" in spec
        self._incompatible_logged_at = -math.inf

    def receive(self, shard: Shard[Attempt], item: Item, now: float) -> None:
        """Run a delivery that is not a duplicate."""
        _, token, _, _, delivery, default_concurrency = item
        if default_concurrency and self.spec.get("concurrency") is None:
            self.limiter.set_concurrency(default_concurrency)
        if not (handler := self.find_handler()):
            outcome = Outcome("cancelled", f"{Code.OBSERVER_NOT_ACTIVE}: the observer's function is not served")
            self.runtime.tracker.answer(shard, token, outcome)
            return
        delivery.execution = delivery.execution or self._execution
        delivery.route, delivery.topic = self._origin
        delivery._function = self.spec.get("id", "")
        attempt = shard.running[token] = Attempt(self, handler, shard, item, now)
        self.limiter.submit(attempt)

    def log_incompatible(self, delivery: Delivery, error: str) -> None:
        """Log a message that is handed back, at most once a minute. Any thread can call it."""
        if (now := monotonic()) - self._incompatible_logged_at >= _INCOMPATIBLE_LOG_INTERVAL:
            self._incompatible_logged_at = now
            log.warning(
                "handing back incompatible messages: %s message_id=%s error=%s",
                self.label,
                delivery.id,
                error,
                extra=_log_fields.of(delivery),
            )

    def start(self) -> None:
        """Prepare for the first registration."""

    async def drain(self, timeout: float) -> int:
        """Finish or hand back all deliveries. Returns the number of handlers that ignored their cancellation."""
        self.limiter.close()
        for shard in self.runtime.tracker.shards.values():
            for attempt in [a for a in shard.running.values() if a.consumer is self and a.is_parked]:
                self.runtime.tracker.discard(attempt)
        return await self.limiter.drain(timeout)


class Attempt(DeliveryRun):
    """The run of one delivery."""

    __slots__ = (
        "_flags",
        "_follow_ups",
        "_interruption_grace",
        "_is_throttled",
        "_outcome",
        "_progress",
        "_span",
        "_thread_id",
        "_timeout_outcome",
        "checked_at",
        "consumer",
        "delivery",
        "is_parked",
        "term",
        "valid_until",
    )

    def __init__(
        self, consumer: Consumer, handler: BoundHandler, shard: Shard[Attempt], item: Item, now: float
    ) -> None:
        _, self.token, timeout_ms, self._flags, delivery, _ = item
        context = handler.unsampled_context if self._flags & FLAG_UNSAMPLED else handler.context
        argument = Call(delivery.data, delivery) if consumer.calls_function else delivery
        Run.__init__(self, handler, argument, context, timeout_ms, math.inf)  # begin sets the deadline
        self.arrived_at = self.began_at = now
        self.was_blocked = False
        self.is_prefetched = self._flags & FLAG_PREFETCHED
        self.reports_start = self._flags & FLAG_REPORT_START
        self.consumer = consumer
        self.shard = shard
        self.delivery: Delivery = delivery
        connection = consumer.runtime.connection
        self.term = connection.term if now < connection.contact_until else -1
        """The period of contact with NATS in which the delivery was last known to be assigned to this worker."""
        self.valid_until = 0.0
        """The time until which a revalidation permits the handler to start."""
        self.checked_at = now
        self.is_parked = False
        """Whether the handler waits for a revalidation."""
        self._follow_ups: FollowUps | None = None
        self._span: Span | None = None
        self._outcome = _INTERNAL_FAILURE
        self._timeout_outcome = TIMEOUT
        self._thread_id = 0
        self._interruption_grace = 0.0
        self._progress = ""
        self._is_throttled = False

    def is_assigned(self, now: float) -> bool:
        connection = self.consumer.runtime.connection
        return (now < connection.contact_until and self.term == connection.term) or now < self.valid_until

    def begin(self) -> bool:
        # The check is made here because the process or the event loop can stall after the delivery has arrived.
        now = monotonic()
        if self.argument._reason or not self.is_assigned(now) or not self.consumer.limiter.claim(self, now):
            return False
        self.has_begun, self.began_at = True, now
        if self.timeout:
            self.deadline = now + self.timeout
            self._thread_id = threading.get_ident()
        consumer = self.consumer
        self.delivery._on_progress = self._set_progress
        self.delivery._timeout, self.delivery._keeps_result = self.timeout, bool(self._flags & FLAG_KEEPS_RESULTS)
        if self.delivery.route:
            max_payload = consumer.runtime.connection.max_payload
            self._follow_ups = FollowUps(self.delivery.execution, self.token, max_payload, self.delivery._labels)
            self.delivery._follow_ups = self._follow_ups
        may_start_trace = consumer.runtime.creates_spans and not self._flags & FLAG_UNSAMPLED
        if may_start_trace or "traceparent" in self.delivery.headers:
            destination = consumer.destination
            if self._flags & FLAG_EXECUTION:
                destination = _tracing.describe(f"/queue/{self.delivery.execution}/{self.delivery.route}")
            self._span = consumer.runtime.tracing.start_process(self.delivery, destination, self._flags)
        return True

    def undo_begin(self) -> None:
        if self._span:
            _tracing.end_process(self._span, _NOT_STARTED)
        self.has_begun, self.deadline = False, math.inf
        self._span = self._follow_ups = self.delivery._follow_ups = self.delivery._on_progress = None

    def end(self, result: object, error: BaseException | None) -> None:
        self.ended_at = now = monotonic()
        self.adjust_deadline(now)
        self.delivery._on_progress = None
        acknowledgment = ACKNOWLEDGED
        if self._follow_ups:
            succeeds = error is None and now < self.deadline and self.argument._reason in (None, "shutdown")
            acknowledgment = self._follow_ups.end(self.consumer.runtime.publish_late if succeeds else None)
        if error is not None:
            self._outcome = self._outcome_of(error)
        else:
            self._outcome = acknowledgment if result is None else self._with_result(acknowledgment, result)
        if self._span:
            _tracing.end_process(self._span, self._outcome)

    def adjust_deadline(self, now: float) -> None:
        if (process := self.argument._process) and self.timeout and self.argument._reason != "timeout":
            self.deadline = now + self.timeout - process.handler_seconds()

    def log_fields(self) -> dict[str, str]:
        return _log_fields.of(self.delivery, self._span or INVALID_SPAN)

    def signal_overdue(self) -> None:
        if self.ended_at:
            self._send_overdue("")
        elif process := self.argument._process:
            process.capture_stack(self._send_overdue)
        else:
            stack = _stacks.capture(self._thread_id, self.task)
            self._send_overdue("" if self.ended_at else stack)  # the thread may have begun another run

    def _send_overdue(self, stack: str) -> None:
        if self.argument._reason == "revoked":  # another worker may hold the same token
            return
        label, id, fields = self.consumer.label, self.delivery.id, self.log_fields()
        log.warning("handler timed out: %s message_id=%s timeout=%gs", label, id, self.timeout, extra=fields)
        text = with_stack("the handler timed out", stack)
        self._timeout_outcome = TIMEOUT._replace(error=text)  # unlike a signal, an outcome is sent again if it is lost
        self.consumer.runtime.tracker.signal(self.shard, self.token, OVERDUE._replace(error=text))

    def _with_result(self, acknowledgment: Outcome, result: object) -> Outcome:
        """Add the handler's output to an acknowledgment. The handler has succeeded, so no output may fail it."""
        is_kept = self._flags & FLAG_KEEPS_RESULTS
        if not is_kept and not isinstance(result, (bytes, str)):
            return acknowledgment
        try:
            data = payload(result)
        except WaybillError as error:
            if not is_kept:
                return acknowledgment
            label, id = self.consumer.label, self.delivery.id
            reason = result.reason if isinstance(result, Unencodable) else error.message
            log.error(
                "the handler's result is not kept: %s message_id=%s error=%s",
                label,
                id,
                reason,
                extra=self.log_fields(),
            )
            data = reason.encode(errors="replace")[:_MAX_RESULT_ERROR_BYTES]
            size = len(data) + 1  # marks the data as the reason
        else:
            size = len(data)
        room = acknowledgment_limit(self.consumer.runtime.connection.max_payload) - len(acknowledgment.follow_ups)
        fits = is_kept and len(data) <= min(room, MAX_KEPT_RESULT_BYTES)
        return Outcome(acknowledgment.name, "", 0, acknowledgment.follow_ups, data if fits else b"", size)

    def _set_progress(self, value: str) -> None:
        """Record a report on the handler's thread. Only one that ends a quiet period wakes the I/O thread."""
        self._progress = value
        if not self._is_throttled:
            self._is_throttled = True
            self.consumer.runtime.executor.io.post(self._send_progress, "")

    def _send_progress(self, previous: str) -> None:
        if self._progress is previous:
            self._is_throttled = False
            if self._progress is previous or self._is_throttled:  # the handler may have reported in between
                return
            self._is_throttled = True
        if self.shard.running.get(self.token) is self:
            value = self._progress
            body = f'{{"token":"{self.token.decode()}","value":{value}}}'.encode()
            self.consumer.runtime.connection.send(f"{OUTCOME_PREFIX}{self.shard.name}.progress", body)
            asyncio.get_running_loop().call_later(_PROGRESS_INTERVAL, self._send_progress, value)

    def _outcome_of(self, error: BaseException) -> Outcome:
        reason = self.argument._reason
        if reason in ("revoked", "cancelled"):
            return REVOKED
        failure = error if isinstance(error, Failure) else Failure.of(error)
        if reason == "shutdown" and failure.outcome == "failed":  # libraries wrap a cancellation in their own errors
            return _SHUTTING_DOWN
        if reason and isinstance(error, (asyncio.CancelledError, Cancelled)):
            return Outcome("failed", f"delivery timed out after {self.timeout:g} s (set by the option timeout)")
        if failure.outcome == "incompatible":
            self.consumer.log_incompatible(self.delivery, failure.text)
        if failure.outcome in ("failed", "rejected") and (detector := self.consumer.runtime.interruptions):
            # A handler process has its own detector.
            self.signal_grace = failure.signal_grace if failure is error else detector.grace(error, self.began_at)
            self._interruption_grace = self.signal_grace
        Failure.log(error, self.consumer.label, self.delivery, may_requeue=is_likely(self._interruption_grace))
        return Outcome(failure.outcome, failure.text, failure.retry_after_ms)

    def report(self) -> None:
        runtime, reason = self.consumer.runtime, self.argument._reason
        if reason == "revoked":
            runtime.tracker.discard(self)
        elif reason == "cancelled":
            runtime.tracker.settle(self, REVOKED)
        elif self._interruption_grace and self.consumer.limiter.is_closed and self.ended_at < self.deadline:
            text = "requeuing a message whose handler failed at shutdown: message_id=%s"
            log.info(text, self.delivery.id, extra=self.log_fields())
            self.hand_back()
        elif self.has_begun:
            outcome = self._timeout_outcome if self.ended_at >= self.deadline else self._outcome
            if is_likely(self._interruption_grace) and self.ended_at < self.deadline:
                log_if_dead(self.consumer.label, self.delivery, outcome.name, outcome.error)
            line = self.consumer.limiter.line
            runtime.tracker.settle(self, outcome, is_timed=True, backlog=line.backlog() if line.has_processes else 0)
        elif self.consumer.limiter.is_closed or self.is_assigned(monotonic()):
            self.hand_back()
        else:
            self.is_parked = True
            runtime.needs_revalidation.set()

    def abandon(self) -> None:
        # Requeuing a message of a FIFO queue would let it run twice concurrently.
        if not self.has_begun or not self._flags & FLAG_FIFO:
            self.hand_back()

    def hand_back(self) -> None:
        if self.is_assigned(monotonic()):
            self.consumer.runtime.tracker.settle(self, _SHUTTING_DOWN if self.has_begun else DECLINED)
        else:
            self.consumer.runtime.tracker.discard(self)
