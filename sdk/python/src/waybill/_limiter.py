"""The concurrency limit, timeouts and draining of one handler's runs. It runs on the I/O thread."""

from __future__ import annotations

import asyncio
from collections import deque
from time import monotonic

from ._concurrency import Flag, log
from ._executor import Executor, Run

_CANCEL_GRACE = 5
_WARNING_SHARE = 0.8
_MIN_SWEEP_INTERVAL = 0.02


class Limiter:
    """Starts runs in order, at most `limit` at a time.

    A run that has timed out releases its slot, so that handlers that ignore cancellation do not block the others.
    """

    def __init__(self, executor: Executor, limit: int, source: str) -> None:
        self.is_closed = False
        self._executor = executor
        self._limit = limit
        self._source = source
        self._queue: deque[Run] = deque()
        self._active: dict[Run, float] = {}  # with the time of the warning, and then of the timeout
        self._overdue: set[Run] = set()
        self._idle = Flag()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = float("inf")

    def submit(self, run: Run) -> None:
        if self.is_closed:
            run.report()
        elif len(self._active) < self._limit:
            self._start(run)
        else:
            self._queue.append(run)

    def close(self) -> None:
        """Hand back the runs that have not started, and all later ones."""
        self.is_closed = True
        while self._queue:
            self._queue.popleft().report()

    async def drain(self, timeout: float) -> int:
        """Close, wait for the running handlers, and cancel them after the timeout. Returns how many did not end."""
        self.close()
        if (self._active or self._overdue) and not await self._idle.wait(timeout):
            for run in [*self._active, *self._overdue]:
                if not run.argument._reason:
                    self._executor.cancel(run, "shutdown")
            await self._idle.wait(_CANCEL_GRACE)
        if self._timer:
            self._timer.cancel()
        stuck = [*self._active, *self._overdue]
        for run in stuck:
            run.abandon()
        return len(stuck)

    def finish_orphans(self) -> None:
        """Finish the runs on a closed event loop, which will never report their end."""
        for run in [*self._active, *self._overdue]:
            if run.handler.is_orphaned:
                self._finish(run)

    def _start(self, run: Run) -> None:
        due = self._active[run] = run.deadline - (1 - _WARNING_SHARE) * run.timeout
        if due < self._timer_due:
            self._schedule(due)
        run.on_finished = self._finish
        self._executor.start(run)

    def _finish(self, run: Run) -> None:
        if self._active.pop(run, None) is None:
            self._overdue.discard(run)
        if self._queue:
            self._start_queued()
        if self.is_closed and not self._active and not self._overdue:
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
            if now < run.deadline:
                self._active[run] = run.deadline
                log.warning(
                    "handler has used 80%% of its timeout; raise the timeout if it needs longer: queue=%s timeout=%gs",
                    self._source,
                    run.timeout,
                )
                continue
            del self._active[run]
            self._overdue.add(run)
            if not run.argument._reason:
                self._executor.cancel(run, "timeout")
        self._start_queued()
        if (due := min(self._active.values(), default=float("inf"))) < self._timer_due:
            self._schedule(due)
