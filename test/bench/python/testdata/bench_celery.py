"""The workloads on Celery. As on Waybill, a task is acknowledged after it has run, and no result is kept."""

import os

from celery import Celery
from driver import CPUS, KIB, SMALL, STAGES, drain, record

app = Celery(broker=os.environ["REDIS_URL"])
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, task_ignore_result=True)
WORKER = ["celery", "-A", "bench_celery", "worker", f"--concurrency={CPUS}"]
WORKER += ["--without-gossip", "--without-mingle", "--without-heartbeat"]


@app.task
def job(payload: str) -> None:
    record()


@app.task
def stage(number: int, payload: str) -> None:
    record()
    if number + 1 < STAGES:
        stage.delay(number + 1, payload)


def jobs(items: int) -> float:
    for _ in range(items):
        job.delay(SMALL)
    return drain(WORKER, items)


def pipeline(items: int) -> float:
    for _ in range(items):
        stage.delay(0, KIB)
    return drain(WORKER, items, STAGES)
