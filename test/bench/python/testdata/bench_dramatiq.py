"""The workloads on Dramatiq. It acknowledges a message after the actor has run, and keeps no result."""

import os
from typing import Any

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from driver import CPUS, SMALL, drain, record, repeat, untyped_records

dramatiq.set_broker(RedisBroker(url=os.environ["REDIS_URL"]))


@dramatiq.actor
def job(payload: str) -> None:
    record()


@dramatiq.actor
def load(records: list[dict[str, Any]]) -> None:
    record()


def jobs(items: int) -> float:
    for _ in range(items):
        job.send(SMALL)
    # With the default, its threads wait for the next poll.
    os.environ["dramatiq_queue_prefetch"] = "200"  # noqa: SIM112 - Dramatiq reads this name
    return drain(["dramatiq", "bench_dramatiq", f"--processes={CPUS}"], items)


def enqueue_records(items: int) -> float:
    records = untyped_records()
    return repeat(lambda: load.send(records), items)
