"""Imports the contacts of a CSV file, and publishes them once a reviewer approves."""

import os

from contacts import Row, batches, call_api, insert, make_visible, notify_reviewer, record

import waybill

app = waybill.App("imports", blobs=os.environ["IMPORT_BLOBS"])


@app.stage()
def split(tenant: str, upload: str) -> None:
    with review.after(upload):
        for rows in batches(upload):
            enrich.emit(tenant, rows)


@app.stage(max_failed=10, group_field="tenant", group_rate_limit="9/1s")  # the rate spans a tenant's runs
def enrich(tenant: str, rows: list[Row]) -> int:
    return insert(call_api(rows))


@app.stage()
def review(upload: str, counts: waybill.Results[int]) -> None:
    notify_reviewer(upload, sum(counts), counts.skipped)
    publish.on("approval", timeout=86400).emit(upload)  # held until the signal or the timeout


@app.stage()
def publish(upload: str, approval: waybill.Results[bool]) -> None:
    if any(approval):  # a timeout has no result
        make_visible(upload)


@app.job()
def finished(end: waybill.RunEnd) -> None:  # succeeded, failed or cancelled
    record(end.id, end.outcome, end.cause, end.sequence)
