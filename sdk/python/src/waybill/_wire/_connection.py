"""The connection to a mesh: reconnects, liveness and requests. It is used only on the I/O thread."""

import asyncio
import contextlib
import itertools
import json
import math
import secrets
from collections.abc import Callable, Coroutine, Iterator
from time import monotonic
from typing import Any

from nats.aio.msg import Msg

from waybill._wire._auth import LOCAL_USER
from waybill._wire._concurrency import Flag, Tasks, log
from waybill._wire._dialer import Dialer, LoginWithdrawn
from waybill._wire._errors import Code, WaybillError, closed, decode_reply, error_in, is_transient
from waybill._wire._membership import Membership
from waybill._wire._message import header_bytes
from waybill._wire._nats import Link, Receiver
from waybill._wire._search import search

CONTACT_SECONDS = 7
"""How long a completed ping proves that the mesh has not reassigned this worker's deliveries."""

_REPEAT_INTERVAL = 2
_REPEAT_DELAY = 0.25


def is_no_responders(message: Msg) -> bool:
    return message.headers is not None and message.headers.get("Status") == "503"


class Exchange:
    """A request that awaits its reply. `reply` is FORBIDDEN if NATS denies the subject."""

    def __init__(self, subject: str, action: str) -> None:
        self.subject = subject
        self.action = action
        self.reply: Msg | WaybillError | None = None
        self.is_idempotent = False
        self._replied = Flag()

    def resolve(self, reply: Msg | WaybillError) -> None:
        if self.reply is None:
            self.reply = reply
            self._replied.set()

    def interrupt(self) -> None:
        self._replied.set()

    async def take(self, timeout: float) -> Msg | None:
        """Return the next reply, or None after the timeout or an interruption."""
        await self._replied.wait(timeout)
        reply, self.reply = self.reply, None
        self._replied.clear()
        if isinstance(reply, WaybillError):
            raise reply
        return reply


