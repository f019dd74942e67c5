"""The application of the worker tests."""

import asyncio
import ctypes
import gzip
import importlib
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from opentelemetry import trace

import waybill

app = waybill.App("jobs")
once = {"result_ttl": 600, "max_retries": 1}
hasty = app.queue("hasty", timeout=3, **once)
leaked = []
journals = []

is_broken = Path(os.environ.get("BROKEN_IF", "/nonexistent")).exists()
fault = os.environ.get("FAULT")
if fault == "hangs":
    importlib.import_module("waybill._worker._pool")._MIN_LOAD_TIMEOUT = 1
if is_broken and fault == "hangs":
    time.sleep(600)
if is_broken and fault == "raises":
    raise ImportError("broken on purpose")


@app.job(name="renamed" if is_broken else "pid", **once)
def pid(leak_mib: int = 0) -> int:
    leaked.append(b"x" * (leak_mib << 20))
    return os.getpid()


@app.job(queue=hasty)
def compute(seconds: float) -> None:
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))  # keeps the GIL


@app.job(queue=hasty)
def pause_worker() -> None:
    os.kill(os.getppid(), signal.SIGSTOP)


@app.job(**once)
def block(seconds: int, runs: Path) -> None:
    with runs.open("a") as file:
        file.write("run\n")
    ctypes.PyDLL(None).sleep(seconds)


@app.job(queue=hasty)
def hang(child: Path) -> None:
    child.write_text(str(subprocess.Popen(["sleep", "600"]).pid))
    time.sleep(600)


@app.job(**once)
def hang_with_gil(pids: Path) -> None:
    pids.write_text(f"{os.getpid()} {subprocess.Popen(['sleep', '600']).pid}")
    ctypes.PyDLL(None).sleep(600)


@app.job(queue=hasty)
def step(runs: Path, number: int, fault: str = "") -> int:
    """Is fast enough to have successors, unless it has a fault."""
    with runs.open("a") as file:
        file.write(f"{number}\n")
    if fault == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    if fault == "hang":
        ctypes.PyDLL(None).sleep(600), ctypes.PyDLL(None).sleep(600)  # the request for its stack ends one sleep
    if fault == "pause":
        ctypes.PyDLL(None).usleep(200_000)
    if fault == "leak":
        leaked.append(b"x" * (300 << 20))
    return os.getpid()


@app.job(**once)
def measure(text: str) -> str:
    return f"{len(text)} {text[:200_000]}"


@app.job(**once)
def crash(code: int, hard: bool) -> None:
    (os._exit if hard else sys.exit)(code)


@app.job(**once)
def fail(kind: str) -> object:
    outcomes = {"error": ValueError("no luck"), "reject": waybill.Outcome.REJECTED, "snooze": waybill.Snooze(600)}
    return outcomes.get(kind, object())


@app.job(**once)
async def hold(release: Path) -> int:
    waybill.current_delivery().set_progress(os.getpid())
    while not release.exists():
        await asyncio.sleep(0.02)
    return waybill.current_delivery().attempt


@app.stage("relay", **once)
def relay(hops: int) -> str:
    if hops == 2:
        relay.emit(1)
    elif hops:
        relay.enqueue(waybill.current_delivery().execution, 0)  # allowed although the execution is closed
    return f"{trace.get_current_span().get_span_context().trace_id:032x}"


@app.stage(max_retries=1)
def scatter(method: str) -> None:
    if method == "threads":
        ThreadPoolExecutor(2).map(emit_part, range(10))
        return
    with multiprocessing.get_context(method).Pool(2) as pool:
        pool.map_async(emit_part, range(10)).wait()


def emit_part(n: int) -> None:
    part.emit(n)


@app.stage()
def part(n: int) -> int:
    return n


@app.stage()
def count(parts: waybill.Results[int]) -> int:
    return len(parts)


@app.job(**once)
def signal_own_thread() -> None:
    signal.raise_signal(signal.SIGTERM)


@app.job(**once)
def record(path: Path, line: str) -> None:
    """Writes to two files that it never flushes."""
    if not journals:
        journals.extend([path.open("a"), gzip.open(path.with_suffix(".gz"), "at")])  # noqa: SIM115
    for journal in journals:
        journal.write(line + "\n")
