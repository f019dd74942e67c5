"""The application of runs_test.go. As a program, it runs the command in its arguments."""

import os
import sys
from pathlib import Path

import waybill

app = waybill.App("runs")


@app.stage(max_failed=1)
def item(n: int) -> int:
    if n < 0:
        raise waybill.Reject("negative")
    return n


@app.stage()
def total(results: waybill.Results[int]) -> int:
    return sum(results) + 1000 * results.skipped


@app.stage()
def review(n: int) -> None:
    total.on("amount", timeout=n / 1000 or None).emit()


@app.job()
def finished(end: waybill.RunEnd) -> None:
    with Path(os.environ["JOURNAL"]).open("a") as journal:
        journal.write(f"{end.id} {end.sequence} {end.outcome} {end.reason}: {end.cause}\n")


def run(command: str, id: str, numbers: list[int]) -> None:
    if command == "signal":
        app.execution(id).signal("amount", numbers[0])
    elif command == "close":
        for n in numbers:
            item.enqueue(id, n)
        app.close_execution(id, final=total, on_end=finished)
    else:
        stage = item if command == "start" else review
        app.start([stage.bind(n) for n in numbers], execution=id, final=total, on_end=finished, resumable=3600)


if __name__ == "__main__":
    try:
        run(sys.argv[1], sys.argv[2], [int(n) for n in sys.argv[3:]])
    except waybill.WaybillError as error:
        print(error.code)
