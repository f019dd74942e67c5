"""A wait for a message or an execution, which renews a long status request and logs why it does not end."""

import asyncio
import contextvars
import math
from collections.abc import Awaitable, Callable, Sequence
from time import monotonic
from typing import Protocol

from waybill._client._inserted import outlast_relay
from waybill._wire._concurrency import log
from waybill._wire._connection import Connection
from waybill._wire._errors import Duration, WaybillError, check_seconds, is_transient

_HOLD = 5  # how long a router holds back a status; a request that a failover has lost is noticed only after that
_REPLY_MARGIN = 1  # lets the status that is due at the deadline arrive
_PAUSE = 0.05
_KEEPS_SLOT = (
    "a handler keeps its slot while it waits for the result, which can deadlock the worker: use a join (after)"
)

IS_IN_HANDLER = contextvars.ContextVar("waybill.is_in_handler", default=False)


class _Status(Protocol):
    @property
    def finished(self) -> bool: ...
    @property
    def warnings(self) -> Sequence[str]: ...


class Wait:
    """Create it in the caller's context, and run it on the I/O thread. `kind` is `message` or `execution`."""

    def __init__(self, kind: str, id: str, timeout: Duration | None) -> None:
        self.id = id
        self.warnings: Sequence[str] = ()
        """Why the wait has not ended, according to the latest request."""
        self._kind = kind
        self._timeout = math.inf if timeout is None else check_seconds("timeout", timeout, minimum=0)
        self._own_warnings = [_KEEPS_SLOT] if IS_IN_HANDLER.get() else []

    async def run[S: _Status](
        self, connection: Connection, request_timeout: float, request: Callable[[int, float, float], Awaitable[S]]
    ) -> S | None:
        """Return the finished status or, at the timeout, the latest one. It outlasts outages.

        `request` receives the `wait_ms`, the timeout and the hold of each request.
        """
        deadline, remaining, status = monotonic() + self._timeout, self._timeout, None

        def send(hold: float) -> Awaitable[S]:
            return request(math.ceil(hold * 1000), min(request_timeout, remaining + _REPLY_MARGIN), hold)

        while True:
            hold, reported = max(0.001, min(_HOLD, remaining)), self.warnings
            try:
                status = await outlast_relay(self._kind, self.id, hold, send)
                if status.finished:
                    return status
                self.warnings = [*status.warnings, *self._own_warnings]
            except WaybillError as error:
                if connection.failure or not is_transient(error):
                    raise
                self.warnings = [error.message]
            await asyncio.sleep(min(_PAUSE, deadline - monotonic()))
            if (remaining := deadline - monotonic()) <= 0:
                return status
            for warning in self.warnings:
                if warning not in reported:
                    text = f"the {self._kind} cannot finish yet: {self._kind}=%s reason=%s"
                    log.warning(text, self.id, warning)