class Connection:
    """Stays connected to one node of the mesh and keeps the subscriptions across reconnects."""

    def __init__(self, dialer: Dialer, on_failure: Callable[[WaybillError], None]) -> None:
        self.user = dialer.user
        self.prefix = "wb.v1." if self.user == LOCAL_USER else f"wb.v1.user.{self.user}."
        self.inbox_prefix = "_INBOX." if self.user == LOCAL_USER else f"_INBOX_{self.user}."
        self.is_secured = False
        self.default_timeout = 10.0
        self.reconnects = 0
        self.reconnected_at = -math.inf
        self.failure: WaybillError | None = None
        """Set once the connection has ended for good."""
        self.contact_until = 0.0
        """The end of the current period of uninterrupted contact with NATS."""
        self.term = 0
        """Identifies that period."""
        self.slow_round_trips = 0
        """The number of consecutive round trips that were too slow to keep the contact."""
        self.flushed_at = 0.0
        """NATS has received all messages that were sent on the current link before this time."""
        self.on_reconnect: list[Callable[[], None]] = []
        self.on_denied: list[Callable[[str], None]] = []

        self._dialer = dialer
        self._on_failure = on_failure
        self._link: Link | None = None
        self._last_max_payload = 0
        self._settled = Flag()  # set while connected, and after a failure
        self._membership = Membership()
        self._receivers: dict[str, tuple[str, Receiver]] = {}
        self._subscriptions: dict[str, int] = {}
        self._inbox = self.new_inbox()
        self._ids = itertools.count()
        self._exchanges: dict[str, Exchange] = {}
        self._flushes: list[Flag] = []
        self._ping_now = Flag()
        self._tasks = Tasks()

    @property
    def is_connected(self) -> bool:
        return self._link is not None and self._link.is_connected

    @property
    def max_payload(self) -> int:
        """The size limit that the server has announced last, also during a reconnect."""
        link = self._link  # handler threads read it too
        return link.max_payload if link else self._last_max_payload

    def new_inbox(self) -> str:
        return self.inbox_prefix + secrets.token_urlsafe(12)

    def forbidden(self, action: str) -> WaybillError:
        return WaybillError(Code.FORBIDDEN, f"user {self.user} may not {action}: check its role and restrictions")

    async def open(self) -> None:
        link = await self._dialer.dial_any(self._dialer.configured, self._deny)
        self.is_secured = self.user != LOCAL_USER or link.requires_login
        if link.is_clustered:
            self.default_timeout = 25.0  # the failure of a node stalls the mesh for up to 15 s
        self._attach(link)
        self._tasks.spawn(self._stay_connected(link))
        with self.exchange(f"{self._inbox}.*", "") as (inbox, _):
            self.subscribe(inbox.subject, lambda message: self.resolve(message.subject, message))
            await self.flush(self.default_timeout)
        if inbox.reply is not None:  # no reply could ever arrive
            raise WaybillError(
                Code.FORBIDDEN, f"the credentials may not act as user {self.user}: set the option user to their owner"
            )

    async def close(self) -> None:
        self._fail(closed())
        await self._tasks.close()
        if link := self._detach():
            await link.abort()

    def send(self, subject: str, data: bytes, reply: str = "", headers: dict[str, str] | None = None) -> bool:
        """Publish a NATS message. Returns False, and never sends the message later, if there is no connection."""
        link = self._link
        if link is None or not link.is_connected:
            return False
        if (size := len(data) + (header_bytes(headers) if headers else 0)) > link.max_payload:
            raise self.too_large(size)
        link.send(subject, data, reply, headers)
        return True

    def too_large(self, size: int) -> WaybillError:
        return WaybillError(
            Code.PAYLOAD_TOO_LARGE,
            f"the message of {size} bytes exceeds the limit of {self.max_payload}: "
            "configure a blob store, or send a reference to the data",
        )

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Start a task that `close` cancels."""
        self._tasks.spawn(coroutine)

    def subscribe(self, subject: str, receiver: Receiver, queue: str = "") -> None:
        self._receivers[subject] = queue, receiver
        if self._link and self._link.is_connected:
            self._subscriptions[subject] = self._link.listen(subject, queue, receiver)

    def unsubscribe(self, subject: str) -> None:
        self._receivers.pop(subject, None)
        if (subscription := self._subscriptions.pop(subject, None)) and (link := self._link) and link.is_connected:
            link.stop_listening(subscription)

    async def drain(self, subject: str, timeout: float) -> None:
        """Unsubscribe after the messages in transit have been received."""
        self._receivers.pop(subject, None)
        if (subscription := self._subscriptions.pop(subject, None)) and (link := self._link) and link.is_connected:
            link.stop_routing(subscription)
            await self.flush(timeout)
            if link.is_connected:
                link.stop_listening(subscription)

    @property
    def is_slow(self) -> bool:
        """Whether the link is too slow to keep the contact. One slow round trip can be a pause of either side."""
        return self.slow_round_trips >= 2

    def renew_contact(self) -> None:
        """Start a round trip, which advances `contact_until` and `flushed_at`."""
        self._ping_now.set()

    async def flush(self, timeout: float) -> bool:
        """Wait until NATS has processed the earlier messages. Returns False after a disconnect or the timeout."""
        if not self.is_connected:
            return False
        link = self._link
        self._flushes.append(flushed := Flag())
        self._ping_now.set()
        return await flushed.wait(timeout) and self._link is link

    @contextlib.contextmanager
    def exchange(self, subject: str, action: str, reply: str = "") -> Iterator[tuple[Exchange, str]]:
        """Yield an exchange and its reply subject. `action` describes the request in a FORBIDDEN error."""
        reply = reply or f"{self._inbox}.{next(self._ids)}"
        self._exchanges[reply] = Exchange(subject, action)
        try:
            yield self._exchanges[reply], reply
        finally:
            del self._exchanges[reply]

    def resolve(self, reply: str, message: Msg) -> None:
        if exchange := self._exchanges.get(reply):
            exchange.resolve(message)

    async def wait_connected(self, deadline: float) -> bool:
        """Wait for the connection, and report whether it exists before the deadline."""
        while await self._settled.wait(deadline - monotonic()) and not self.failure and not self.is_connected:  # noqa: ASYNC110
            await asyncio.sleep(0.01)  # the link has failed, but is not detached yet
        if self.failure:
            raise WaybillError(self.failure.code, self.failure.message)
        return self.is_connected

    def not_connected(self) -> WaybillError:
        return WaybillError(
            Code.UNAVAILABLE,
            f"not connected to the mesh at {','.join(self._dialer.configured)}; nothing was sent "
            "(check that `waybill up` is running)",
        )

    async def request(
        self,
        operation: str,
        body: object,
        action: str,
        timeout: float | None = None,
        hold: float = 0,
        *,
        repeats: bool = True,
        headers: dict[str, str] | None = None,
    ) -> dict[str, Any]:
        """Send an idempotent JSON request to a service, and send it again after a reconnect.

        If `repeats` is set, it is also repeated during a failover. `hold` is the number of seconds for which the
        service may hold back its reply.
        """
        deadline = monotonic() + (timeout or self.default_timeout)
        data = b"" if body is None else json.dumps(body).encode()
        error, unanswered = self.not_connected(), 0
        # All copies share one reply subject, so that the reply of a slow service still counts.
        with self.exchange(self.prefix + operation, action) as (exchange, inbox):
            exchange.is_idempotent = True
            while monotonic() < deadline:
                if await self.wait_connected(deadline) and self.send(exchange.subject, data, inbox, headers):
                    unanswered += 1
                    # A single server loses a request only with the link, so a copy would only add to its backlog.
                    may_be_lost = repeats and self._link is not None and self._link.is_clustered
                    interval = hold + _REPEAT_INTERVAL if may_be_lost else math.inf
                    message = await exchange.take(min(interval, deadline - monotonic()))
                    if message is None:
                        continue
                    unanswered -= 1
                    reply = decode_reply(message.data)
                    if is_no_responders(message):
                        error = WaybillError(
                            Code.UNAVAILABLE,
                            f"failed to {action}: no service is available (check `waybill mesh stats`)",
                        )
                    elif not isinstance(reply, dict):
                        raise WaybillError(Code.INTERNAL, f"failed to {action}: the reply is not a JSON object")
                    elif not (refusal := error_in(reply)):
                        return reply
                    elif not is_transient(error := refusal):
                        raise error
                if not repeats:
                    break
                await asyncio.sleep(_REPEAT_DELAY)
        if unanswered:
            raise WaybillError(Code.TIMEOUT, f"the request to {action} timed out and may have taken effect")
        raise error

    def _deny(self, subject: str) -> None:
        if subject in self._receivers:
            log.warning("NATS denied a subscription: subject=%s", subject)
        for exchange in self._exchanges.values():
            if exchange.subject == subject:
                exchange.resolve(self.forbidden(exchange.action))
        for callback in self.on_denied:
            callback(subject)

    def _fail(self, error: WaybillError) -> None:
        self.failure = self.failure or error
        self._settled.set()
        for exchange in self._exchanges.values():
            exchange.resolve(WaybillError(self.failure.code, self.failure.message))

    def _attach(self, link: Link) -> None:
        self._link = link
        self._membership.reset(link.announced)
        for subject, (queue, receiver) in self._receivers.items():
            self._subscriptions[subject] = link.listen(subject, queue, receiver)
        self._settled.set()

    def _detach(self) -> Link | None:
        self._last_max_payload = self.max_payload
        link, self._link = self._link, None
        self.contact_until, self.slow_round_trips = 0.0, 0
        self._subscriptions.clear()
        if not self.failure:
            self._settled.clear()
        for flushed in self._flushes:
            flushed.set()
        self._flushes = []
        for exchange in self._exchanges.values():
            if exchange.is_idempotent:  # the request or its reply may have been lost with the link
                exchange.interrupt()
        return link

    async def _stay_connected(self, link: Link) -> None:
        while True:
            tasks = Tasks()
            tasks.spawn(self._ping(link))
            try:
                await self._watch(link, tasks)
            finally:
                await tasks.close()
            log.warning("connection to the mesh lost; reconnecting: server=%s", link.address)
            self._detach()
            await link.abort()
            try:
                link = await self._redial(link.address)
            except LoginWithdrawn as error:
                log.error("the credentials are no longer valid; not reconnecting: error=%s", error)
                self._fail(error)
                self._on_failure(error)
                return
            self.reconnects += 1
            self.reconnected_at = monotonic()
            self._attach(link)
            log.info("reconnected to the mesh: server=%s", link.address)
            for callback in self.on_reconnect:
                callback()

    async def _redial(self, previous: str) -> Link:
        addresses = self._membership.rank(self._dialer.configured, previous)
        reported, attempts = "", itertools.count()
        while True:
            address = await search(addresses, next(attempts), self._dialer.responds)
            try:
                return await self._dialer.dial_any([address], self._deny)
            except LoginWithdrawn:
                raise
            except WaybillError as error:
                addresses.remove(address)
                addresses.append(address)
                if error.code is not Code.UNAVAILABLE and reported != error.message:
                    reported = error.message
                    log.warning("failed to reconnect; retrying: error=%s", error)

    async def _watch(self, link: Link, tasks: Tasks) -> None:
        """Return when the link is lost or was dropped silently, or its node hangs or is cut off from its cluster."""
        login: asyncio.Task[bool] | None = None  # of a second connection, while this one is silent
        while not await link.lost.wait(1) and link.is_usable:
            is_accepted = login is not None and login.done() and login.result()
            if link.silence.check():
                self._ping_now.set()
            if link.silence.is_hung(link.is_clustered) or self._membership.check(link.announced):
                break
            if is_accepted and link.silence.is_overdue:  # a proxy or NAT can drop an idle connection
                break
            if login is None or login.done():
                is_suspect = link.silence.is_overdue and not link.is_clustered
                login = tasks.spawn(self._dialer.accepts(link.address)) if is_suspect else None

    async def _ping(self, link: Link) -> None:
        """Make one round trip at once, and further ones on demand."""
        while link.is_usable:
            flushes, started = len(self._flushes), monotonic()
            self._ping_now.clear()
            await link.ping()
            if not link.is_usable:
                return
            self.slow_round_trips = self.slow_round_trips + 1 if monotonic() - started >= CONTACT_SECONDS / 2 else 0
            if monotonic() >= self.contact_until:
                self.term += 1  # Handler threads read contact_until first, so term must change first.
            self.contact_until, self.flushed_at = started + CONTACT_SECONDS, started
            for flushed in self._flushes[:flushes]:
                flushed.set()
            del self._flushes[:flushes]
            await self._ping_now.wait()
