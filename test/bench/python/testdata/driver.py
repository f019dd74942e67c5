"""Usage: driver.py SYSTEM WORKLOAD ITEMS [WORKER_FLAG...]. Prints the rate at which a worker finishes the items."""

import functools
import importlib
import os
import subprocess
import sys
import time

STAGES = 3
PAYLOAD_BYTES = {"jobs": 128, "pipeline": 1024, "fan-out": 16}
TIMEOUT = 600


def append(name):
    with open(os.path.join(os.environ["BENCH_DIR"], name), "a") as file:
        file.write(f"{time.monotonic()}\n")


@functools.cache
def start():
    """Record the first run in each process, so that the start of the worker is not measured."""
    append("started")


def finish():
    append("finished")


def read(name):
    try:
        with open(os.path.join(os.environ["BENCH_DIR"], name)) as file:
            return [float(line) for line in file if line.endswith("\n")]
    except FileNotFoundError:
        return []


def main(system, workload, items, flags):
    module = importlib.import_module(f"bench_{system}")
    payload = "x" * PAYLOAD_BYTES[workload]
    if workload == "fan-out":
        module.fan_out.start(items, payload)
    else:
        for _ in range(items):
            module.enqueue(workload, payload)
    command = [sys.executable, "-m", *module.WORKER, f"--concurrency={os.cpu_count()}", *flags]
    worker = subprocess.Popen(command, stdout=sys.stderr, cwd=os.path.dirname(os.path.abspath(__file__)))
    try:
        deadline = time.monotonic() + TIMEOUT
        while len(read("finished")) < items:
            assert worker.poll() is None and time.monotonic() < deadline, "the worker did not finish the backlog"
            time.sleep(0.5)
    finally:
        worker.terminate()
        worker.wait()
    assert len(finished := read("finished")) == items, f"got {len(finished)} finished items, want {items}"
    print(items / (max(finished) - min(read("started"))))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4:])
