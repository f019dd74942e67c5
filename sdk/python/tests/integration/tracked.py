"""An application whose jobs report their ends, and whose errors go to a file as they would to an error tracker."""

import ctypes
import json
import logging
import os
import signal
import time
from pathlib import Path

import waybill

app = waybill.App("tracked")


def append(name, value):
    with (Path(os.environ["TRACKED"]) / name).open("a") as file:
        file.write(json.dumps(value) + "\n")


class Tracker(logging.Handler):
    def emit(self, record):
        if "dead-lettered" in record.getMessage():
            exception = record.exc_info and repr(record.exc_info[1])
            append("errors", {"id": record.message_id, "labels": record.labels, "exception": exception})


logging.getLogger("waybill").addHandler(Tracker(logging.ERROR))


@app.job()
def ended(end: waybill.RunEnd, note: str = "") -> None:
    append("ends", {"id": end.id, "job": end.job, "outcome": end.outcome, "reason": end.reason, "note": note})


@app.job(on_end=ended, max_retries=1, timeout=3)
def work(how: str) -> None:
    match how:
        case "raise":
            raise ValueError("no such document")
        case "sleep":
            time.sleep(600)
        case "native":
            ctypes.PyDLL(None).sleep(600)
        case "kill":
            os.kill(os.getpid(), signal.SIGKILL)


@app.stage()
def first() -> None:
    waybill.set_state({"step": 1})
    second.emit()


@app.stage(max_retries=1)
def second() -> None:
    waybill.set_state({"step": 2})
    raise ValueError(waybill.current_delivery().labels["ticket"])
