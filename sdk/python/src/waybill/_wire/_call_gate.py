"""Function calls across the restart of a node. It is used only on the I/O thread."""

import asyncio
import contextlib
import math
from time import monotonic

from nats.aio.msg import Msg

from waybill._wire._concurrency import Flag
from waybill._wire._connection import Connection
from waybill._wire._errors import WaybillError

RETRY_DELAY = 0.25
_MAX_HOLD = 5  # ends the effect of a notice that no reconnect follows
_RECONNECT_WINDOW = 10


class CallGate:
    """Holds back calls and replies from a node's stop notice until the reconnect.

    A call that is lost with its connection cannot be repeated. The node therefore stops only after its clients have
    confirmed the notice by unsubscribing from it.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._passing = Flag()
        self._expiry: asyncio.TimerHandle | None = None

    @property
    def _subject(self) -> str:
        return f"{self._connection.inbox_prefix}stopping"

    def watch(self) -> None:
        """Subscribe to stop notices. It must precede the client's first call or function."""
        if not self._passing.is_set and not self._expiry:
            self._connection.on_reconnect.append(self._open)
            self._open()

    def _open(self) -> None:
        if self._expiry:
            self._expiry.cancel()
        if not self._passing.is_set:
            self._passing.set()
            self._connection.subscribe(self._subject, self._on_notice)

    def _on_notice(self, _: Msg) -> None:
        self._passing.clear()
        self._connection.unsubscribe(self._subject)
        self._expiry = asyncio.get_running_loop().call_later(_MAX_HOLD, self._open)

    @property
    def is_open(self) -> bool:
        return self._passing.is_set and self._connection.is_connected

    @property
    def may_be_restarting(self) -> bool:
        """Whether a restart may explain why a subject has no subscriber. Clients reconnect one by one."""
        return not self._passing.is_set or monotonic() - self._connection.reconnected_at < _RECONNECT_WINDOW

    async def wait(self, deadline: float) -> bool:
        """Wait until the gate is open, and report whether it is before the deadline."""
        while self._connection.failure or not self.is_open:
            if not (
                await self._passing.wait(deadline - monotonic()) and await self._connection.wait_connected(deadline)
            ):
                return False
        return True

    def reply(
        self, subject: str, data: bytes, headers: dict[str, str] | None, reconnects: int, deadline: float
    ) -> None:
        """Reply to a call that arrived after the given number of reconnects.

        If the call spans a restart, the reply is sent in the background, once the caller has reconnected too.
        """
        connection = self._connection
        if self.is_open and reconnects == connection.reconnects:
            connection.send(subject, data, headers=headers)
        elif not connection.failure:
            limit = monotonic() + connection.default_timeout if deadline == math.inf else deadline
            connection.spawn(self._reply_late(subject, data, headers, limit))

    async def _reply_late(self, subject: str, data: bytes, headers: dict[str, str] | None, deadline: float) -> None:
        """Repeat a reply until NATS has passed it to its caller, which ignores any further copy."""
        connection = self._connection
        with contextlib.suppress(WaybillError):  # the connection has ended, or the limit of its messages has shrunk
            while monotonic() < deadline and await self.wait(deadline):
                with connection.exchange(subject, "reply to a call") as (exchange, inbox):
                    connection.send(subject, data, inbox, headers)
                    is_flushed = await connection.flush(deadline - monotonic())  # "no responders" arrives first
                if is_flushed and (exchange.reply is None or not self.may_be_restarting):
                    return
                await asyncio.sleep(RETRY_DELAY)
