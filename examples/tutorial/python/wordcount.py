import sys
from pathlib import Path

import waybill

app = waybill.App("wordcount")


@app.stage()
def split(documents: list[bytes]) -> None:
    for document in documents:
        count.emit(document)  # stored only if this handler succeeds


@app.stage(max_retries=3, backoff=0.5)  # three failed attempts make a dead letter
def count(document: bytes) -> int:
    return len(document.decode().split())


@app.stage()
def total(counts: waybill.Results[int]) -> str:  # runs after all other messages
    return f"{sum(counts)} words in {len(counts)} files, {counts.skipped} skipped"


if __name__ == "__main__":
    name, *files = sys.argv[1:]
    run = split.using(final=total, execution=name).start([Path(file).read_bytes() for file in files])
    print(run.result())
