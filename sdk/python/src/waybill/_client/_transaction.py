"""Publishing in a PostgreSQL transaction. See docs/how-to/transactions.md."""

import inspect
import json
import os
import time
import uuid
from typing import Any, Protocol, Unpack

from waybill._client import _execution, _inserted, _tracing
from waybill._client._core import BlockingWaiter, Waiter
from waybill._client._offload import MAX_INLINE_FINAL_BYTES, offload
from waybill._wire import _names
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import invalid
from waybill._wire._message import Destination, Job, Message, PublishOptions, Queue, handle_of

# The headers are passed as text, which drivers do not encode as JSON a second time.
_INSERT = (
    "INSERT INTO waybill_outbox (destination, namespace, function, payload, message_group, dedup_id, headers) "
    "VALUES (%s, %s, %s, %s, %s, %s, %s::text::jsonb)"
)
_INSERT_REQUEST = "INSERT INTO waybill_outbox (destination, payload) VALUES (%s, %s)"
# An insert takes this lock anyway. Outside a transaction, PostgreSQL refuses it with the SQLSTATE below.
_REQUIRE_TRANSACTION = "LOCK TABLE waybill_outbox IN ROW EXCLUSIVE MODE"
_NO_ACTIVE_TRANSACTION = "25P01"


class Executor(Protocol):
    """A cursor or connection of a database driver."""

    def execute(self, query: Any, values: Any, /) -> object: ...


def publish_tx(cursor: Executor, to: Destination, data: bytes | str, **options: Unpack[PublishOptions]) -> str:
    """Insert a message into the table `waybill_outbox`. `waybill relay` publishes it if the transaction commits.

    `cursor` is a DB-API cursor with `%s` placeholders, such as that of psycopg or Django. No connection to the mesh is
    needed. The message continues the current trace, and its `delay` and `ttl` count from the insert. Returns the
    message's handle, which is empty for a topic, with `dedup_id` or `once_key`, and with `unique_key` unless it
    replaces.

    An invalid option or job input raises the same `WaybillError` as `Client.publish` and leaves the transaction
    unchanged. A pool, or a connection that autocommits, raises INVALID_ARGS. The driver's other exceptions pass
    through. Errors that only the mesh can detect are later stored in the row.
    """
    return run_inline(_insert_message(cursor, Message(to, data, **options), BlockingWaiter()))


async def publish_tx_async(
    cursor: Executor, to: Destination, data: bytes | str, **options: Unpack[PublishOptions]
) -> str:
    """Like `publish_tx`, for an asynchronous cursor or connection of psycopg, or a connection of asyncpg."""
    return await _insert_message(cursor, Message(to, data, **options), Waiter())


def close_tx(
    cursor: Executor, execution: str, *, final: Message | None = None, on_end: Job | Message | None = None
) -> None:
    """Like `publish_tx`, for `Client.close_execution`.

    The relay sends the close once no row with input for the execution is left, so it follows every `publish_tx` of this
    transaction and of those that have committed earlier.
    """
    run_inline(insert_close(cursor, execution, final, on_end, BlockingWaiter()))


async def close_tx_async(
    cursor: Executor, execution: str, *, final: Message | None = None, on_end: Job | Message | None = None
) -> None:
    """Like `close_tx`, for the cursors of `publish_tx_async`."""
    await insert_close(cursor, execution, final, on_end, Waiter())


async def insert_close(
    cursor: Executor, execution: str, final: Message | None, on_end: Job | Message | None, waiter: Waiter
) -> None:
    """Insert a row that closes a run."""
    job = Message(on_end, b"") if isinstance(on_end, Job) else on_end
    _execution.check_ending(_names.EXECUTION.check(execution), final, job)
    final = final and await offload(final, waiter, MAX_INLINE_FINAL_BYTES)
    request = _execution.encode_ending(final, job, _tracing.propagate({}))
    await insert_request(cursor, execution, request, waiter, "/close")


