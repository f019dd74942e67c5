"""The concurrency limit, timeouts and draining of one handler's runs. It runs on the I/O thread."""

from __future__ import annotations

import asyncio
from collections import deque
from time import monotonic
from typing import Generic, TypeVar

from waybill._client._executor import Executor, Run
from waybill._wire._concurrency import Flag, log

_CANCEL_GRACE = 5
_WARNING_SHARE = 0.8
_MIN_SWEEP_INTERVAL = 0.02

R = TypeVar("R", bound=Run)


class Limiter(Generic[R]):
    """Starts runs in order, at most `limit` at a time.

    A run that has timed out keeps its slot until it ends, so that handlers that ignore cancellation do not accumulate.
    """

    def __init__(self, executor: Executor, limit: int, label: str) -> None:
        self.is_closed = False
        self._executor = executor
        self._limit = limit
        self._label = label
        self._queue: deque[R] = deque()
        self._active: dict[R, float] = {}  # with the time of the warning, and then of the timeout
        self._overdue: set[R] = set()  # a subset of _active
        self._idle = Flag()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = float("inf")

    @property
    def is_hung(self) -> bool:
        """Whether every slot belongs to a handler that has outlasted its timeout by more than the grace period."""
        return 0 < self._limit <= sum(run.deadline + _CANCEL_GRACE < monotonic() for run in self._overdue)

    def submit(self, run: R) -> None:
        if self.is_closed:
            run.report()
        elif len(self._active) < self._limit:
            self._start(run)
        else:
            while self._queue and self._queue[0].deadline <= monotonic():  # calls behind hung handlers
                self._queue.popleft().report()
            self._queue.append(run)

    def close(self) -> None:
        """Hand back the runs that have not started, and all later ones."""
        self.is_closed = True
        while self._queue:
            self._queue.popleft().report()

    async def drain(self, timeout: float) -> int:
        """Close, wait for the running handlers, and cancel them after the timeout. Returns how many did not end."""
        self.close()
        if self._active and not await self._idle.wait(timeout):
            for run in list(self._active):
                if not run.argument._reason:
                    self._executor.cancel(run, "shutdown")
            await self._idle.wait(_CANCEL_GRACE)
        if self._timer:
            self._timer.cancel()
        stuck = list(self._active)
        for run in stuck:
            run.abandon()
        return len(stuck)

    def finish_orphans(self) -> None:
        """Finish the runs on a closed event loop, which will never report their end."""
        for run in list(self._active):
            if run.handler.is_orphaned:
                self._finish(run)

    def _start(self, run: R) -> None:
        due = self._active[run] = _warning_time(run, monotonic())
        if due < self._timer_due:
            self._schedule(due)
        run.on_finished = self._finish
        self._executor.start(run)

    def _finish(self, run: R) -> None:
        self._active.pop(run, None)
        self._overdue.discard(run)
        if self._queue:
            self._start_queued()
        if self.is_closed and not self._active:
            self._idle.set()
        run.report()

    def _start_queued(self) -> None:
        while self._queue and len(self._active) < self._limit:
            self._start(self._queue.popleft())

    def _schedule(self, due: float) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer_due = due
        self._timer = asyncio.get_running_loop().call_later(max(due - monotonic(), _MIN_SWEEP_INTERVAL), self._sweep)

    def _sweep(self) -> None:
        """Warn about and time out the runs that are due. One timer serves all runs."""
        now, self._timer_due = monotonic(), float("inf")
        for run in [run for run, due in self._active.items() if due <= now]:
            if not run.ended_at:
                run.adjust_deadline(now)
            if run.ended_at:  # its result is on the way to this thread
                self._active[run] = float("inf")
            elif now < (due := _warning_time(run, now)):
                self._active[run] = due
            elif now < run.deadline:
                self._active[run] = run.deadline
                log.warning(
                    "handler has used 80%% of its timeout; raise the timeout if it needs longer: %s timeout=%gs",
                    self._label,
                    run.timeout,
                    extra=run.log_fields(),
                )
            else:
                self._time_out(run)
        if (due := min(self._active.values(), default=float("inf"))) < self._timer_due:
            self._schedule(due)

    def _time_out(self, run: R) -> None:
        self._active[run] = float("inf")
        self._overdue.add(run)
        if not run.argument._reason:
            self._executor.cancel(run, "timeout")


def _warning_time(run: Run, now: float) -> float:
    """Return the earliest time for the warning. A delivery has no deadline until its handler begins."""
    return min(run.deadline, now + run.timeout) - (1 - _WARNING_SHARE) * run.timeout if run.timeout else float("inf")
