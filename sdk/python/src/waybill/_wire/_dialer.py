"""Selection of a NATS server to connect to."""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterable
from urllib.parse import SplitResult, urlsplit

from waybill._wire._auth import Login
from waybill._wire._errors import Code, WaybillError
from waybill._wire._nats import Link, LoginRefused, address_of, has_ip_address


class Dialer:
    """Opens connections to the configured and discovered nodes of a mesh."""

    def __init__(self, urls: list[SplitResult], login: Login, name: str) -> None:
        self.configured = [address_of(url) for url in urls]
        self.user = login.user
        self._host = urls[0].hostname
        self._login = login
        self._name = name

    async def dial_any(self, addresses: Iterable[str], on_denied: Callable[[str], None]) -> Link:
        """Connect to one of the addresses, in random order. Raises the most specific error."""
        errors = []
        for address in sorted(set(addresses), key=lambda _: random.random()):
            try:
                return await self._dial(address, on_denied)
            except LoginRefused as error:
                errors.append(await self._explain_refusal(address, error))
            except WaybillError as error:
                errors.append(error)
        raise min(errors, key=lambda error: (not isinstance(error, LoginWithdrawn), error.code is Code.UNAVAILABLE))

    async def responds(self, address: str) -> bool:
        """Report whether a server at the address sends its greeting. The caller must limit the time."""
        try:
            url = urlsplit(f"//{address}")
            reader, writer = await asyncio.open_connection(url.hostname, url.port)
            with contextlib.closing(writer):
                return self._login.is_tls_first or bool(await reader.read(1))
        except OSError, ValueError:
            return False

    async def _dial(self, address: str, on_denied: Callable[[str], None] | None, **extra: str) -> Link:
        """Open a link. Without `on_denied`, it is only a probe."""
        options = {**self._login.nats_options(), "name": self._name, **extra}
        if address not in self.configured and has_ip_address(address):
            options["tls_hostname"] = self._host  # nodes announce IP addresses, which a certificate rarely lists
        link = Link(address, on_denied or (lambda _: None))
        await link.open(options, is_probe=on_denied is None)
        if link.uses_tls:  # otherwise a forged greeting at a reconnect would obtain the credentials in plain text
            self._login.requires_tls = True
        return link

    async def accepts(self, address: str, **extra: str) -> bool:
        """Report whether a server accepts a login."""
        try:
            link = await self._dial(address, None, **extra)
        except WaybillError:
            return False
        await link.abort()
        return True

    async def _explain_refusal(self, address: str, refusal: WaybillError) -> WaybillError:
        """Find the cause of a refused login. The server accepts a status token only if the key is in that state."""
        if not self._login.has_nkey:
            return refusal
        for status in ("revoked", "expired", "connection-limit"):
            if not await self.accepts(address, token=f"waybill-status:{status}"):
                continue
            if await self.accepts(address):  # an external server ignores the token
                return WaybillError(Code.UNAVAILABLE, f"the mesh at {address} refused the login temporarily: try again")
            if status == "connection-limit":
                return WaybillError(
                    Code.LIMIT_EXCEEDED, f"user {self.user} has reached its connection limit: close other clients"
                )
            return LoginWithdrawn(Code.FORBIDDEN, f"the key of user {self.user} is {status}: request a new key file")
        return refusal


class LoginWithdrawn(WaybillError):
    """The key is revoked or has expired, so reconnecting cannot succeed."""
