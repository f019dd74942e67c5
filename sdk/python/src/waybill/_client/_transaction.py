"""Publishing in a PostgreSQL transaction. See docs/how-to/transactions.md."""

import inspect
import json
import time
import uuid
from typing import Any, Protocol, Unpack

from waybill._client import _tracing
from waybill._client._core import BlockingWaiter, Waiter
from waybill._client._offload import offload
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import invalid
from waybill._wire._message import Destination, Message, PublishOptions, handle_of

# The headers are passed as text, which drivers do not encode as JSON a second time.
_INSERT = (
    "INSERT INTO waybill_outbox (destination, namespace, function, payload, message_group, dedup_id, headers) "
    "VALUES (%s, %s, %s, %s, %s, %s, %s::text::jsonb)"
)
_INSERT_START = "INSERT INTO waybill_outbox (destination, payload) VALUES (%s, %s)"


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
    unchanged. The driver's exceptions pass through. Errors that only the mesh can detect are later stored in the row.
    """
    handle, values = _row(run_inline(offload(Message(to, data, **options), BlockingWaiter())))
    run_inline(_insert(cursor, _INSERT, values, BlockingWaiter()))
    return handle


async def publish_tx_async(
    cursor: Executor, to: Destination, data: bytes | str, **options: Unpack[PublishOptions]
) -> str:
    """Like `publish_tx`, for an asynchronous cursor or connection of psycopg, or a connection of asyncpg."""
    handle, values = _row(await offload(Message(to, data, **options), Waiter()))
    await _insert(cursor, _INSERT, values, Waiter())
    return handle


async def insert_start(cursor: Executor, execution: str, request: object, waiter: Waiter) -> None:
    """Insert a row that starts a run."""
    await _insert(cursor, _INSERT_START, (f"/start/{execution}", json.dumps(request).encode()), waiter)


async def _insert(cursor: Executor, statement: str, values: tuple[Any, ...], waiter: Waiter) -> None:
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
        remedy = "await publish_tx_async, enqueue_tx_async or start_tx_async instead"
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
    """Return a UUID of version 7."""
    random = str(uuid.uuid4())
    milliseconds = f"{time.time_ns() // 1_000_000:012x}"
    return f"{milliseconds[:8]}-{milliseconds[8:]}-7{random[15:]}"


def _check_json(data: bytes) -> None:
    try:
        json.loads(data.decode(), parse_int=str, parse_constant=int)  # int refuses NaN and Infinity
    except ValueError:
        raise invalid("the job data is not valid JSON: send one UTF-8 JSON value, such as null") from None
