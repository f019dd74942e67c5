"""One NATS connection."""

import asyncio
import ipaddress
import itertools
import json
import re
import ssl
from collections import deque
from collections.abc import Callable
from typing import Any
from urllib.parse import SplitResult, urlsplit

import nats.errors
from nats.aio.msg import Msg

from waybill._wire._concurrency import Flag, log, run_inline, wake
from waybill._wire._errors import Code, WaybillError, invalid
from waybill._wire._nats_internals import ExtendedClient
from waybill._wire._silence import Silence

_DIAL_TIMEOUT = 5
_FOREVER = 10**9
_DENIAL = re.compile(r'\'Permissions Violation for \w+ to "([^"]+)"')

Receiver = Callable[[Msg], None]


def parse_urls(urls: object) -> list[SplitResult]:
    """Parse comma-separated NATS URLs. Errors do not quote them, because they can contain credentials."""
    error = invalid("invalid NATS URL: use nats://HOST:PORT or tls://HOST:PORT, separated by commas for a cluster")
    if not isinstance(urls, str):
        raise error
    try:
        parsed = [urlsplit(url if "://" in url else f"nats://{url}") for url in map(str.strip, urls.split(","))]
        if all(url.scheme in ("nats", "tls") and url.hostname and url.port != 0 for url in parsed):
            return parsed
    except ValueError:
        pass
    raise error


def address_of(url: SplitResult) -> str:
    """Return HOST:PORT."""
    return url.netloc.rpartition("@")[2] + ("" if url.port else ":4222")


def has_ip_address(address: str) -> bool:
    try:
        ipaddress.ip_address(urlsplit(f"//{address}").hostname or "")
    except ValueError:
        return False
    return True


class LoginRefused(WaybillError):
    """NATS has refused the credentials."""


