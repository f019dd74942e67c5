"""One NATS connection. This is the only module that relies on the internals of nats-py."""

import asyncio
import contextlib
import ipaddress
import json
import re
import ssl
from collections.abc import Callable
from typing import Any
from urllib.parse import SplitResult, urlsplit

import nats.aio.client
import nats.errors
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.protocol.command import pub_cmd

from waybill._wire._concurrency import Flag, log, run_inline
from waybill._wire._errors import Code, WaybillError, invalid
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
                await link._process_msg(int(fields[1]), fields[0], b"".join(fields[2:]), body, headers)
                continue
            del buffer[:start]
            if verb == b"PING":
                await link._process_ping()
            elif verb == b"PONG":
                await link._process_pong()
            elif verb == b"INFO":
                await link._process_info(json.loads(rest))
            elif verb == b"-ERR":
                await link._process_err(rest.decode(errors="replace"))
            elif verb != b"+OK":
                raise nats.errors.ProtocolError


class Link(nats.aio.client.Client):
    """A connection to one NATS server. It never reconnects, and its writes never suspend.

    The library's reconnect logic does not fit the protocol's failover rules. It gives up after a server error, sends
    buffered messages late, and waits for a frozen server to accept the remaining output.
    """

    def __init__(self, address: str, on_denied: Callable[[str], None]) -> None:
        super().__init__()
        self._ps = Parser(self)  # type: ignore[assignment]
        self.address = address
        self.announced: list[str] = []
        """The addresses of the cluster's nodes that the server currently reaches."""
        self.lost = Flag()
        self.silence = Silence()
        self._on_denied = on_denied
        self._last_failure: Exception | None = None
        self._receivers: dict[int, Receiver] = {}  # by subscription id

    async def open(self, options: dict[str, Any], *, is_probe: bool = False) -> None:
        """Connect and log in. Raises FORBIDDEN if the login or the certificate is refused, otherwise UNAVAILABLE.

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
            if not is_probe:
                # A second INFO follows the login. It has the account's max_payload, and repeats the addresses that the
                # library discards if they precede the TLS handshake.
                await asyncio.wait_for(self.ping(), _DIAL_TIMEOUT)
        except BaseException as error:
            await self.abort()
            if isinstance(error, Exception):
                raise self._explain(self._last_failure or error) from None
            raise

    def _explain(self, error: Exception) -> WaybillError:
        if "authorization violation" in str(error).lower():
            return LoginRefused(Code.FORBIDDEN, f"the mesh at {self.address} refused the login: check the credentials")
        if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError):
            return WaybillError(
                Code.FORBIDDEN, f"TLS with the mesh at {self.address} failed ({error}): check the ca and cert settings"
            )
        return WaybillError(
            Code.UNAVAILABLE,
            f"failed to connect to the mesh at {self.address} ({str(error) or type(error).__name__}): check the "
            "address or start a mesh with `waybill up`",
        )

    async def abort(self) -> None:
        """Close the connection and discard unsent output."""
        self._pending, self._pending_data_size = [], 0
        self._receivers.clear()
        if transport := self._transport:
            for name in ("_io_writer", "_bare_io_writer"):
                getattr(transport, name).transport.abort()
        self._transport = None
        if self._flush_queue is not None:
            with contextlib.suppress(OSError):
                await self.close()

    @property
    def is_usable(self) -> bool:
        return self.is_connected and self._reading_task is not None and not self._reading_task.done()

    @property
    def is_clustered(self) -> bool:
        return bool(self._server_info.get("cluster"))

    @property
    def uses_tls(self) -> bool:
        return bool(self._server_info.get("tls_required"))

    @property
    def requires_login(self) -> bool:
        return bool(self._server_info.get("auth_required"))

    def send(self, subject: str, data: bytes, reply: str, headers: dict[str, str] | None) -> None:
        """Publish a message. The caller must have checked the connection and the message's size."""
        self.silence.has_written = True
        if headers or self._flush_queue is None or self._flush_queue.empty():
            run_inline(self.publish(subject, data, reply, headers or None))
        else:  # a write is already scheduled, so the library's three coroutines would only append to its buffer
            command = pub_cmd(subject, reply, data)
            self._pending.append(command)
            self._pending_data_size += len(command)

    def listen(self, subject: str, queue: str, receiver: Receiver) -> int:
        """Subscribe, and return the subscription's id. The task that reads the socket calls the receiver."""
        self._sid += 1
        self._receivers[self._sid] = receiver
        run_inline(self._send_subscribe(Subscription(self, self._sid, subject, queue)))
        return self._sid

    def stop_routing(self, subscription: int) -> None:
        """Unsubscribe at the server, but still accept the messages that are in transit."""
        run_inline(self._send_unsubscribe(subscription))

    def stop_listening(self, subscription: int) -> None:
        """Unsubscribe, and discard the messages that are in transit."""
        self._receivers.pop(subscription, None)
        self.stop_routing(subscription)

    async def ping(self) -> None:
        """Wait until the server has processed the earlier messages.

        Cancel it only to discard the link: the library's reader fails when the reply to a cancelled ping arrives.
        """
        # The library's ping bypasses the write buffer, and so overtakes the messages in it.
        self.silence.has_written = True
        self._pongs.append(pong := asyncio.get_running_loop().create_future())
        await self._send_command(b"PING\r\n")
        await self._flush_pending()
        await pong

    async def _on_error(self, error: Exception) -> None:
        self._last_failure = error

    async def _on_disconnected(self) -> None:
        self.lost.set()

    async def _process_msg(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        # The library would pass each message through a queue to a task of its subscription.
        self.stats["in_msgs"] += 1
        if receiver := self._receivers.get(sid):
            try:
                decoded = await self._process_headers(headers) if headers else None
                receiver(Msg(self, subject.decode(), reply.decode(), data, decoded))
            except Exception:
                log.exception("failed to process a NATS message: subject=%s", subject.decode(errors="replace"))

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        self.announced = info.get("connect_urls") or []
        self._max_payload = info.get("max_payload", self._max_payload)
        if initial_connection and "tls" in self.options:
            # The library would send the credentials in plain text to a server that does not demand TLS.
            info["tls_required"] = True

    async def _process_err(self, err_msg: str) -> None:
        if denial := _DENIAL.match(err_msg):
            self._on_denied(denial[1])
        else:
            log.warning("NATS connection error: error=%s", err_msg)
            self.lost.set()
