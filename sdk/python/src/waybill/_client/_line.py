"""The flow control of one subscription. Except for `Line.claim`, it runs on the I/O thread."""

from __future__ import annotations

import asyncio
from collections import deque
from time import monotonic
from typing import Any

from waybill._client._executor import Executor
from waybill._client._limiter import Limiter
from waybill._client._tracker import DeliveryRun, Shard, Tracker
from waybill._wire._frames import HOLD, READY
from waybill._wire._options import DEFAULT_CONCURRENCY, MAX_CONCURRENCY

_MAX_WAIT = 0.1  # after which a delivery that cannot start is declined
_MAX_LOOP_WAIT = 1  # replaces _MAX_WAIT while other code blocks the event loop
_SLOW_HANDLER = _MAX_WAIT / 4  # from which the surplus of several routers cannot start within _MAX_WAIT
_REFILL_WAIT = 0.02  # for a router to use a released hold
_HOLD_TIMEOUT = 5  # after which a router releases a hold itself


class Line(Limiter[DeliveryRun]):
    """Enforces the concurrency of a subscription, which each router fills separately.

    It declines the deliveries that cannot start soon. Each leaves a hold, which keeps one slot occupied at its router.
    Holds are released in order as handlers end, so the routers take turns. While an `async def` handler blocks its
    event loop, the limit is 1, so that other workers receive the remaining messages.
    """

    def __init__(self, executor: Executor, tracker: Tracker[Any], limit: int | None, label: str) -> None:
        self._is_mesh_default = limit is None
        limit = MAX_CONCURRENCY if limit is None else limit
        super().__init__(executor, limit, label)
        self._tracker = tracker
        self._concurrency = limit
        self._holds: deque[tuple[Shard[Any], bytes, float]] = deque()
        self._expected = 0  # released holds for which no delivery has arrived yet
        self._moved_at = 0.0  # when a slot was last taken
        # The attempts that have a slot but have not begun, with the time at which they got it. The thread that pops an
        # attempt decides whether it runs.
        self._unclaimed: dict[DeliveryRun, float] = {}
        self._claimed_at = 0.0
        self._wait_timer: asyncio.TimerHandle | None = None
        self._refill_timer: asyncio.TimerHandle | None = None

    def submit(self, run: DeliveryRun) -> None:
        now = run.arrived_at = monotonic()
        if self._expected:
            self._expected -= 1
        if len(self._active) >= self._limit and now - self._moved_at >= _MAX_WAIT:
            self._decline(run)
        else:
            super().submit(run)
            self._arm_wait_timer()
        self._release_holds()

    def claim(self, run: DeliveryRun, now: float) -> bool:
        """Report on the handler's thread whether an attempt may begin."""
        since = self._unclaimed.pop(run, None)
        if since is None:
            return False
        # A predecessor that holds the GIL also stops the wait timer, and its outcome has not been sent yet.
        if since <= self._claimed_at <= now - _MAX_WAIT and run.handler.is_async:
            run.was_blocked = True
            return False
        self._claimed_at = now
        return True

    def close(self) -> None:
        """Hand back the attempts that wait for a slot, and all later ones. The routers let the holds expire."""
        super().close()
        self._holds.clear()
        for timer in self._wait_timer, self._refill_timer:
            if timer:
                timer.cancel()

    def _start(self, run: DeliveryRun) -> None:
        self._unclaimed[run] = self._moved_at = monotonic()
        super()._start(run)

    def _finish(self, run: DeliveryRun) -> None:
        if run.signal_grace and not self.is_closed:
            asyncio.get_running_loop().call_later(run.signal_grace, self._finish, run)
            run.signal_grace = 0
            return
        at_least = 0
        if not run.has_begun:
            self._unclaimed.pop(run, None)
            if run.was_blocked:
                run.was_blocked, self._limit = False, 1
                self._hold(run)
        elif run not in self._overdue:
            duration = run.ended_at - run.began_at
            if duration < _MAX_WAIT:
                self._limit = self._concurrency
            if run.ended_at >= run.deadline:
                run.signal_overdue()
            elif self._holds and duration >= _SLOW_HANDLER:
                self._hold(run)  # the slot passes to the router that has waited longest
            else:
                at_least = 1  # fast handlers use up the holds, because their surplus starts in time
        elif self._is_mesh_default and len(self._overdue) == 1:
            self._limit = self._concurrency = MAX_CONCURRENCY
        super()._finish(run)
        self._release_holds(at_least)

    def _time_out(self, run: DeliveryRun) -> None:
        if self._is_mesh_default and not self._overdue:  # only the router knows the limit, and it ignores overdue runs
            self._limit = self._concurrency = max(DEFAULT_CONCURRENCY, len(self._active))
        run.signal_overdue()
        super()._time_out(run)

    def _decline(self, run: DeliveryRun) -> None:
        self._hold(run)
        run.report()

    def _hold(self, run: DeliveryRun) -> None:
        now = monotonic()
        if not self.is_closed and not run.argument._reason and run.is_assigned(now):
            self._tracker.signal(run.shard, run.token, HOLD)
            self._holds.append((run.shard, run.token, now))

    def _free_slots(self) -> int:
        return self._limit - len(self._active) - len(self._queue)

    def _release_holds(self, at_least: int = 0) -> None:
        """Release the expired holds, and then one for each free slot, but no fewer than `at_least`."""
        if not self._holds:
            return
        while self._holds and monotonic() - self._holds[0][2] >= _HOLD_TIMEOUT:
            self._tracker.signal(*self._holds.popleft()[:2], READY)
        for _ in range(min(len(self._holds), max(at_least, self._free_slots() - self._expected))):
            self._tracker.signal(*self._holds.popleft()[:2], READY)
            self._expected += 1
            if self._expected == 1:
                if self._refill_timer:
                    self._refill_timer.cancel()
                self._refill_timer = asyncio.get_running_loop().call_later(_REFILL_WAIT, self._refill)

    def _refill(self) -> None:
        """Stop waiting for the routers that had no message. Doubling quickly reaches a router that has a backlog."""
        unused, self._expected = self._expected, 0
        if self._free_slots() > 0:
            self._release_holds(2 * unused)

    def _arm_wait_timer(self) -> None:
        if not self._wait_timer and not self.is_closed:
            waited = monotonic() - self._queue[0].arrived_at if self._queue else 0
            self._wait_timer = asyncio.get_running_loop().call_later(_MAX_WAIT - waited, self._decline_waiting)

    def _decline_waiting(self) -> None:
        """Decline the attempts that have waited for _MAX_WAIT, for a slot or for a blocked event loop."""
        now, self._wait_timer = monotonic(), None
        stale = [run for run, since in self._unclaimed.copy().items() if now - since >= _MAX_WAIT]
        if stale or (self._active and self._limit < self._concurrency):
            self._check_event_loop(stale, now)
        while self._queue and now - self._queue[0].arrived_at >= _MAX_WAIT:
            self._decline(self._queue.popleft())
        self._release_holds()
        if self._queue or self._unclaimed or (self._active and self._limit < self._concurrency):
            self._arm_wait_timer()

    def _check_event_loop(self, stale: list[DeliveryRun], now: float) -> None:
        # Only this line's handlers lower the limit. Otherwise other code that keeps the loop busy could starve it.
        if any(run.occupies_event_loop() for run in self._active):
            self._limit = 1
        else:
            self._limit = self._concurrency
            stale = [run for run in stale if now - run.arrived_at >= _MAX_LOOP_WAIT]
        for run in stale:
            if run.is_assigned(now) and self._unclaimed.pop(run, None) is not None:
                del self._active[run]
                self._hold(run)
                run.hand_back()
        self._start_queued()
