"""The concurrency limit, timeouts and draining of one handler's runs. It runs on the I/O thread."""

import asyncio
import math
from collections import deque
from time import monotonic

from waybill._client._executor import Executor, Run
from waybill._wire._concurrency import Flag, log

_CANCEL_GRACE = 5
_WARNING_SHARE = 0.8
_MIN_SWEEP_INTERVAL = 0.02


class Limiter[R: Run]:
    """Starts runs in order, at most `limit` at a time.

    A run that has timed out keeps its slot until it ends, so that handlers that ignore cancellation do not accumulate.
    """

    def __init__(self, executor: Executor, limit: int, label: str) -> None:
        self.is_closed = False
        self._executor = executor
        self.limit = limit
        self._label = label
        self.queue: deque[R] = deque()
        self.active: dict[R, float] = {}  # with the time of the warning, and then of the timeout
        self._overdue: set[R] = set()  # a subset of _active
        self._idle = Flag()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf

    @property
    def is_hung(self) -> bool:
        """Whether every slot belongs to a hung handler."""
        return 0 < self.limit <= self.count_hung()

    def count_hung(self) -> int:
        """Return the number of handlers that have outlasted their timeout by more than the grace period."""
        return sum(run.deadline + _CANCEL_GRACE < monotonic() for run in self._overdue)

    def submit(self, run: R) -> None:
        if self.is_closed:
            run.report()
        elif len(self.active) < self.limit:
            self._start(run, monotonic())
        else:
            while self.queue and self.queue[0].deadline <= monotonic():  # calls behind hung handlers
                self.queue.popleft().report()
            self.queue.append(run)

    def close(self) -> None:
        """Hand back the runs that have not started, and all later ones."""
        self.is_closed = True
        while self.queue:
            self.queue.popleft().report()

    async def drain(self, timeout: float) -> int:
        """Close, wait for the running handlers, and cancel them after the timeout. Returns how many did not end."""
        self.close()
        self._idle.clear()  # a successor can become active after the close
        if self.active and not await self._idle.wait(timeout):
            for run in list(self.active):
                if not run.argument._reason:
                    self._executor.cancel(run, "shutdown")
            await self._idle.wait(_CANCEL_GRACE)
        if self._timer:
            self._timer.cancel()
        stuck = list(self.active)
        for run in stuck:
            run.abandon()
        return len(stuck)

    def finish_orphans(self) -> None:
        """Finish the runs on a closed event loop, which will never report their end."""
        for run in list(self.active):
            if run.handler.is_orphaned:
                self._finish(run)

    def _start(self, run: R, now: float) -> None:
        self._activate(run, now)
        self._executor.start(run)

    def _finish(self, run: R) -> None:
        self._deactivate(run)
        while self.queue and len(self.active) < self.limit:
            self._start(self.queue.popleft(), monotonic())
        run.report()

    def _activate(self, run: R, now: float) -> None:
        due = self.active[run] = _warning_time(run, now)
        if due < self._timer_due:
            self._schedule(due)
        run.on_finished = self._finish

    def _deactivate(self, run: R) -> bool:
        """Free the slot of a run, or return False if it has none."""
        if self.active.pop(run, None) is None:
            return False
        self._overdue.discard(run)
        if self.is_closed and not self.active:
            self._idle.set()
        return True

    def _schedule(self, due: float) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer_due = due
        self._timer = asyncio.get_running_loop().call_later(max(due - monotonic(), _MIN_SWEEP_INTERVAL), self._sweep)

    def _sweep(self) -> None:
        """Warn about and time out the runs that are due. One timer serves all runs."""
        now, self._timer_due = monotonic(), math.inf
        for run in [run for run, due in self.active.items() if due <= now]:
            if not run.ended_at:
                run.adjust_deadline(now)
            if run.ended_at:  # its result is on the way to this thread
                self.active[run] = math.inf
            elif now < (due := _warning_time(run, now)):
                self.active[run] = due
            elif now < run.deadline:
                self.active[run] = run.deadline
                log.warning(
                    "handler has used 80%% of its timeout; raise the timeout if it needs longer: %s timeout=%gs",
                    self._label,
                    run.timeout,
                    extra=run.log_fields(),
                )
            else:
                self._time_out(run)
        if (due := min(self.active.values(), default=math.inf)) < self._timer_due:
            self._schedule(due)

    def _time_out(self, run: R) -> None:
        self.active[run] = math.inf
        self._overdue.add(run)
        if not run.argument._reason:
            self._executor.cancel(run, "timeout")


def _warning_time(run: Run, now: float) -> float:
    """Return the earliest time for the warning. A delivery has no deadline until its handler begins."""
    if run.deadline == math.inf:
        return now + _WARNING_SHARE * run.timeout if run.timeout else math.inf
    return run.deadline - (1 - _WARNING_SHARE) * run.timeout
