"""The workloads on Celery. As on Waybill, a task is acknowledged after it has run, and no result is kept."""

import os

from celery import Celery
from driver import STAGES, finish, start

app = Celery(broker=os.environ["REDIS_URL"])
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, task_ignore_result=True)
WORKER = ["celery", "-A", "bench_celery", "worker", "--without-gossip", "--without-mingle", "--without-heartbeat"]


@app.task
def job(payload):
    start()
    finish()


@app.task
def stage(number, payload):
    start()
    stage.delay(number + 1, payload) if number + 1 < STAGES else finish()


def enqueue(workload, payload):
    job.delay(payload) if workload == "jobs" else stage.delay(0, payload)
