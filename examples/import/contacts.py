"""The work of the stages. A handler can run twice, so each write is idempotent."""

import csv
import dataclasses
import io
from typing import Any

import psycopg
from psycopg.rows import dict_row

import waybill

BATCH_ROWS = 100


@dataclasses.dataclass
class Row:
    upload: str
    number: int
    name: str
    email: str


def connect() -> psycopg.Connection[dict[str, Any]]:
    """Connect to the database that the PG variables name. A `with` block commits unless it raises."""
    return psycopg.connect(row_factory=dict_row)


def batches(upload: str) -> list[list[Row]]:
    with connect() as database:
        [stored] = database.execute("SELECT content FROM imports WHERE id = %s", [upload])
    try:
        reader = csv.DictReader(io.StringIO(stored["content"].decode("utf-8-sig"), newline=""), restval="")
        rows = [Row(upload, number, row["name"], row["email"]) for number, row in enumerate(reader)]
    except UnicodeDecodeError, KeyError, csv.Error:
        raise waybill.Reject("invalid file: upload UTF-8 CSV with the columns name and email") from None
    return [rows[start : start + BATCH_ROWS] for start in range(0, len(rows), BATCH_ROWS)]


def call_api(rows: list[Row]) -> list[Row]:
    """Normalize a batch of addresses. A real application would call a service with a rate limit here."""
    for row in rows:
        if "@" not in row.email:
            raise waybill.Reject(f"row {row.number + 1} has an invalid address")
    return [dataclasses.replace(row, email=row.email.strip().lower()) for row in rows]


def insert(rows: list[Row]) -> int:
    with connect() as database, database.cursor() as cursor:
        statement = "INSERT INTO contacts VALUES (%s, %s, %s, %s) ON CONFLICT DO NOTHING"
        cursor.executemany(statement, map(dataclasses.astuple, rows))
    return len(rows)


def notify_reviewer(upload: str, count: int, skipped: int) -> None:
    with connect() as database:
        database.execute("UPDATE imports SET count = %s, skipped = %s WHERE id = %s", [count, skipped, upload])


def make_visible(upload: str) -> None:
    with connect() as database:
        database.execute("UPDATE imports SET is_visible = true WHERE id = %s", [upload])


def record(upload: str, outcome: str, cause: str, sequence: int) -> None:
    """Store an outcome, unless a later one is already stored."""
    with connect() as database:
        statement = "UPDATE imports SET outcome = %s, cause = %s, sequence = %s WHERE id = %s AND sequence < %s"
        database.execute(statement, [outcome, cause, sequence, upload, sequence])
