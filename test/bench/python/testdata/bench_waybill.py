"""The workloads on Waybill."""

from driver import STAGES, finish, start

import waybill

app = waybill.App("bench")
WORKER = ["waybill", "worker", "bench_waybill:app"]
MAX_FAN_OUT = 1000


@app.job()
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


@app.stage()
def fan_out(items: int, payload: str) -> None:
    start()
    for _ in range(min(items, MAX_FAN_OUT)):
        stages[0].emit(payload)
    if items > MAX_FAN_OUT:
        fan_out.emit(items - MAX_FAN_OUT, payload)


def enqueue(workload, payload):
    job.enqueue(payload) if workload == "jobs" else stages[0].enqueue("bench", payload)
