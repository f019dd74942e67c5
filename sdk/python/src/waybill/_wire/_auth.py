"""Credentials and TLS settings."""

import os
import re
import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, unquote

from nats.aio.client import RawCredentials

from waybill._wire import _typed
from waybill._wire._errors import Code, WaybillError, invalid

LOCAL_USER = "local"

_SEED = re.compile(r"^\s*(SU[A-Z2-7]{56})\s*$", re.MULTILINE)
_USER_COMMENT = re.compile(r"# waybill-user:(.*)")
_USER_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")

File = str | os.PathLike[str]


@dataclass(frozen=True, kw_only=True)
class Auth:
    """How a client logs in to NATS and uses TLS. Conflicting or incomplete settings raise INVALID_ARGS.

    Set at most one of `nkey`, `creds`, `user` and `token_file`. Each of `ca`, `cert` and `tls_first` makes TLS
    mandatory, as does a `tls://` URL. The files are read again at each reconnect, except for `nkey`.
    """

    nkey: File | None = None
    """A file with an nkey seed, such as a Waybill user's `NAME.nk`."""
    creds: File | None = None
    """A NATS credentials file, with a user JWT and a seed."""
    user: str | None = None
    """A NATS user name. It requires `password_file`."""
    password_file: File | None = None
    token_file: File | None = None
    ca: File | None = None
    """The PEM certificates that verify the server. The default is the system's certificates."""
    cert: File | None = None
    """A PEM client certificate. It requires `key`."""
    key: File | None = None
    tls_first: bool = False
    """Start TLS before the NATS greeting, for a server with `handshake_first`."""

    def __post_init__(self) -> None:
        if len(methods := self._login_methods()) > 1:
            raise invalid(f"{' and '.join(methods)} are different ways to log in to NATS: set only one")
        if bool(self.user) != bool(self.password_file):
            raise invalid("user (NATS_USER) and password_file (NATS_PASSWORD_FILE) must be set together")
        if bool(self.cert) != bool(self.key):
            raise invalid("cert (NATS_CERT) and key (NATS_KEY) must be set together")

    @classmethod
    def from_env(cls) -> Auth:
        """Read the variables that the `waybill` command reads.

        They are NATS_NKEY, NATS_CREDS, NATS_USER, NATS_PASSWORD_FILE, NATS_TOKEN_FILE, NATS_CA, NATS_CERT, NATS_KEY
        and NATS_TLS_FIRST.
        """
        is_first = _typed.parse("NATS_TLS_FIRST", os.environ.get("NATS_TLS_FIRST") or "false", _typed.boolean)
        names = ("nkey", "creds", "user", "password_file", "token_file", "ca", "cert", "key")
        values = {name: _typed.environment(f"NATS_{name.upper()}") for name in names}
        return cls(**values, tls_first=is_first)

    def _login_methods(self) -> list[str]:
        return [name for name in ("nkey", "creds", "user", "token_file") if getattr(self, name)]


class Login:
    """The credentials of one client, and the Waybill user that it acts as."""

    def __init__(self, auth: Auth, user: str | None, urls: list[SplitResult]) -> None:
        if not isinstance(auth, Auth):
            raise invalid(f"invalid auth of type {type(auth).__name__}: use waybill.Auth")
        self._auth = auth
        self.requires_tls = bool(auth.ca or auth.cert or auth.tls_first) or any(url.scheme == "tls" for url in urls)
        self.is_tls_first = auth.tls_first
        self._fixed: dict[str, Any] = {}
        if url := next((url for url in urls if url.username), None):
            if methods := auth._login_methods():
                raise invalid(f"the NATS URL contains credentials, and {methods[0]} is set too: use only one")
            name = unquote(url.username or "")
            self._fixed = {"token": name} if url.password is None else {"user": name, "password": unquote(url.password)}
        if auth.nkey:
            contents = _read("nkey", auth.nkey)
            if not (seed := _SEED.search(contents)):
                raise invalid(f"the nkey file {str(auth.nkey)!r} contains no user seed (a line that starts with SU)")
            self._fixed = {"nkeys_seed_str": seed[1]}
            if user is None and (comment := _USER_COMMENT.match(contents.lstrip())):
                user = comment[1].strip()
        self.user = LOCAL_USER if user is None else user
        if not isinstance(self.user, str) or not _USER_NAME.fullmatch(self.user):
            raise WaybillError(
                Code.INVALID_NAME,
                f"invalid user name {user!r:.80}: use 1 to 32 lowercase letters, digits, - or _, starting with a "
                "letter or digit",
            )
        self.has_nkey = bool(auth.nkey)

    def nats_options(self) -> dict[str, Any]:
        """Read the files and return the options of a NATS connection. The option `tls` makes TLS mandatory."""
        auth, options = self._auth, dict(self._fixed)
        if auth.creds:
            contents = _read("creds", auth.creds)
            if "BEGIN NATS USER JWT" not in contents or "BEGIN USER NKEY SEED" not in contents:
                raise invalid(f"the creds file {str(auth.creds)!r} must contain a user JWT and a seed")
            options["user_credentials"] = RawCredentials(contents + "\n")
        if auth.password_file:
            options.update(user=auth.user, password=_read("password", auth.password_file))
        if auth.token_file:
            options["token"] = _read("token", auth.token_file)
        if self.requires_tls:
            try:
                context = ssl.create_default_context(cafile=auth.ca or None)
                if auth.cert:
                    context.load_cert_chain(auth.cert, auth.key)
            except OSError as error:
                raise invalid(f"failed to load the ca, cert or key file: {error}") from None
            options.update(tls=context, tls_handshake_first=auth.tls_first)
        return options


def _read(what: str, path: File) -> str:
    try:
        contents = Path(path).read_text(encoding="utf-8-sig").strip("\r\n")
    except (OSError, ValueError) as error:
        raise invalid(f"failed to read the {what} file: {error}") from None
    if not contents.strip():
        raise invalid(f"the {what} file {str(path)!r} is empty")
    return contents
