"""The workloads on taskiq, with uvloop. Of its Redis brokers, only the one for streams acknowledges messages."""

import asyncio
import os

import uvloop
from driver import CPUS, SMALL, drain, record, repeat_async
from taskiq_redis import RedisStreamBroker

broker = RedisStreamBroker(os.environ["REDIS_URL"])
WORKER = ["taskiq", "worker", "bench_taskiq:broker", f"--workers={CPUS}", "--max-prefetch=100", "--log-level=WARNING"]


@broker.task
async def job(payload: str) -> None:
    record()


def jobs(items: int) -> float:
    async def fill() -> None:
        await broker.startup()
        for start in range(0, items, 20):
            await asyncio.gather(*(job.kiq(SMALL) for _ in range(min(20, items - start))))

    uvloop.run(fill())
    return drain(WORKER, items)


def enqueue_async(items: int) -> float:
    return uvloop.run(repeat_async(lambda: job.kiq(SMALL), items))
