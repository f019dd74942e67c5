# ruff: noqa: INP001, T201
"""The fan-out on DBOS. Usage: bench_dbos.py EXECUTOR_ID runs one worker process."""

import asyncio
import contextlib
import os
import signal
import sys

from dbos import DBOS, DBOSClient

DATABASE_URL = os.environ["DBOS_SYSTEM_DATABASE_URL"]
QUEUE = "bench"
POLL_SECONDS = 0.05  # the default of 1 s would add idle time to each run


@DBOS.workflow()
def square(number: int) -> int:
    """Process one item. DBOS records the result of a workflow, so it needs no step."""
    return number * number


@DBOS.workflow()
def queue(items: int) -> int:
    """Fan out to queued workflows, which any process can handle."""
    handles = [DBOS.enqueue_workflow(QUEUE, square, number) for number in range(1, items + 1)]
    return sum(handle.get_result(polling_interval_sec=POLL_SECONDS) for handle in handles)


@DBOS.step()
async def square_step(number: int) -> int:
    """Process one item."""
    return number * number


@DBOS.workflow()
async def steps(items: int) -> int:
    """Fan out to steps in this process."""
    return sum(await asyncio.gather(*(square_step(number) for number in range(1, items + 1))))


@contextlib.contextmanager
def connect(workflow):
    """Yield a function that enqueues the named workflow and returns its sum."""
    client = DBOSClient(system_database_url=DATABASE_URL)
    options = {"queue_name": QUEUE, "workflow_name": workflow}
    yield lambda items: client.enqueue(options, items).get_result(polling_interval_sec=POLL_SECONDS)
    client.destroy()


if __name__ == "__main__":
    DBOS(
        config={"name": "bench", "system_database_url": DATABASE_URL, "executor_id": sys.argv[1], "enable_otlp": False}
    )
    DBOS.launch()
    DBOS.register_queue(QUEUE, polling_interval_sec=POLL_SECONDS)
    print("worker is ready", flush=True)
    signal.pause()
