"""Stands in for the service behind the agent's tool. Both of its calls are idempotent, and can arrive in any order."""

import contextlib
import os
import sqlite3
from collections.abc import Iterator

SCHEMA = """
CREATE TABLE IF NOT EXISTS reservations (tenant, chat, turn, item, PRIMARY KEY (chat, turn));
CREATE TABLE IF NOT EXISTS released (chat PRIMARY KEY);
"""


@contextlib.contextmanager
def _transaction() -> Iterator[sqlite3.Connection]:
    with contextlib.closing(sqlite3.connect(os.environ.get("WAREHOUSE", "warehouse.db"))) as database, database:
        database.executescript(SCHEMA)
        yield database


def reserve(tenant: str, chat: str, turn: int, item: str) -> None:
    """Reserve an item, unless the chat is released. A handler can still be running when its run is cancelled."""
    with _transaction() as database:
        query = "INSERT OR IGNORE INTO reservations SELECT ?, ?, ?, ? WHERE ? NOT IN released"
        database.execute(query, [tenant, chat, turn, item, chat])


def release(tenant: str, chat: str) -> None:
    with _transaction() as database:
        database.execute("INSERT OR IGNORE INTO released VALUES (?)", [chat])
        database.execute("DELETE FROM reservations WHERE tenant = ? AND chat = ?", [tenant, chat])


def reserved(tenant: str) -> list[str]:
    with _transaction() as database:
        return [item for (item,) in database.execute("SELECT item FROM reservations WHERE tenant = ?", [tenant])]
