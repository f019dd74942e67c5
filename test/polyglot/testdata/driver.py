"""Test worker whose handler executes the instruction in each message and prints events as JSON lines."""

import asyncio
import collections
import json
import os
import signal
import sys
import time

import waybill_worker as waybill


def emit(**event):
    print(json.dumps(event), flush=True)


calls = collections.Counter()  # handler invocations by message name


async def execute(mesh, delivery):
    instruction = json.loads(delivery.data)
    fields = {"name": instruction["name"], "attempt": delivery.attempt, "id": delivery.id}
    emit(event="start", header=delivery.headers.get("x-test", ""), **fields)
    match instruction["do"]:
        case "fail" if delivery.attempt <= instruction["times"]:
            raise OSError("no luck")
        case "incomplete" if calls[instruction["name"]] < instruction["times"]:
            calls[instruction["name"]] += 1
            raise waybill.Incomplete(instruction["outcome"], "not yet")
        case "reject":
            raise waybill.Reject("never")
        case "late":
            end = time.monotonic() + 4
            while delivery.attempt == 1 and time.monotonic() < end:
                try:
                    await asyncio.sleep(0.05)
                except asyncio.CancelledError:
                    pass  # simulate a handler that ignores its timeout
        case "hold":
            try:
                while not os.path.exists(instruction["until"]):
                    await asyncio.sleep(0.02)
            except asyncio.CancelledError:
                emit(event="cancelled", **fields)
                raise
        case "publish":
            try:
                ack = await mesh.publish_queue(
                    instruction["execution"], instruction["route"], b"from python", headers={"x-test": "yes"}, dedup_id="once")
                fields.update(message_id=ack["message_id"], duplicate=ack.get("duplicate", False))
            except waybill.WaybillError as e:
                fields.update(code=e.code)
        case "enqueue":
            changed = await mesh.define(instruction["route"], max_retries=2, backoff_ms=20)
            work = {"do": "fail", "name": "inner", "times": 1}
            ack = await mesh.enqueue(instruction["route"], "driver::obey", work, namespace=instruction["execution"], receipt="r-1")
            fields.update(message_id=ack["message_id"], duplicate=not changed)
        case "call":
            fields.update(await mesh.call("driver::obey", {"do": "answer", "name": "called"}, namespace=instruction["execution"]))
        case "answer":
            return {"header": "answered"}
    emit(event="end", receipt=delivery.headers.get("Waybill-Receipt", ""), **fields)


async def main():
    options = json.loads(sys.argv[1])
    mesh = await waybill.connect(options["nats"])
    handler = lambda delivery: execute(mesh, delivery)
    mesh.work(options["execution"], "jobs", handler, max_retries=3, backoff_ms=20, concurrency=8)
    mesh.work(options["execution"], "hasty", handler, max_retries=3, backoff_ms=20, timeout_ms=1500)
    mesh.observe(options["topic"], handler, observer_id=options["observer"], max_retries=2, backoff_ms=20)
    mesh.serve("driver::obey", handler, namespace=options["execution"], concurrency=8)
    shutdown = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, shutdown.set)
    try:
        await mesh.start()
    except waybill.WaybillError as e:
        emit(event="refused", code=e.code)
        return
    emit(event="ready")
    await shutdown.wait()
    await mesh.stop(timeout=options["window"])
    emit(event="stopped")


asyncio.run(main())
