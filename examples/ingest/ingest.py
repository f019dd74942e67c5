"""Indexes the text files of a directory. This file has all of the queue code."""

import sys
import time
import uuid
from pathlib import Path

import documents

import waybill

app = waybill.App("ingest")


@app.stage()
def scan(source: Path, output: Path) -> None:
    for file in sorted(source.rglob("*.txt")):
        parse.emit(file, output)  # a reference: the workers share a file system


@app.stage(max_retries=5, timeout=300)
def parse(file: Path, output: Path) -> None:
    try:
        documents.index_file(file, output)
    except UnicodeDecodeError as error:
        raise waybill.Reject(f"{file} is not UTF-8") from error  # other errors are retried


@app.stage()
def merge(output: Path) -> None:
    documents.merge_indexes(output)


if __name__ == "__main__":
    run, source, output = f"ingest-{uuid.uuid4().hex}", Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
    scan.enqueue(run, source, output)
    app.client.close_execution(run, on_success=merge.message(run, output))
    while not (status := app.client.execution_status(run)).finished:
        print(f"{status.acknowledged} of {status.published} steps done", flush=True)
        time.sleep(0.5)
    print(f"{run} {status.state} with {status.dead} dead letters")
    sys.exit(status.state != "succeeded")
