"""The flow control of a worker. Except for `Lane.claim`, it runs on the I/O thread."""

import asyncio
import bisect
import math
from time import monotonic
from typing import Any

from waybill._client._executor import Executor, Remote, Succession
from waybill._client._holds import Holds
from waybill._client._limiter import Limiter
from waybill._client._tracker import DeliveryRun, Tracker
from waybill._wire._concurrency import Flag, Tasks
from waybill._wire._options import MAX_CONCURRENCY

_MAX_WAIT = 0.1  # after which a delivery that cannot start is declined
_MAX_SUCCESSOR_WAIT = 0.02  # after which a busy process returns a delivery to its line
_MAX_LOOP_WAIT = 1  # replaces _MAX_WAIT while other code blocks the event loop
_SLOW_HANDLER = _MAX_WAIT / 4  # from which the surplus of several routers cannot start within _MAX_WAIT


class Line:
    """Gives a number of slots to the deliveries of its lanes, in the order of their arrival.

    The stages and jobs that share threads or processes share a line. Any other subscription has its own.
    """

    def __init__(self, tracker: Tracker[Any], capacity: int = MAX_CONCURRENCY, *, has_processes: bool = False) -> None:
        self.capacity = capacity
        self.has_processes = has_processes
        """Whether the handlers run in other processes, so that they can neither block nor crash this one."""
        self.holds = Holds(tracker, self)
        self.lanes: list[Lane] = []
        self.waiting: set[Lane] = set()
        """The lanes whose queue is not empty."""
        self.running = 0
        self.successors = 0
        """The number of deliveries that wait inside busy processes."""
        self.arrivals = 0
        self.moved_at = 0.0
        """When a slot was last taken."""

    @property
    def is_hung(self) -> bool:
        return 0 < self.capacity <= sum(lane.count_hung() for lane in self.lanes)

    def free_slots(self) -> int:
        return self.capacity - self.running  # a delivery waits beside a free slot only for the limit of its lane

    def backlog(self) -> int:
        """Return the number of deliveries that wait for a slot, or 0 while a slot is unused."""
        if self.running < self.capacity:
            return 0
        return self.successors + sum([len(lane.queue) for lane in self.waiting])

    def resize(self, capacity: int) -> None:
        self.capacity = capacity
        self.advance(monotonic())
        self.holds.release()

    def advance(self, now: float) -> None:
        """Fill the free slots. A lane that has reached its own limit delays no other lane."""
        while self.waiting and self.running < self.capacity:
            first = None
            for lane in self.waiting:
                if len(lane.active) < lane.limit and (not first or lane.queue[0].position < first.queue[0].position):
                    first = lane
            if not first:
                break
            first.start_next(now)
        self.send_successors(now)

    def send_successors(self, now: float) -> None:
        """Pass waiting deliveries to busy processes, which would otherwise be idle for a round trip after each run."""
        while self.has_processes and self.waiting:
            if not min(self.waiting, key=_first_position).send_successor(now):
                return


def _first_position(lane: Lane) -> int:
    return lane.queue[0].position


