"""Usage: driver.py SYSTEM WORKLOAD ITEMS [WORKER_FLAG...]. Prints the items per second.

It calls the function WORKLOAD of the module bench_SYSTEM with the number of items. That function returns the rate,
which it gets from `drain`, `repeat` or `repeat_async`.
"""

import array
import functools
import importlib
import os
import struct
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

CPUS = os.process_cpu_count()
STAGES = 3
SMALL, KIB = "x" * 128, "x" * 1024
TIMEOUT = 600
WARM_UP = 20


@functools.cache
def _own_log() -> int:
    return os.open(Path(os.environ["BENCH_DIR"], str(os.getpid())), os.O_WRONLY | os.O_CREAT | os.O_APPEND)


def record() -> None:
    """Record the time of a handler's run in the log of its process."""
    os.write(_own_log(), struct.pack("d", time.monotonic()))


def drain(command: list[str], items: int, stages: int = 1) -> float:
    """Start a worker for a backlog. Its time counts once each of its processes has run a handler."""
    logs, runs = Path(os.environ["BENCH_DIR"]), items * stages
    arguments = [sys.executable, "-m", *command, *sys.argv[4:]]
    with subprocess.Popen(arguments, stdout=sys.stderr, cwd=Path(__file__).parent) as worker:
        try:
            deadline = time.monotonic() + TIMEOUT
            while sum(log.stat().st_size for log in logs.iterdir()) < 8 * runs:
                assert worker.poll() is None, "the worker exited before it finished the backlog"
                assert time.monotonic() < deadline, "the worker did not finish the backlog in time"
                time.sleep(0.05)
        finally:
            worker.terminate()
    processes = [array.array("d", log.read_bytes()) for log in logs.iterdir()]
    times, began_at = [at for process in processes for at in process], max(map(min, processes))
    assert len(times) == runs, f"got {len(times)} handler runs, want {runs}"
    return sum(at > began_at for at in times) / stages / (max(times) - began_at)


def repeat(call: Callable[[], object], items: int) -> float:
    for _ in range(WARM_UP):
        call()
    began_at = time.monotonic()
    for _ in range(items):
        call()
    return items / (time.monotonic() - began_at)


async def repeat_async(call: Callable[[], Awaitable[object]], items: int) -> float:
    for _ in range(WARM_UP):
        await call()
    began_at = time.monotonic()
    for _ in range(items):
        await call()
    return items / (time.monotonic() - began_at)


def untyped_records() -> list[dict[str, object]]:
    """Return records whose compact JSON has 64 KiB."""
    return [
        {"id": n, "name": f"customer {n}", "score": n / 8, "active": n % 2 == 0, "tags": ["new", "retail"]}
        for n in range(1000, 1750)
    ]


if __name__ == "__main__":
    print(getattr(importlib.import_module(f"bench_{sys.argv[1]}"), sys.argv[2])(int(sys.argv[3])))
