"""The search for an address at which a NATS server responds."""

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable

from waybill._wire._concurrency import cancel_all

_HEAD_START = 0.2
_MAX_BACKOFF = 2
_BACKOFF_DOUBLINGS = 4
# The first attempts end early, because a load balancer may pass the next one to another node.
_SHORT_TIMEOUT, _LONG_TIMEOUT = 2, 5


def backoff(attempt: int) -> float:
    """Return the seconds before a connection attempt, counted from 0. They double up to 2, and half is random."""
    delay = _MAX_BACKOFF / 2 ** max(_BACKOFF_DOUBLINGS - attempt, 0)
    return random.uniform(delay / 2, delay)


async def search(addresses: list[str], attempt: int, responds: Callable[[str], Awaitable[bool]]) -> str:
    """Return the first address that responds.

    Each address has a head start over the next and is retried independently, so one that drops packets delays no other.
    """

    async def retry(address: str, delay: float) -> str:
        number = attempt
        while True:
            await asyncio.sleep(delay)
            timeout = _SHORT_TIMEOUT if number < _BACKOFF_DOUBLINGS else _LONG_TIMEOUT
            with contextlib.suppress(asyncio.TimeoutError):
                if await asyncio.wait_for(responds(address), timeout):
                    return address
            number += 1
            delay = backoff(number)

    first = backoff(attempt)
    tasks = [asyncio.create_task(retry(address, first + i * _HEAD_START)) for i, address in enumerate(addresses)]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task.result() for task in tasks if task.done())
    finally:
        await cancel_all(set(tasks))
