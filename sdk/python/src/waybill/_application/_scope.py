"""The state of one run of an application's handler."""

import contextlib
import contextvars
import math
import os
import threading
from collections.abc import Iterator, Mapping
from time import monotonic
from typing import Any, Self

from waybill._application import _background
from waybill._application._blobs import PREFIX, Blob, BlobInvalid, BlobMissing, Blobs, StoreUnavailable
from waybill._client import _strays
from waybill._client._consumer import Unencodable
from waybill._client._core import BlockingWaiter, Waiter
from waybill._client._follow_ups import handler_ended
from waybill._client._offload import MAX_INLINE_BYTES, max_inline_after
from waybill._wire._concurrency import log, run_inline
from waybill._wire._delivery import Call, Delivery
from waybill._wire._errors import Code, Incompatible, Reject, Snooze, WaybillError
from waybill._wire._message import PublishOptions, Signal

_SNOOZE = 5
_WARNING_INTERVAL = 60
_STORE_MARGIN = 0.5  # the most seconds before the handler's timeout at which it stops waiting for the store
_MIN_STORE_TIMEOUT = 5
_PARALLEL_UPLOADS = 8
_MIN_PAUSE, _MAX_PAUSE = 0.001, 1  # between checks for background work, and between uploads
_BACKGROUND_WARNING = 5

SCOPE: contextvars.ContextVar[Scope] = contextvars.ContextVar("waybill.scope")


@contextlib.contextmanager
def emitting() -> Iterator[Scope]:
    """Yield the running handler for an `emit` or `after`. A refusal fails the stage if its sender cannot."""
    scope = SCOPE.get(None)
    try:
        if scope is None:
            raise _strays.report("no handler is running (in a test, use waybill.testing.call)")
        if scope.pid != os.getpid():
            raise _strays.report("the handler runs in another process")
        yield scope
    except WaybillError as error:
        _background.REFUSALS.add(error)
        raise


def current_delivery() -> Delivery:
    """Return the delivery of the running job or stage, with its attempt number, progress and cancellation.

    The handler's threads and tasks can call it too. Raises UNSUPPORTED outside a handler of an `App`.
    """
    if (scope := SCOPE.get(None)) is None:
        raise WaybillError(Code.UNSUPPORTED, "no handler is running: in a test, use waybill.testing.call")
    return scope.delivery


def set_state(value: object) -> None:
    """Set the state value of the running stage's run, if and only if the stage succeeds. See `Delivery.set_state`."""
    current_delivery().set_state(value)


