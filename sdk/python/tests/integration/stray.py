"""The application of test_late.py. Files in the directory STRAY_GATES release its threads."""

import os
import threading
import time
from pathlib import Path

import waybill

GATES = Path(os.environ["STRAY_GATES"])
app = waybill.App("stray", blobs=str(GATES / "blobs"))


def wait_for(gate: str) -> None:
    while not (GATES / gate).exists():
        time.sleep(0.01)


@app.stage()
def split(fails: bool) -> None:
    def emit_items() -> None:
        wait_for("emit")
        try:
            for size in 1, 2, 100_000:
                item.emit("x" * size)
        finally:
            (GATES / f"emitted-{fails}").touch()

    threading.Thread(target=emit_items, daemon=True).start()
    if fails:
        raise waybill.Reject("it fails")
    slow.emit()


@app.stage()
def slow() -> None:
    (GATES / "acknowledged").touch()
    wait_for("emitted-False")


@app.stage()
def item(text: str) -> int:
    return len(text)


@app.stage()
def total(sizes: waybill.Results[int]) -> int:
    return sum(sizes)
