"""Runs the steps that close_test.go describes. Arguments: DATABASE MESH."""

import sys
import unittest

import psycopg

import waybill

app, check = waybill.App("count", url=sys.argv[2]), unittest.TestCase()


@app.stage(external=True)
def item() -> int: ...
@app.stage(external=True)
def total(items: waybill.Results[int]) -> int: ...


item.enqueue("count-python")
with psycopg.connect(sys.argv[1]) as connection, connection.cursor() as cursor:
    message = item.message("count-python")
    for _ in range(99):
        waybill.publish_tx(cursor, message.to, message.data)
    check.assertRaisesRegex(waybill.WaybillError, "CONFLICT", app.close_execution, "count-python")
    runs = app.close_execution_tx(cursor, "count-python", final=total), item.start_tx(cursor)
for run in runs:
    check.assertRaisesRegex(waybill.WaybillError, "TIMEOUT.*waybill_outbox", run.result, 0.3)
print("inserted", flush=True)
check.assertEqual([run.result() for run in runs], [100, 1])