class Parser:
    """Splits the server's output into operations.

    The library's parser takes a carriage return or form feed in a subject for a separator, and drops the connection.
    Any user who may call a function can put one into a reply subject.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._buffer = bytearray()

    def reset(self) -> None:
        self._buffer.clear()

    async def parse(self, data: bytes = b"") -> None:
        link, buffer = self._link, self._buffer
        link.silence.has_read = True
        buffer += data
        while (end := buffer.find(b"\r\n")) >= 0:
            line, start = bytes(buffer[:end]), end + 2
            verb, _, rest = line.partition(b" ")
            if verb in (b"MSG", b"HMSG"):
                fields = [field for field in rest.replace(b"\r", b"?").split(b" ") if field]
                stop = start + int(fields.pop())
                if len(buffer) < stop + 2:
                    return
                split = start + (int(fields.pop()) if verb == b"HMSG" else 0)
                headers, body = bytes(buffer[start:split]), bytes(buffer[split:stop])
                del buffer[: stop + 2]
                link._receive(int(fields[1]), fields[0], b"".join(fields[2:]), body, headers)
                continue
            del buffer[:start]
            if verb == b"PING":
                link.write(b"PONG\r\n")
            elif verb == b"PONG":
                link._on_pong()
            elif verb == b"INFO":
                link.apply_info(json.loads(rest))
            elif verb == b"-ERR":
                link._on_server_error(rest.decode(errors="replace"))
            elif verb != b"+OK":
                raise nats.errors.ProtocolError


class Link(ExtendedClient):
    """A connection to one NATS server. It never reconnects, and its writes never suspend.

    The library's reconnect logic does not fit the protocol's failover rules. It gives up after a server error, sends
    buffered messages late, and waits for a frozen server to accept the remaining output.
    """

    def __init__(self, address: str, on_denied: Callable[[str], None]) -> None:
        super().__init__(Parser(self))
        self.address = address
        self.lost = Flag()
        self.silence = Silence()
        self._on_denied = on_denied
        self._last_failure: Exception | None = None
        self._receivers: dict[int, Receiver] = {}  # by subscription id
        self._subscription_ids = itertools.count(1)
        self._round_trips: deque[asyncio.Future[None]] = deque()

    async def open(self, options: dict[str, Any], *, is_probe: bool = False) -> None:
        """Connect and log in. Raises FORBIDDEN if the login or the certificate is refused, otherwise UNAVAILABLE.

        Raises UNSUPPORTED if the library behaves differently than `ExtendedClient` expects.
        A probe only tests the login, so it does not wait for `max_payload` and `announced` to be final.
        """
        connecting = self.connect(
            f"nats://{self.address}",
            allow_reconnect=False,
            max_reconnect_attempts=1,
            reconnect_time_wait=0,
            connect_timeout=_DIAL_TIMEOUT,
            ping_interval=_FOREVER,
            pending_size=0,  # With these two limits off, publish and subscribe never suspend.
            flusher_queue_size=0,
            skip_subject_validation=True,
            error_cb=self._on_error,
            disconnected_cb=self._on_disconnected,
            **options,
        )
        try:
            await asyncio.wait_for(connecting, _DIAL_TIMEOUT)
            if not self.is_connected:
                raise ConnectionError("the server closed the connection")
            self.check_connected()
            if not is_probe:
                # A second INFO follows the login. It has the account's max_payload, and repeats the addresses that the
                # library discards if they precede the TLS handshake.
                await asyncio.wait_for(self.ping(), _DIAL_TIMEOUT)
        except BaseException as error:
            await self.abort()
            if isinstance(error, Exception) and not isinstance(error, WaybillError):
                raise self._explain(self._last_failure or error) from None
            raise

    def _explain(self, error: Exception) -> WaybillError:
        if "authorization violation" in str(error).lower():
            return LoginRefused(Code.FORBIDDEN, f"the mesh at {self.address} refused the login: check the credentials")
        is_tls_failure = isinstance(error, (ssl.SSLError, nats.errors.SecureConnWantedError))
        if is_tls_failure and not isinstance(error, ssl.SSLEOFError):
            return WaybillError(
                Code.FORBIDDEN, f"TLS with the mesh at {self.address} failed ({error}): check the ca and cert settings"
            )
        return WaybillError(
            Code.UNAVAILABLE,
            f"failed to connect to the mesh at {self.address} ({str(error) or type(error).__name__}): check the "
            "address or start a mesh with `waybill up`",
        )

    async def abort(self) -> None:
        self._receivers.clear()
        await super().abort()

    @property
    def is_clustered(self) -> bool:
        return bool(self.greeting.get("cluster"))

    @property
    def uses_tls(self) -> bool:
        return bool(self.greeting.get("tls_required"))

    @property
    def requires_login(self) -> bool:
        return bool(self.greeting.get("auth_required"))

    def send(self, subject: str, data: bytes, reply: str, headers: dict[str, str] | None) -> None:
        """Publish a message. The caller must have checked the connection and the message's size."""
        self.silence.has_written = True
        if headers:
            run_inline(self.publish(subject, data, reply, headers))
        else:
            self.write(f"PUB {subject} {reply} {len(data)}\r\n".encode() + data + b"\r\n")

    def listen(self, subject: str, queue: str, receiver: Receiver) -> int:
        """Subscribe, and return the subscription's id. The task that reads the socket calls the receiver.

        The library's subscriptions would pass each message through a queue to a task of their own.
        """
        subscription = next(self._subscription_ids)
        self._receivers[subscription] = receiver
        self.write(f"SUB {subject} {queue} {subscription}\r\n".encode())
        return subscription

    def stop_routing(self, subscription: int) -> None:
        """Unsubscribe at the server, but still accept the messages that are in transit."""
        self.write(b"UNSUB %d\r\n" % subscription)

    def stop_listening(self, subscription: int) -> None:
        """Unsubscribe, and discard the messages that are in transit."""
        self._receivers.pop(subscription, None)
        self.stop_routing(subscription)

    async def ping(self) -> None:
        """Wait until the server has processed the earlier messages."""
        self.silence.has_written = True
        self._round_trips.append(pong := asyncio.get_running_loop().create_future())
        self.write(b"PING\r\n")
        await pong

    def _on_pong(self) -> None:
        if self._round_trips:
            wake(self._round_trips.popleft())

    async def _on_error(self, error: Exception) -> None:
        self._last_failure = error

    async def _on_disconnected(self) -> None:
        self.lost.set()

    def _receive(self, subscription: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        if receiver := self._receivers.get(subscription):
            try:
                decoded = self.decode_headers(headers) if headers else None
                receiver(Msg(self, subject.decode(), reply.decode(), data, decoded))
            except Exception:
                log.exception("failed to process a NATS message: subject=%s", subject.decode(errors="replace"))

    def _on_server_error(self, text: str) -> None:
        if denial := _DENIAL.match(text):
            self._on_denied(denial[1])
        else:
            log.warning("NATS connection error: error=%s", text)
            self.lost.set()
