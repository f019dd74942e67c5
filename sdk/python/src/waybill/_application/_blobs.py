"""Large arguments and results, which travel as checksummed references to a store. All SDKs share the format."""

import concurrent.futures
import contextlib
import functools
import hashlib
import json
import math
import os
import re
import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from waybill._application._stores import open_store
from waybill._client._core import Waiter
from waybill._wire._errors import Code, WaybillError, error_text

PREFIX = b'{"$waybill_blob":'
_MAX_FIELD_BYTES = 1 << 10
_MAX_COPIED_BYTES = 8 << 10
_MAX_TRANSFERS = 64  # limits the threads that a hung store can block
# A transfer that takes longer than these two allow counts as an outage.
_BASE_TIMEOUT = 30
_MIN_BYTES_PER_SECOND = 100_000


class StoreUnavailable(WaybillError):
    """A read has failed, because the blob store cannot be reached or refuses the credentials."""


class BlobMissing(WaybillError):
    """This process has no store, or its store lacks the object."""


class BlobInvalid(WaybillError):
    """A reference is malformed, or its object has other content."""


class Blob(NamedTuple):
    """An encoded value, and the name of its object."""

    sha256: str
    data: bytes

    @classmethod
    def of(cls, data: bytes) -> Blob:
        return cls(hashlib.sha256(data).hexdigest(), data)

    def reference(self, queue_options: Mapping[str, Any] | None = None) -> bytes:
        """Return the payload that replaces a result or, with the options of their queue, arguments."""
        copies = b"" if queue_options is None else _copy_fields(self.data, queue_options)
        return b'%b{"sha256":"%b","size":%d}%b}' % (PREFIX, self.sha256.encode(), len(self.data), copies)


def refuse_reference(data: bytes) -> bytes:
    """Return an encoded value. Raises ValueError if a reader would take it for a reference."""
    if data.startswith(PREFIX):
        raise ValueError("the field $waybill_blob is reserved for references to blobs: rename it")
    return data


def fields_of(data: bytes) -> dict[str, Any]:
    """Return the top-level fields of a payload. It has none unless it is a JSON object."""
    try:
        value = json.loads(data.decode(), parse_constant=int)  # int refuses NaN
    except ValueError, RecursionError:
        return {}
    return value if isinstance(value, dict) else {}


def _copy_fields(data: bytes, queue_options: Mapping[str, Any]) -> bytes:
    """Return the scalar fields from which the mesh may take a key, group or priority, each after a comma."""
    fields, copies = fields_of(data), b""
    required = queue_options.get("group_field"), queue_options.get("priority_field")
    declared = (*required, queue_options.get("once_field"))  # a long once key travels only in its header
    for name in sorted(fields, key=lambda name: name not in declared):
        if isinstance(fields[name], (dict, list)) or name == "$waybill_blob":
            continue
        value = json.dumps(fields[name], ensure_ascii=False).encode(errors="backslashreplace")
        copy = b",%b:%b" % (json.dumps(name).encode(), value)
        if name in required or (len(value) <= _MAX_FIELD_BYTES and len(copies) + len(copy) <= _MAX_COPIED_BYTES):
            copies += copy
    return copies


def _parse_reference(data: bytes) -> tuple[str, int]:
    match fields_of(data):
        case {"$waybill_blob": {"sha256": str(sha256), "size": size}}:
            if re.fullmatch("[0-9a-f]{64}", sha256) and type(size) is int and 0 <= size <= 1 << 40:
                return sha256, size
    raise BlobInvalid(Code.INVALID_ARGS, "malformed blob reference: it needs a sha256 of 64 hex digits, and a size")


class Blobs:
    """The blob store of an application, which may have none."""

    def __init__(self, location: str | os.PathLike[str] | None) -> None:
        self._store = None if location is None else open_store(location)
        self.has_store = location is not None
        self._slots = threading.Semaphore(_MAX_TRANSFERS)

    def prepare(self) -> None:
        """Load the store's library, which would otherwise use the first run's timeout."""
        if self._store:
            with contextlib.suppress(Exception):  # each request reports it again
                self._store.prepare()

    async def offload(self, queue_options: Mapping[str, Any], data: bytes, waiter: Waiter) -> bytes:
        """Store a producer's arguments, and return their reference."""
        blob = Blob.of(data)
        await self.write([blob], waiter)
        return blob.reference(queue_options)

    async def write(self, blobs: Iterable[Blob], waiter: Waiter, timeout: float = math.inf) -> None:
        """Store blobs concurrently, even if they exist, which renews their age. Raises UNAVAILABLE."""
        store = self._store
        assert store
        try:
            writes = [self._transfer(functools.partial(store.write, *blob), len(blob.data), timeout) for blob in blobs]
            for write in writes:
                await waiter.result(write)
        except Exception as error:
            text = f"failed to write to the blob store {store}; nothing was sent: {error_text(error)}"
            raise WaybillError(Code.UNAVAILABLE, text) from error

    async def resolve(self, data: bytes, waiter: Waiter, timeout: float = math.inf) -> bytes:
        """Return the verified content for a reference, and any other payload unchanged."""
        if not data.startswith(PREFIX):
            return data
        sha256, size = _parse_reference(data)
        if not (store := self._store):
            raise BlobMissing(Code.UNSUPPORTED, "the value is in a blob store: pass the sender's `blobs` to the App")
        try:
            content = await waiter.result(self._transfer(lambda: store.read(sha256, size + 1), size, timeout))
        except Exception as error:
            text = f"failed to read from the blob store {store}: {error_text(error)}"
            raise StoreUnavailable(Code.UNAVAILABLE, text) from error
        if content is None:
            text = f"the blob {sha256} is not in {store}: use the sender's store, and check its lifecycle rule"
            raise BlobMissing(Code.NOT_FOUND, text)
        if len(content) != size or Blob.of(content).sha256 != sha256:
            text = f"the blob {sha256} in {store} has a wrong size or checksum: restore it, or send the value again"
            raise BlobInvalid(Code.INVALID_ARGS, text)
        return content

    def _transfer[T](self, request: Callable[[], T], size: int, timeout: float) -> concurrent.futures.Future[T]:
        """Start a blocking request. It cannot be interrupted, so after a timeout its thread ends by itself."""
        timeout = min(timeout, _BASE_TIMEOUT + size / _MIN_BYTES_PER_SECOND, threading.TIMEOUT_MAX)
        future: concurrent.futures.Future[T] = concurrent.futures.Future()
        future.set_running_or_notify_cancel()

        def fail(error: Exception) -> None:
            with contextlib.suppress(concurrent.futures.InvalidStateError):
                future.set_exception(error)

        def run() -> None:
            if not self._slots.acquire(timeout=timeout):
                return
            try:
                future.set_result(request())
            except Exception as error:
                fail(error)
            finally:
                self._slots.release()

        threading.Thread(target=run, name="waybill-blob", daemon=True).start()
        timer = threading.Timer(timeout, fail, [TimeoutError(f"no reply within {timeout:.3g} s")])
        timer.daemon = True
        timer.start()
        future.add_done_callback(lambda _: timer.cancel())
        return future
