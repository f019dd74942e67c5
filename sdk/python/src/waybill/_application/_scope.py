"""The state of one run of an application's handler."""

from __future__ import annotations

import contextlib
import contextvars
import math
import threading
from collections.abc import Iterator, Mapping
from time import monotonic
from typing import Any

from typing_extensions import Self

from waybill._application._blobs import PREFIX, Blob, BlobInvalid, BlobMissing, Blobs, StoreUnavailable
from waybill._client._consumer import Unencodable
from waybill._client._core import Waiter
from waybill._client._follow_ups import handler_ended
from waybill._client._offload import MAX_INLINE_BYTES, max_inline_after
from waybill._wire._concurrency import log
from waybill._wire._delivery import Call, Delivery
from waybill._wire._errors import Code, Incompatible, Reject, Snooze, WaybillError
from waybill._wire._message import PublishOptions, Signal

_SNOOZE = 5
_WARNING_INTERVAL = 60
_SNOOZE_MARGIN = 0.5  # the most seconds before the handler's timeout at which it stops waiting for the store
_MIN_STORE_TIMEOUT = 5
_PARALLEL_UPLOADS = 8

SCOPE: contextvars.ContextVar[Scope] = contextvars.ContextVar("waybill.scope")


def current_scope() -> Scope:
    if (scope := SCOPE.get(None)) is None:
        remedy = "start a handler's threads with contextvars.copy_context().run, and in a test use waybill.testing.call"
        raise WaybillError(Code.UNSUPPORTED, f"no handler is running: {remedy}")
    return scope


def current_delivery() -> Delivery:
    """Return the delivery of the running job or stage, with its attempt number, progress and cancellation.

    Raises UNSUPPORTED outside a handler of an `App`.
    """
    return current_scope().delivery


class Scope:
    """Encloses a run. It transfers the run's blobs, and snoozes the message if their store is unavailable."""

    _warned_at = -math.inf

    def __init__(self, argument: Delivery | Call, blobs: Blobs) -> None:
        delivery = argument if isinstance(argument, Delivery) else argument.job
        assert delivery is not None  # the worker refuses direct calls
        self.delivery = delivery
        self.has_ended = False
        self.failure: Exception | None = None
        """Why a join's results could not be read. It decides the outcome even if the handler catches it."""
        self._blobs = blobs
        self._began_at = monotonic()
        self._uploads: dict[Blobs, dict[bytes, Blob]] = {}  # by store and reference
        self._open_blocks: list[str] = []
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        self._entered = SCOPE.set(self)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.has_ended = True
        if SCOPE.get(None) is self:  # the garbage collector ends an abandoned coroutine in another context
            SCOPE.reset(self._entered)
        if not isinstance(error, Exception):
            return
        cause = self.failure or error
        if isinstance(cause, StoreUnavailable):
            if monotonic() - Scope._warned_at >= _WARNING_INTERVAL:
                Scope._warned_at = monotonic()
                log.warning("the blob store is unavailable; snoozing messages: error=%s", cause.message)
            raise Snooze(_SNOOZE) from cause
        if cause is not error:
            raise cause

    async def resolve(self, data: bytes, waiter: Waiter) -> bytes:
        """Return the content of arguments or of a result, or raise the outcome for a blob that cannot be read."""
        if not data.startswith(PREFIX):
            return data
        try:
            return await self._blobs.resolve(data, waiter, self._store_timeout())
        except BlobMissing as error:
            raise Incompatible(error.message) from None
        except BlobInvalid as error:
            raise Reject(error.message) from None

    def emit(self, route: str, data: bytes, options: PublishOptions, signal: Signal | None = None) -> None:
        """Emit a payload from `offload`, unless `finish` has already selected the blobs to upload."""
        with self._lock:
            if self.has_ended:
                raise handler_ended()
            if signal:
                with self.delivery._join(route, data, options, signal):
                    return
            self.delivery.emit(route, data, **options)

    def offload(self, data: bytes, blobs: Blobs, queue_options: Mapping[str, Any]) -> bytes:
        """Return the payload for a follow-up, whose application has these `blobs`. `finish` uploads its blob."""
        if not self.delivery._follow_ups:  # a test records the arguments
            return data
        return self._offload(data, blobs, queue_options)

    def _offload(self, data: bytes, blobs: Blobs, queue_options: Mapping[str, Any] | None = None) -> bytes:
        buffer = self.delivery._follow_ups
        if not blobs.has_store or len(data) <= (max_inline_after(*buffer.usage()) if buffer else MAX_INLINE_BYTES):
            return data
        blob = Blob.of(data)
        reference = blob.reference(queue_options)
        with self._lock:
            if self.has_ended:
                raise handler_ended()
            self._uploads.setdefault(blobs, {})[reference] = blob
        return reference

    def require(
        self, stage: str, block: contextlib.AbstractContextManager[None]
    ) -> contextlib.AbstractContextManager[None]:
        """Wrap the block of a join, so that the run fails unless the block has been entered and left."""

        @contextlib.contextmanager
        def track() -> Iterator[None]:
            try:
                with block:
                    yield
            finally:
                self._open_blocks.remove(stage)

        with self._lock:
            if self.has_ended:
                raise handler_ended()
            self._open_blocks.append(stage)
        return track()

    async def finish(self, result: bytes | Unencodable, waiter: Waiter) -> bytes | Unencodable:
        """Upload the blobs of a handler that has returned, and return the result for its acknowledgment."""
        if self.failure:
            raise self.failure
        if self.delivery._keeps_result and isinstance(result, bytes):
            result = self._offload(result, self._blobs)
        with self._lock:
            self.has_ended = True
        if stages := self._open_blocks[:1]:
            raise Reject(
                f"the block of {stages[0]}.after has not ended: use it in a with statement, and await its task"
            )
        if self._uploads:
            await self._upload(result, waiter)
        return result

    async def _upload(self, result: bytes | Unencodable, waiter: Waiter) -> None:
        """Store the blobs of the result and of the follow-ups that were neither refused nor dropped."""
        buffer = self.delivery._follow_ups
        emitted = buffer.payloads() if buffer else set()
        for store, pending in self._uploads.items():
            blobs = [blob for reference, blob in pending.items() if reference in emitted or reference == result]
            for start in range(0, len(blobs), _PARALLEL_UPLOADS):
                self.delivery.raise_if_cancelled()
                await store.write(blobs[start : start + _PARALLEL_UPLOADS], waiter, self._store_timeout())

    def _store_timeout(self) -> float:
        """Return how long to wait for the store, so that a hung store causes a snooze and not a timeout.

        The minimum lets a handler that has used up its own time fail, instead of being snoozed forever.
        """
        if not (timeout := self.delivery._timeout):
            return math.inf
        remaining = self._began_at + timeout - monotonic() - min(_SNOOZE_MARGIN, timeout / 4)
        return max(remaining, min(_MIN_STORE_TIMEOUT, timeout / 4))