class Lane(Limiter[DeliveryRun]):
    """The deliveries of one subscription in a line. Routers exceed its concurrency, by prefetch and by their number.

    It declines the deliveries that cannot start soon, each with a hold. While an `async def` handler blocks its event
    loop, the limit is 1, so that other workers receive the remaining messages.
    """

    def __init__(self, executor: Executor, tracker: Tracker[Any], line: Line, limit: int | None, label: str) -> None:
        super().__init__(executor, MAX_CONCURRENCY if limit is None else limit, label)
        self.line = line
        self._holds = line.holds
        self._tracker = tracker
        self._concurrency = self.limit
        self._moved_at = 0.0  # when a slot was last taken
        self._declined_from: set[str] = set()  # the shards that may have deliveries in transit behind a declined one
        # The attempts that have a slot but have not begun, with the time at which they got it. The thread that pops an
        # attempt decides whether it runs.
        self._unclaimed: dict[DeliveryRun, float] = {}
        self._claimed_at = 0.0
        self._successors: set[DeliveryRun] = set()
        self._has_no_successors = Flag()  # set only after `close`
        self._wait_timer: asyncio.TimerHandle | None = None
        self._start_reports = Tasks()
        line.lanes.append(self)

    def set_concurrency(self, concurrency: int) -> None:
        """Apply the mesh's default to a subscription that has no concurrency of its own."""
        if concurrency != self._concurrency:
            self.limit = self._concurrency = concurrency
            self.line.advance(monotonic())

    def free_slots(self) -> int:
        return self.limit - len(self.active) - len(self.queue) - len(self._successors)

    def submit(self, run: DeliveryRun) -> None:
        if self.is_closed:
            run.report()
            return
        line = self.line
        now = run.queued_at = monotonic()
        is_full = len(self.active) >= self.limit
        if not run.is_prefetched:
            self._declined_from.discard(run.shard.name)
        if run.shard.name in self._declined_from:
            self._decline(run)
        elif not is_full and line.running < line.capacity:
            self._start(run, now)
        elif now - (self._moved_at if is_full else line.moved_at) >= _MAX_WAIT:
            self._decline(run)
        else:
            run.position = line.arrivals = line.arrivals + 1
            self.queue.append(run)
            line.waiting.add(self)
            line.send_successors(now)
        if not self._wait_timer:
            self._arm_wait_timer(now)
        if self._holds.by_lane:
            self._holds.record_arrival(self)
            self._holds.release()

    def start_next(self, now: float) -> None:
        """Give a free slot to the first delivery in the queue."""
        if now - self.queue[0].queued_at >= _MAX_WAIT:  # the process was blocked, so the wait timer is late
            self._decline_stale()
            return
        self._start(self.queue.popleft(), now)
        if not self.queue:
            self.line.waiting.discard(self)

    def send_successor(self, now: float) -> bool:
        """Pass the first delivery in the queue to a busy process, or return False if it must wait here."""
        run = self.queue[0]
        remote, start_by = run.handler.function, now + _MAX_SUCCESSOR_WAIT
        if not isinstance(remote, Remote) or run.reports_start or start_by > run.queued_at + _MAX_WAIT:
            return False
        self._unclaimed[run] = now
        if not remote.send_successor(run, Succession(self, start_by)):
            self._unclaimed.pop(run, None)
            return False
        self._successors.add(self.queue.popleft())
        self.line.successors += 1
        if not self.queue:
            self.line.waiting.discard(self)
        return True

    def promote(self, run: DeliveryRun) -> None:
        now = run.began_at = monotonic()
        self._take_slot(run, now)
        self._remove_successor(run)

    def take_back(self, run: DeliveryRun) -> None:
        run.undo_begin()
        if self._deactivate(run):
            self.line.running -= 1
        else:
            self._remove_successor(run)
        if self.is_closed or run.argument._reason:
            run.report()
            return
        bisect.insort(self.queue, run, key=lambda waiting: waiting.position)
        self.line.waiting.add(self)
        if self._wait_timer:
            self._wait_timer.cancel()
        self._arm_wait_timer(monotonic())

    def _remove_successor(self, run: DeliveryRun) -> None:
        self._successors.remove(run)
        self.line.successors -= 1
        if self.is_closed and not self._successors:
            self._has_no_successors.set()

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
        self.line.waiting.discard(self)
        self._holds.by_lane.pop(self, None)
        if self._wait_timer:
            self._wait_timer.cancel()
        for run in self._successors:
            if process := run.argument._process:
                process.withdraw_successors()

    async def drain(self, timeout: float) -> int:
        self.close()
        if self._successors:  # each is promoted or taken back shortly after its start-by time
            await self._has_no_successors.wait(timeout + _MAX_WAIT)
        stuck = await super().drain(timeout)
        await self._start_reports.close()
        return stuck

    def _take_slot(self, run: DeliveryRun, now: float) -> None:
        run.slot_taken_at = self._moved_at = self.line.moved_at = now
        self.line.running += 1
        self._activate(run, now)

    def _start(self, run: DeliveryRun, now: float) -> None:
        self._take_slot(run, now)
        if run.reports_start:
            self._start_reports.spawn(self._start_after_report(run))
        else:
            self._unclaimed[run] = now
            self._executor.start(run)

    async def _start_after_report(self, run: DeliveryRun) -> None:
        """Start a handler that may have crashed an earlier worker, once a crash would count against its message."""
        may_start = not run.argument._reason and run.is_assigned(monotonic())
        if may_start and await self._tracker.report_start(run) and not self.is_closed:
            now = self._unclaimed[run] = monotonic()
            self._executor.start(run)
            if not self._wait_timer:
                self._arm_wait_timer(now)
            return
        if may_start:
            self._hold(run)
            self._decline_queue()
        self._finish(run)

    def _finish(self, run: DeliveryRun) -> None:
        if run.signal_grace and not self.is_closed:
            asyncio.get_running_loop().call_later(run.signal_grace, self._finish, run)
            run.signal_grace = 0
            return
        line, holds = self.line, self._holds
        now = run.slot_freed_at = monotonic()
        uses_up_hold = False
        if not run.has_begun or run in self._overdue:
            self._finish_irregular(run)
        else:
            duration = run.ended_at - run.began_at
            if duration < _MAX_WAIT:
                self.limit = self._concurrency
            if run.ended_at >= run.deadline:
                run.signal_overdue()
            elif duration < _SLOW_HANDLER:
                uses_up_hold = True  # the surplus of a fast handler starts in time
            elif holds.by_lane and any(holds.contenders(self)):
                self._hold(run)  # the slot passes to the router and lane that have waited longest
        if self._deactivate(run):
            line.running -= 1
        if line.waiting:
            line.advance(now)
        run.report()
        if holds.by_lane:
            if uses_up_hold:
                holds.release_next(holds.contenders(self))
            holds.release()

    def _finish_irregular(self, run: DeliveryRun) -> None:
        """Adjust the limit after a run that has not begun, or has blocked its event loop."""
        self._unclaimed.pop(run, None)
        if run.was_blocked:
            run.was_blocked, self.limit = False, 1
            self._tracker.suspend_timings()
            self._hold(run)
            self._decline_queue()

    def _time_out(self, run: DeliveryRun) -> None:
        run.signal_overdue()
        super()._time_out(run)

    def _hold(self, run: DeliveryRun) -> None:
        if not run.has_begun:
            self._declined_from.add(run.shard.name)
        if not self.is_closed and not run.argument._reason and run.is_assigned(monotonic()):
            self._holds.add(self, run)

    def _decline(self, run: DeliveryRun) -> None:
        self._hold(run)
        run.report()

    def _decline_queue(self) -> None:
        self.line.waiting.discard(self)
        while self.queue:
            self._decline(self.queue.popleft())

    def _decline_stale(self) -> None:
        """Decline the first delivery in the queue, and all that would otherwise overtake it.

        The jobs of a named queue can be in several lanes. They may overtake only a job that waits for its own limit.
        """
        waits_for_own_limit = self.limit < self.line.capacity and len(self.active) >= self.limit
        lanes = [self] if waits_for_own_limit else self.line.waiting
        self._moved_at = -math.inf  # also declines the deliveries in transit, until a slot is free
        if not waits_for_own_limit:
            self.line.moved_at = -math.inf
        for lane in sorted(lanes, key=_first_position):
            lane._decline_queue()

    def _arm_wait_timer(self, now: float) -> None:
        due = (self.queue[0].queued_at if self.queue else now) + _MAX_WAIT
        self._wait_timer = asyncio.get_running_loop().call_later(due - now, self._decline_waiting, due)

    def _decline_waiting(self, due: float) -> None:
        """Decline the attempts that have waited for _MAX_WAIT, for a slot or for a blocked event loop."""
        now, self._wait_timer = monotonic(), None
        if now - due >= _MAX_WAIT and not self.line.has_processes:  # for example, a handler has held the GIL
            self._tracker.suspend_timings()
        stale = [run for run, since in self._unclaimed.copy().items() if now - since >= _MAX_WAIT]
        if stale or (self.active and self.limit < self._concurrency):
            self._check_event_loop(stale, now)
        if self.queue and now - self.queue[0].queued_at >= _MAX_WAIT:
            self._decline_stale()
        self._holds.release()
        if self.queue or self._unclaimed or (self.active and self.limit < self._concurrency):
            self._arm_wait_timer(now)

    def _check_event_loop(self, stale: list[DeliveryRun], now: float) -> None:
        # Only this lane's handlers lower the limit. Otherwise other code that keeps the loop busy could starve it.
        if any(run.occupies_event_loop() for run in self.active):
            self.limit = 1
            self._tracker.suspend_timings()
        else:
            self.limit = self._concurrency
            stale = [run for run in stale if now - run.queued_at >= _MAX_LOOP_WAIT]
        for run in stale:
            if run.is_assigned(now) and self._unclaimed.pop(run, None) is not None:
                self._deactivate(run)
                self.line.running -= 1
                self._hold(run)
                run.hand_back()
        if stale:
            self._decline_queue()
        self.line.advance(now)
