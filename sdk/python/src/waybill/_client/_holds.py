"""The holds of a line. See "Flow control" in docs/development/sdk-protocol.md. It runs on the I/O thread."""

import asyncio
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from time import monotonic
from typing import Any, NamedTuple, Protocol

from waybill._client._tracker import DeliveryRun, Shard, Tracker
from waybill._wire._frames import HOLD, READY

_REFILL_WAIT = 0.02  # for a router to use a released hold
_HOLD_TIMEOUT = 5  # after which a router releases a hold itself


class Slots(Protocol):
    """A line, or one of its lanes."""

    def free_slots(self) -> int:
        """Return the limit minus the running and the waiting deliveries."""


class _Hold(NamedTuple):
    token: bytes
    expires_at: float


class Holds:
    """Keeps slots occupied at the routers. Lanes take turns to release a hold, and so do the shards of each lane."""

    def __init__(self, tracker: Tracker[Any], line: Slots) -> None:
        self.by_lane: dict[Slots, dict[Shard[Any], deque[_Hold]]] = {}
        """Has only the lanes and shards with a hold, in the order of their turns."""
        self._tracker = tracker
        self._line = line
        self._expected: Counter[Slots] = Counter()  # released holds for which no delivery has arrived yet
        self._expected_total = 0
        self._next_expiry = 0.0  # no hold expires earlier
        self._refill_timer: asyncio.TimerHandle | None = None

    def add(self, lane: Slots, run: DeliveryRun) -> None:
        """Hold the slot of a delivery. Call it before the outcome is sent."""
        self._tracker.signal(run.shard, run.token, HOLD)
        shards = self.by_lane.setdefault(lane, {})
        shards.setdefault(run.shard, deque()).append(_Hold(run.token, monotonic() + _HOLD_TIMEOUT))

    def record_arrival(self, lane: Slots) -> None:
        if self._expected[lane]:
            self._expected[lane] -= 1
            self._expected_total -= 1

    def contenders(self, freed: Slots | None = None) -> Iterator[Slots]:
        """Return the lanes with a hold that could use a slot of the line, after a handler of `freed` has ended."""
        return (lane for lane in self.by_lane if lane is freed or lane.free_slots() > 0)

    def release(self) -> None:
        """Release the expired holds, and then one for each free slot."""
        if (now := monotonic()) >= self._next_expiry:
            self._release_expired(now)
        for _ in range(self._line.free_slots() - self._expected_total):
            if not self.release_next(lane for lane in self.by_lane if lane.free_slots() > self._expected[lane]):
                break

    def release_next(self, lanes: Iterable[Slots]) -> bool:
        """Release the next hold of the first of these lanes, or return False if there are none."""
        if (lane := next(iter(lanes), None)) is None:
            return False
        if not self._expected_total:
            if self._refill_timer:
                self._refill_timer.cancel()
            self._refill_timer = asyncio.get_running_loop().call_later(_REFILL_WAIT, self._refill)
        self._expected[lane] += 1
        self._expected_total += 1
        shards = self.by_lane[lane] = self.by_lane.pop(lane)  # a move to the end of the dict ends the turn
        shard = next(iter(shards))
        shards[shard] = shards.pop(shard)
        self._pop(lane, shard)
        return True

    def _release_expired(self, now: float) -> None:
        self._next_expiry = now + _HOLD_TIMEOUT
        for lane, shards in list(self.by_lane.items()):
            for shard, holds in list(shards.items()):
                while holds and holds[0].expires_at <= now:
                    self._pop(lane, shard)
                if holds:
                    self._next_expiry = min(self._next_expiry, holds[0].expires_at)

    def _pop(self, lane: Slots, shard: Shard[Any]) -> None:
        shards = self.by_lane[lane]
        self._tracker.signal(shard, shards[shard].popleft().token, READY)
        if not shards[shard]:
            del shards[shard]
        if not shards:
            del self.by_lane[lane]

    def _refill(self) -> None:
        """Stop waiting for the routers that had no message. Doubling quickly reaches a router that has a backlog."""
        unused, self._expected_total = self._expected_total, 0
        self._expected.clear()
        if self._line.free_slots() > 0:
            for _ in range(2 * unused):
                self.release_next(self.contenders())
            self.release()
