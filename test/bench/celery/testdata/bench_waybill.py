"""The workloads on Waybill."""

from driver import STAGES, finish, start

import waybill

app = waybill.App("bench")
WORKER = ["waybill", "worker", "bench_waybill:app"]


@app.job(queue_concurrency=1000)
def job(payload: str) -> None:
    start()
    finish()


def declare(number):
    @app.stage(f"stage{number}")
    def stage(payload: str) -> None:
        start()
        stages[number + 1].emit(payload) if number + 1 < STAGES else finish()

    return stage


stages = [declare(number) for number in range(STAGES)]


def enqueue(workload, payload):
    job.enqueue(payload) if workload == "jobs" else stages[0].enqueue("bench", payload)
