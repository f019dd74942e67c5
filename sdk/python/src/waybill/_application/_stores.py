"""The places in which blobs are kept: a directory, or a prefix of an S3-compatible bucket."""

import contextlib
import importlib
import importlib.util
import os
import re
import stat
import uuid
from pathlib import Path
from typing import Any, Protocol

from waybill._wire._errors import Code, WaybillError, invalid

_S3_URL = re.compile(r"s3://(?P<bucket>[\w.-]+)(/(?P<prefix>[^?#]*))?", re.ASCII)
_FILE_URL = re.compile(r"file://(localhost)?(?P<path>/[^?#]*)")
# The file can be replaced with a symbolic link or a named pipe after its check.
_READ_FLAGS = getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_NONBLOCK", 0)


class Store(Protocol):
    """Holds named objects. The methods block, and any exception means that the store is unavailable."""

    def prepare(self) -> None:
        """Load what the first request would otherwise have to."""

    def write(self, name: str, data: bytes) -> None:
        """Create or replace an object atomically and durably."""

    def read(self, name: str, limit: int) -> bytes | None:
        """Return up to `limit` bytes of an object, or None if it does not exist."""


def open_store(location: str | os.PathLike[str]) -> Store:
    """Return the store at a location, without accessing it. Raises INVALID_ARGS, or UNSUPPORTED without its library."""
    text = os.fspath(location) if isinstance(location, (str, os.PathLike)) else ""
    if url := _S3_URL.fullmatch(text):
        return Bucket(url["bucket"], (url["prefix"] or "").strip("/"))
    if url := _FILE_URL.fullmatch(text):
        from urllib.request import url2pathname

        return Directory(Path(url2pathname(url["path"])))
    if not text or re.match(r"\w{2,}:/", text):  # the error omits the URL, which may contain a password
        raise invalid("invalid blobs: use s3://BUCKET/PREFIX, file:///DIRECTORY or the path of a directory")
    return Directory(Path(text).absolute())


class Directory:
    """A directory that all producers and workers have mounted."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._has_existed = False

    def __str__(self) -> str:
        return str(self._path)

    def prepare(self) -> None:
        self._check_mounted()

    def _check_mounted(self) -> None:
        """Raise if the directory has disappeared. A new one in place of a share would be invisible to other hosts."""
        try:
            self._path.stat()
            self._has_existed = True
        except FileNotFoundError:
            if self._has_existed:
                raise

    def write(self, name: str, data: bytes) -> None:
        if not self._has_existed:
            self._path.mkdir(parents=True, exist_ok=True)
        self._check_mounted()
        temporary = self._path / f".{uuid.uuid4().hex}.tmp"
        try:
            with temporary.open("xb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(self._path / name)
        finally:
            temporary.unlink(missing_ok=True)
        if os.name == "posix":  # makes the rename durable
            directory = os.open(self._path, os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)

    def read(self, name: str, limit: int) -> bytes | None:
        self._check_mounted()
        try:
            if not stat.S_ISREG((self._path / name).lstat().st_mode):  # a link could lead to another tenant's files
                return None
            with open(self._path / name, "rb", opener=lambda path, flags: os.open(path, flags | _READ_FLAGS)) as file:
                return file.read(min(limit, os.fstat(file.fileno()).st_size))  # `read` allocates its limit
        except FileNotFoundError:
            return None


class Bucket:
    """A prefix of a bucket. The standard AWS_* variables provide the endpoint and the credentials."""

    def __init__(self, bucket: str, prefix: str) -> None:
        if importlib.util.find_spec("boto3") is None:
            raise WaybillError(Code.UNSUPPORTED, "an S3 blob store needs boto3: pip install 'waybill[s3]'")
        self._bucket = bucket
        self._prefix = f"{prefix}/" if prefix else ""
        self._clients: dict[int, Any] = {}  # by process id, because a forked child must not share connections

    def __str__(self) -> str:
        return f"s3://{self._bucket}/{self._prefix}"

    def prepare(self) -> None:
        self._client()

    def write(self, name: str, data: bytes) -> None:
        self._client().put_object(Bucket=self._bucket, Key=self._prefix + name, Body=data)

    def read(self, name: str, limit: int) -> bytes | None:
        client = self._client()
        try:
            reply = client.get_object(Bucket=self._bucket, Key=self._prefix + name)
        except client.exceptions.NoSuchKey:
            return None
        data = bytearray()
        with contextlib.closing(reply["Body"]) as body:  # raises at the end of an interrupted download
            while len(data) < limit and (part := body.read(min(limit - len(data), 1 << 20))):
                data += part
        return bytes(data)

    def _client(self) -> Any:
        if client := self._clients.get(os.getpid()):
            return client
        has_endpoint = os.environ.get("AWS_ENDPOINT_URL") or os.environ.get("AWS_ENDPOINT_URL_S3")
        config = importlib.import_module("botocore.config").Config(
            connect_timeout=5,
            read_timeout=15,
            retries={"mode": "standard", "total_max_attempts": 2},
            s3={"addressing_style": "path"} if has_endpoint else None,
            request_checksum_calculation="when_required",  # not all compatible stores accept trailing checksums
            response_checksum_validation="when_required",
        )
        session = importlib.import_module("boto3").Session(region_name=os.environ.get("AWS_REGION") or None)
        if session.get_credentials() is None:  # a client would never look for them again
            raise PermissionError("no credentials were found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        return self._clients.setdefault(os.getpid(), session.client("s3", config=config))
