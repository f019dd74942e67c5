# ruff: noqa: INP001
"""The fan-out on Waybill."""

import contextlib

import waybill

app = waybill.App("bench")


@app.stage()
def split(items: int) -> None:
    """Emit one message per item."""
    for number in range(1, items + 1):
        square.emit(number)


@app.stage()
def square(number: int) -> int:
    """Process one item."""
    return number * number


@app.stage()
def total(squares: waybill.Results[int]) -> int:
    """Join the results."""
    return sum(squares)


@contextlib.contextmanager
def connect(_workflow):
    """Yield a function that starts a run and returns its sum."""
    yield lambda items: split.using(final=total).start(items).result()
