"""What this process has inserted into an outbox table. The mesh knows nothing of a row until the relay has sent it."""

import asyncio
from collections.abc import Awaitable, Callable
from time import monotonic

from waybill._wire._errors import Code, WaybillError

_RECENT_KEYS = 10_000
_PAUSE = 0.05


class _RecentSet:
    """Holds the keys that were added last. It takes no lock, which a fork could copy while it is held."""

    def __init__(self) -> None:
        self._generations: tuple[set[str], set[str]] = set(), set()

    def add(self, key: str) -> None:
        if len(newer := self._generations[0]) >= _RECENT_KEYS:
            self._generations = set(), newer
        self._generations[0].add(key)

    def discard(self, key: str) -> None:
        for keys in self._generations:
            keys.discard(key)

    def __contains__(self, key: str) -> bool:
        return any(key in keys for keys in self._generations)


INPUTS = _RecentSet()
"""The executions for which `publish_tx` has inserted a message."""

AWAITED = {"execution": _RecentSet(), "message": _RecentSet()}
"""The starts and closes, and the messages, that no wait has found in the mesh yet."""


def check_close(execution: str) -> None:
    """Raise CONFLICT if a close that bypasses the outbox could overtake this process's rows."""
    if execution in INPUTS:
        cause = "the close could overtake its input in the table waybill_outbox"
        remedy = "close it in a transaction too, with App.close_execution_tx or waybill.close_tx"
        raise WaybillError(Code.CONFLICT, f"execution {execution} was not closed, because {cause}: {remedy}")


async def outlast_relay[S](kind: str, id: str, hold: float, request: Callable[[float], Awaitable[S]]) -> S:
    """Send one status request of a wait, which the mesh may hold for `hold` seconds.

    If the id is in `AWAITED`, repeat it until the status shows its row, or raise UNAVAILABLE after `hold`.
    """
    until = monotonic() + hold
    while id in AWAITED[kind]:
        try:
            status = await request(max(0.001, until - monotonic()))
            if getattr(status, "state", "") not in ("open", "unknown"):
                AWAITED[kind].discard(id)
                return status
        except WaybillError as error:
            if error.code != Code.NOT_FOUND:
                raise
        if monotonic() >= until:
            remedy = "commit the transaction, run `waybill relay`, and check the row's error"
            raise WaybillError(Code.UNAVAILABLE, f"its row has not left the table waybill_outbox: {remedy}")
        await asyncio.sleep(_PAUSE)
    return await request(max(0.001, until - monotonic()))
