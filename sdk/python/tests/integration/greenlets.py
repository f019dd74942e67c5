"""Runs a task on one event loop while a task of another loop has switched greenlets to wait for a lock."""

from gevent import monkey

monkey.patch_all()

import asyncio
import threading

from waybill._wire._concurrency import LoopThread

first, second = LoopThread("first", is_internal=True), LoopThread("second", is_internal=True)
blocked, released = threading.Event(), threading.Event()


async def block():
    task = asyncio.current_task()
    blocked.set()
    return released.wait(60) and asyncio.current_task() is task


async def release():
    released.set()


result = asyncio.run_coroutine_threadsafe(block(), first.loop)
blocked.wait()
asyncio.run_coroutine_threadsafe(release(), second.loop)
print("kept its task:", result.result())