class Scope:
    """Encloses a run, and transfers its blobs. With the `package` of a stage, it also tracks its `Background`."""

    _warned_at = -math.inf

    def __init__(self, argument: Delivery | Call, blobs: Blobs, package: str | None) -> None:
        delivery = argument if isinstance(argument, Delivery) else argument.job
        assert delivery is not None  # the worker refuses direct calls
        self.delivery = delivery
        self.has_ended = self.has_returned = False
        self.pid = os.getpid()
        self.failure: Exception | None = None
        """Why a join's results could not be read. It decides the outcome even if the handler catches it."""
        self._blobs = blobs
        self._package = package
        self._began_at = monotonic()
        self._uploads: dict[Blobs, dict[bytes, Blob]] = {}  # by store and reference
        self._open_blocks: list[str] = []
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        _background.install()
        self._entered = SCOPE.set(self)
        self._background = None if self._package is None else _background.Background(self._package)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.has_ended = True
        if self._background:
            self._background.end()
        if SCOPE.get(None) is self:  # the garbage collector ends an abandoned coroutine in another context
            SCOPE.reset(self._entered)
        if not isinstance(error, Exception):
            return
        cause = self.failure or error
        if isinstance(cause, StoreUnavailable):
            self._warn("the blob store is unavailable; snoozing messages: error=%s", cause)
            raise Snooze(_SNOOZE) from cause
        if cause is not error:
            raise cause

    def _warn(self, text: str, error: WaybillError) -> None:
        if monotonic() - Scope._warned_at >= _WARNING_INTERVAL:
            Scope._warned_at = monotonic()
            log.warning(text, error.message)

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
        """Emit a payload from `offload`."""
        with self._lock:
            if not self.has_ended:
                self._emit(route, data, options, signal)
                return
        self._upload_late(data)
        self._emit(route, data, options, signal)

    def _emit(self, route: str, data: bytes, options: PublishOptions, signal: Signal | None) -> None:
        if signal:
            with self.delivery._join(route, data, options, signal):
                return
        self.delivery.emit(route, data, **options)

    def _upload_late(self, data: bytes) -> None:
        """Store the blob of a payload, if it has one, after `finish` has selected those that it uploads."""
        if not self.has_returned:
            raise handler_ended()
        with self._lock:
            found = [(store, pending[data]) for store, pending in self._uploads.items() if data in pending]
        for store, blob in found:
            run_inline(store.write([blob], BlockingWaiter(), self._store_timeout()))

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
            self._uploads.setdefault(blobs, {})[reference] = blob
        return reference

    def require(
        self, stage: str, data: bytes, block: contextlib.AbstractContextManager[None]
    ) -> contextlib.AbstractContextManager[None]:
        """Wrap the block of a join with this payload, so that the run fails unless it has been entered and left."""

        @contextlib.contextmanager
        def track() -> Iterator[None]:
            try:
                with block:
                    yield
            finally:
                self._open_blocks.remove(stage)

        with self._lock:
            if not self.has_ended:
                self._open_blocks.append(stage)
                return track()
        self._upload_late(data)
        return block

    async def finish(self, result: bytes | Unencodable, waiter: Waiter) -> bytes | Unencodable:
        """Upload the blobs of a handler that has returned, and return the result for its acknowledgment."""
        self.has_returned = True
        if self._background:
            await self._await_background(self._background, waiter)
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

    async def outlast_cancellation(self, waiter: Waiter) -> None:
        """Wait for the background work of a cancelled stage.

        The worker's reply lets the run's `on_end` job start, so it must not precede the end of that work.
        """
        while self._background and self.delivery.cancel_reason == "cancelled" and self._background.unfinished():
            await waiter.sleep(_MAX_PAUSE / 50)

    async def _await_background(self, background: _background.Background, waiter: Waiter) -> None:
        """Wait for the work that can still emit. Raises if a message may have been lost."""
        pause, warn_at = _MIN_PAUSE, monotonic() + _BACKGROUND_WARNING
        while work := background.unfinished():
            self.delivery.raise_if_cancelled()
            if monotonic() >= warn_at:
                text = (
                    "a stage has returned, but waits for work that it has started; start lasting work in a set-up hook"
                )
                log.warning("%s: work=%s", text, repr(work)[:300])
                warn_at = math.inf
            await waiter.sleep(pause)
            pause = min(2 * pause, _MAX_PAUSE / 20)
        if background.error:
            raise background.error

    async def _upload(self, result: bytes | Unencodable, waiter: Waiter) -> None:
        """Store the blobs of the result and of the follow-ups that were neither refused nor dropped."""
        buffer = self.delivery._follow_ups
        emitted = buffer.payloads() if buffer else set()
        with self._lock:  # a late follow-up can add a blob
            uploads = [(store, pending.copy()) for store, pending in self._uploads.items()]
        for store, pending in uploads:
            blobs = [blob for reference, blob in pending.items() if reference in emitted or reference == result]
            for start in range(0, len(blobs), _PARALLEL_UPLOADS):
                await self._write(store, blobs[start : start + _PARALLEL_UPLOADS], waiter)

    async def _write(self, store: Blobs, blobs: list[Blob], waiter: Waiter) -> None:
        """Retry an upload, so that the finished handler does not run again. At the timeout, the attempt fails."""
        pause = _MAX_PAUSE / 8
        while True:
            self.delivery.raise_if_cancelled()
            try:
                return await store.write(blobs, waiter, self._store_timeout())
            except WaybillError as error:
                if self._remaining() <= 2 * pause:
                    raise
                self._warn("the blob store is unavailable; retrying uploads: error=%s", error)
            await waiter.sleep(pause)
            pause = min(2 * pause, _MAX_PAUSE)

    def _remaining(self) -> float:
        """Return the seconds until shortly before the handler's timeout."""
        timeout = self.delivery._timeout or math.inf
        return self._began_at + timeout - monotonic() - min(_STORE_MARGIN, timeout / 4)

    def _store_timeout(self) -> float:
        """Return how long to wait for the store, so that a hung store causes a snooze and not a timeout.

        The minimum lets a handler that has used up its own time fail, instead of being snoozed forever.
        """
        return max(self._remaining(), min(_MIN_STORE_TIMEOUT, (self.delivery._timeout or math.inf) / 4))
