"""The workloads on Waybill, with its default settings."""

import asyncio
from collections.abc import Iterable
from typing import Any

from driver import KIB, SMALL, STAGES, drain, record, repeat, repeat_async, untyped_records

import waybill

app = waybill.App("bench")
WORKER = ["waybill", "worker", "bench_waybill"]
MAX_FAN_OUT = 1000


def handle(payload: str) -> None:
    record()


job = app.job(name="job")(handle)
kept = app.job(name="kept", result_ttl=24 * 3600)(handle)
ranked = app.job(name="ranked", max_priority=10)(handle)
limited = app.job(name="limited", rate_limit="200000/1s")(handle)


@app.job()
def load(records: list[dict[str, Any]]) -> None:
    record()


def declare(number: int) -> waybill.StageHandler[[str], None, None]:
    @app.stage(f"stage{number}")
    def stage(payload: str) -> None:
        record()
        if number + 1 < STAGES:
            stages[number + 1].emit(payload)

    return stage


stages = [declare(number) for number in range(STAGES)]


@app.stage()
def split(items: int, payload: str) -> None:
    for _ in range(min(items, MAX_FAN_OUT)):
        stages[0].emit(payload)
    if items > MAX_FAN_OUT:
        split.emit(items - MAX_FAN_OUT, payload)


def work(messages: Iterable[waybill.Message], worker: list[str] = WORKER) -> float:
    return drain(worker, len(app.client.publish_many(messages)))


def jobs(items: int) -> float:
    return work([job.message(SMALL)] * items)


def results(items: int) -> float:
    return work([kept.message(SMALL)] * items)


def priorities(items: int) -> float:
    return work(ranked.using(priority=n % 10).message(SMALL) for n in range(items))


def unique_keys(items: int) -> float:
    return work(job.using(unique_key=str(n)).message(SMALL) for n in range(items))


def rate_limit(items: int) -> float:
    return work([limited.message(SMALL)] * items)


def pipeline(items: int) -> float:
    for _ in range(items):
        stages[0].enqueue("bench", KIB)
    return drain(WORKER, items, STAGES)


def fan_out(items: int) -> float:
    split.start(items, "x" * 16)
    return drain(WORKER, items, STAGES)


def enqueue(items: int) -> float:
    return repeat(lambda: job.enqueue(SMALL), items)


def enqueue_async(items: int) -> float:
    return asyncio.run(repeat_async(lambda: job.enqueue_async(SMALL), items))


def enqueue_records(items: int) -> float:
    records = untyped_records()
    return repeat(lambda: load.enqueue(records), items)
