import sys
from pathlib import Path

import waybill

app = waybill.App("wordcount")


@app.stage()
def split(files: list[Path], out: Path) -> None:
    out.mkdir(exist_ok=True)
    for file in files:
        count.emit(file, out)  # stored only if this handler succeeds


@app.stage(max_retries=3, backoff=0.5)  # three failed attempts make a dead letter
def count(file: Path, out: Path) -> None:
    (out / f"{file.name}.count").write_text(str(len(file.read_text().split())))


@app.stage()
def total(out: Path) -> None:
    words = sum(int(part.read_text()) for part in out.glob("*.count"))
    (out / "total").write_text(f"{words} words\n")


if __name__ == "__main__":
    run, *files = sys.argv[1:]
    split.enqueue(run, [Path(file) for file in files], Path(run))
    app.client.close_execution(run, on_success=total.message(run, Path(run)))
    print(run, app.client.wait_execution(run).state)
