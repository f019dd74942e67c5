"""Runs the transactions that start_test.go describes. Argument: URL."""

import sys

import psycopg

import waybill

app = waybill.App("shop")


@app.stage(external=True)
def split(name: str) -> str: ...
@app.stage(external=True)
def report(names: waybill.Results[str]) -> str: ...
@app.job(external=True)
def finished(end: waybill.RunEnd) -> None: ...


with psycopg.connect(sys.argv[1]) as connection, connection.cursor() as cursor:
    split.using(execution="rolled-back").start_tx(cursor, "")
    connection.rollback()
    print(split.using(final=report, on_end=finished).start_tx(cursor, "python").id)
