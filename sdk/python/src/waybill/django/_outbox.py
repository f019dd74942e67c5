"""Holds tasks from their `enqueue` until their transaction has committed and they are published."""

import dataclasses
from datetime import UTC, datetime

from django import db
from django.db import transaction

from waybill._application._app import App
from waybill._client._handle import MessageState, MessageStatus
from waybill._client._transaction import new_message_id, publish_tx
from waybill._wire._message import Job, PublishOptions, handle_of

_WHERE = " WHERE destination = %s AND dedup_id = %s"
_FIND = "SELECT payload, error, headers ? 'Waybill-Expires-At' FROM waybill_outbox"
# A cancelled row expires instead of being deleted, so that the mesh keeps a result for it.
_CANCEL = "UPDATE waybill_outbox SET headers = jsonb_build_object('Waybill-Expires-At', %s::text)"
_LONG_AGO = datetime(2000, 1, 1, tzinfo=UTC)


class Outbox:
    """The table `waybill_outbox` of a database. The methods join its current transaction."""

    def __init__(self, database: str) -> None:
        self._connection = db.connections[database]

    def insert(self, to: Job, data: bytes, options: PublishOptions) -> str:
        """Add a job, and return its handle."""
        # In autocommit mode, the insert forms its own transaction.
        with transaction.atomic(self._connection.alias, savepoint=False), self._connection.cursor() as cursor:
            return publish_tx(cursor, to, data, **options)

    def status(self, handle: str) -> MessageStatus | None:
        """Return the status of a job that has not left the outbox. A refused row counts as dead."""
        with self._connection.cursor() as cursor:
            cursor.execute(_FIND + _WHERE, _key(handle))
            row = cursor.fetchone()
        return _status(handle, bytes(row[0]), error=row[1] or "", is_cancelled=row[2]) if row else None

    def cancel(self, handle: str) -> bool:
        """Keep a job from running, and report whether it is in the outbox."""
        with self._connection.cursor() as cursor:
            cursor.execute(_CANCEL + _WHERE, (_LONG_AGO.isoformat(), *_key(handle)))
            return bool(cursor.rowcount)


class CommitHooks:
    """Replaces `Outbox` on a temporary mesh, which has no relay. It publishes at the commit, and needs no table."""

    def __init__(self, database: str, app: App) -> None:
        self._connection = db.connections[database]
        self._app = app

    def insert(self, to: Job, data: bytes, options: PublishOptions) -> str:
        hook = _Hook(self._app, handle_of(to, new_message_id()), to, data, options)
        self._connection.on_commit(hook)
        return hook.handle

    def status(self, handle: str) -> MessageStatus | None:
        hook = self._find(handle)
        return _status(handle, hook.data, is_cancelled="expires_at" in hook.options) if hook else None

    def cancel(self, handle: str) -> bool:
        if hook := self._find(handle):
            hook.options = {"expires_at": _LONG_AGO}
        return hook is not None

    def _find(self, handle: str) -> _Hook | None:
        hooks = (entry[1] for entry in self._connection.run_on_commit)  # a rollback removes its hooks
        return next((hook for hook in hooks if isinstance(hook, _Hook) and hook.handle == handle), None)


@dataclasses.dataclass
class _Hook:
    app: App
    handle: str
    to: Job
    data: bytes
    options: PublishOptions

    def __call__(self) -> None:
        options: PublishOptions = {**self.options, "dedup_id": _key(self.handle)[1]}
        self.app.client.publish(self.to, self.data, **options)


def _key(handle: str) -> tuple[str, str]:
    """Return the destination and the deduplication id of a job's row."""
    queue, _, message_id = handle.removeprefix("job.").rpartition(".")
    return f"/jobs/{queue}", f"waybill-id:{message_id}"


def _status(handle: str, payload: bytes, *, error: str = "", is_cancelled: bool) -> MessageStatus:
    state: MessageState = "dead" if error else "ready"
    if is_cancelled:
        state = "cancelled"
    queue, message_id = _key(handle)[0], handle.rpartition(".")[2]
    return MessageStatus(handle, message_id, queue, state, finished=state != "ready", payload=payload, error=error)
