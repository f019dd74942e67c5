"""The application of test_handlers.py. The tests control it through files in the directory that STATE names."""

import asyncio
import atexit
import logging
import multiprocessing
import os
import re
import subprocess
import time
from pathlib import Path

from opentelemetry import trace

import waybill

app = waybill.App("models")
state = Path(os.environ.get("STATE", "/nonexistent"))
once = {"result_ttl": 600, "max_retries": 1}
hasty = app.queue("hasty", timeout=0.5, **once)
weights = bytearray()

if os.environ.get("OWN_PROVIDER"):
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    provider = TracerProvider(resource=Resource.create({"service.name": "own"}), shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(provider)
    if multiprocessing.current_process().name == "MainProcess":  # a handler process must need no exit handler
        atexit.register(provider.shutdown)


def load_model() -> int:
    with (state / "loads").open("a") as file:
        print(os.getpid(), file=file)
    while (state / "slow").exists():
        time.sleep(0.02)
    if (state / "broken").exists():
        raise OSError("no weights")
    if (state / "large").exists():
        weights.extend(b"x" * (300 << 20))
    return os.getpid()


async def connect() -> asyncio.AbstractEventLoop:
    return asyncio.get_running_loop()


@app.stage(setup=load_model, concurrency=1, timeout=1, **once)
def embed(model: int, text: str) -> str:
    logging.getLogger("models").info("embedding")
    return f"{model} {text}"


@app.job(setup=load_model, **once)
def rank(model: int) -> int:
    return model


@app.job(setup=connect, concurrency=1, **once)
async def query(loop: asyncio.AbstractEventLoop) -> bool:
    logging.getLogger("models").info("querying")
    return loop is asyncio.get_running_loop()


@app.job(**once)
def plain() -> int:
    tracer = trace.get_tracer("models")
    link = trace.Link(trace.get_current_span().get_span_context(), {"kind": "parent"})
    with tracer.start_as_current_span("inner", attributes={"rows": 3}, links=[link]) as span:
        span.add_event("found", {"row": 1})
    return os.getpid()


@app.job(queue=hasty)
def sleeps() -> None:
    time.sleep(600)


async def nested() -> None:
    await asyncio.sleep(600)


@app.job(queue=hasty)
async def awaits() -> None:
    await nested()


@app.job(queue=hasty)
async def blocks_loop() -> None:
    waybill.current_delivery().wait_cancelled()


@app.job(queue=hasty)
def holds_gil() -> None:
    re.match(r"(a+)+b", "a" * 100)


@app.job(**once)
def convert(script: str) -> int:
    subprocess.run(["sh", "-c", script], check=True, cwd=state)
    return waybill.current_delivery().attempt
