"""The runs that a handler process has received and not yet answered. It is used on the I/O thread.

A successor is a run that was sent to a busy process. The process starts it only before its start-by time, and only
directly after its predecessor. The process records a claim before it reads the clock, and this module reads the clock
before the claim. A successor that is unclaimed after its start-by time therefore never starts in that process.
"""

import asyncio
import contextvars
import dataclasses
from collections.abc import Callable
from time import monotonic
from typing import Any

from waybill._client._executor import Run, Succession
from waybill._wire._delivery import Delivery
from waybill._worker._child import CLAIMED, WITHDRAWN

MAX_SECONDS = 0.005
"""The expected duration of a backlog from which its process receives no further successor."""

_MAX_RUNS = 64
_CLAIM_MARGIN = 0.001  # for a claim to become visible to another processor


@dataclasses.dataclass(slots=True)
class Sent:
    """A run that a process has received."""

    run: Run
    context: contextvars.Context
    label: str
    delivery: Delivery
    expected_seconds: float
    succession: Succession | None
    """None if the process was idle."""
    number: int = 0
    seconds: float | None = None
    """How long the handler has run, once the process has replied."""


class Backlog:
    """Orders the runs of one process, and takes back the successors that it has not started."""

    def __init__(self, shared: Any, on_expiry: Callable[[int], None]) -> None:
        self.runs: dict[int, Sent] = {}
        """By number, in the order of sending."""
        self.current: Sent | None = None
        """The first run, which has the process's slot."""
        self.moved_at = 0.0
        """When the current run got the slot."""
        self._shared = shared
        self._on_expiry = on_expiry
        self._last: Sent | None = None  # the run that a successor would follow
        self._count = 0
        self._expected_seconds = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def has_room(self, after: str | None, now: float) -> bool:
        """Report whether a successor would start soon. If `after` is a label, the successor must follow that label."""
        return (
            self._last is not None
            and after in (None, self._last.label)
            and self._expected_seconds < MAX_SECONDS
            and now - self.moved_at < MAX_SECONDS
            and len(self.runs) < _MAX_RUNS
        )

    def add(self, sent: Sent) -> None:
        """Number a run and append it."""
        sent.number = self._count = self._count + 1
        self._last = self.runs[sent.number] = sent
        self._expected_seconds += sent.expected_seconds
        if not sent.succession:
            self.current, self.moved_at, self._expected_seconds = sent, monotonic(), sent.expected_seconds
        elif not self._timer:
            self._check_at(sent.succession.start_by)

    def advance(self) -> None:
        """Remove the current run, and give its slot to its successor."""
        assert self.current
        self._expected_seconds -= self.runs.pop(self.current.number).expected_seconds
        self.current, self.moved_at = self.runs.get(self.current.number + 1), monotonic()
        if not self.current:
            self._last = None
        elif self.current.succession:
            self.current.succession.lane.promote(self.current.run)

    def withdraw(self) -> None:
        """Make the process skip the successors that it has not yet started. They stay here until that is certain."""
        self._shared[WITHDRAWN], self._last = self._count, None

    def take_back(self, first: int) -> None:
        """Return the successors from this number on to their lanes. The process must be unable to start them."""
        for sent in [sent for sent in self.runs.values() if sent.number >= first]:
            assert sent.succession
            del self.runs[sent.number]
            sent.run.argument._process = None
            sent.succession.lane.take_back(sent.run)
        self._last = None
        if not self.runs:
            self.current = None

    def _check_at(self, start_by: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(start_by + _CLAIM_MARGIN - monotonic(), self._check)

    def _check(self) -> None:
        now, self._timer = monotonic(), None
        claimed = self._shared[CLAIMED]
        for sent in self.runs.values():
            if sent.succession and sent.number > claimed:
                if now >= sent.succession.start_by + _CLAIM_MARGIN:
                    self._on_expiry(sent.number)
                else:
                    self._check_at(sent.succession.start_by)
                return