async def insert_request(cursor: Executor, execution: str, request: object, waiter: Waiter, suffix: str = "") -> None:
    """Insert a row that starts a run or, with the suffix `/close`, closes it."""
    await _insert(cursor, _INSERT_REQUEST, (f"/start/{execution}{suffix}", json.dumps(request).encode()), waiter)
    _inserted.AWAITED["execution"].add(execution)


async def _insert_message(cursor: Executor, message: Message, waiter: Waiter) -> str:
    handle, values = _row(await offload(message, waiter))
    await _insert(cursor, _INSERT, values, waiter)
    if isinstance(message.to, Queue):
        _inserted.INPUTS.add(message.to._shard_key)
    if handle:
        _inserted.AWAITED["message"].add(handle)
    return handle


async def _insert(cursor: Executor, statement: str, values: tuple[Any, ...], waiter: Waiter) -> None:
    """Execute an insert, unless the cursor would commit it by itself."""
    try:
        await _execute(cursor, _REQUIRE_TRANSACTION, (), waiter)
    except Exception as error:
        driver_error = error.__cause__ or error  # Django wraps it
        if _NO_ACTIVE_TRANSACTION not in (getattr(driver_error, name, None) for name in ("sqlstate", "pgcode")):
            raise
        remedy = "begin one, for example with transaction.atomic() or connection.transaction(), and pass no pool"
        raise invalid(f"nothing was inserted, because the connection is in no transaction: {remedy}") from error
    await _execute(cursor, statement, values, waiter)


async def _execute(cursor: Executor, statement: str, values: tuple[Any, ...], waiter: Waiter) -> None:
    """Execute a statement. With a `BlockingWaiter`, it refuses an asynchronous cursor."""
    if hasattr(cursor, "fetchval") and not isinstance(waiter, BlockingWaiter):  # asyncpg numbers its placeholders
        result = cursor.execute(statement % tuple(f"${n + 1}" for n in range(len(values))), *values)
    else:
        result = cursor.execute(statement, values)
    if not inspect.isawaitable(result):
        return
    if isinstance(waiter, BlockingWaiter):
        if inspect.iscoroutine(result):
            result.close()
        remedy = "await the form of this call that ends in _async"
        raise invalid(f"the cursor is asynchronous, so nothing was inserted: {remedy}")
    await result


def _row(message: Message) -> tuple[str, tuple[Any, ...]]:
    """Return the handle of a message, and the values for `_INSERT`."""
    headers = dict(_tracing.propagate(message._headers))
    function, group = headers.pop("Waybill-Function", None), headers.pop("Waybill-Group", None)
    handle, dedup_id = "", headers.pop("Nats-Msg-Id", None)
    if not dedup_id:
        message_id = new_message_id()
        handle, dedup_id = handle_of(message.to, message_id), "waybill-id:" + message_id
    if "Waybill-Once-Key" in headers or ("Waybill-Unique-Key" in headers and "Waybill-Unique-Replace" not in headers):
        handle = ""  # the holder of the key may take the message's place
    if function and message.data:
        _check_json(message.data)
    namespace = message.to._subject.split(".")[1] if function else None
    return handle, (message.to.name, namespace, function, message.data, group, dedup_id, json.dumps(headers))


def new_message_id() -> str:
    """Return a UUID of version 7 with the current time.

    `uuid.uuid7` stays in the future after the clock has been set back, and the mesh refuses such a message id.
    """
    milliseconds = time.time_ns() // 1_000_000
    return str(uuid.UUID(bytes=milliseconds.to_bytes(6) + os.urandom(10), version=7))


def _check_json(data: bytes) -> None:
    try:
        json.loads(data.decode(), parse_int=str, parse_constant=int)  # int refuses NaN and Infinity
    except ValueError:
        raise invalid("the job data is not valid JSON: send one UTF-8 JSON value, such as null") from None
