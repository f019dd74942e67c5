"""Example worker that consumes a route, observes a topic and serves a function until Ctrl-C.

    waybill up                                  # in one terminal
    pip install nats-py && python example.py    # in another
"""

import asyncio
import json
import os
import signal

import waybill_worker as waybill


async def make_thumbnail(delivery):
    picture = json.loads(delivery.data)
    if "url" not in picture:
        raise waybill.Reject("missing url")  # dead-lettered immediately
    if delivery.attempt < picture.get("succeeds_on_attempt", 1):
        raise OSError(f"{picture['url']} is unreachable")  # retried with backoff
    print(f"made a thumbnail of {picture['url']} on attempt {delivery.attempt} of {delivery.max_retries}", flush=True)


async def count(delivery):
    print(f"new upload: {delivery.data.decode()}", flush=True)


async def publish_gallery(delivery):
    gallery = json.loads(delivery.data)
    print(f"published gallery {gallery['name']} of {gallery['owner']}", flush=True)
    return {"published": gallery["name"]}


async def main():
    mesh = await waybill.connect(os.environ.get("WAYBILL_NATS") or os.environ.get("NATS_URL", "nats://127.0.0.1:4222"))
    mesh.work("run-1", "thumbnails", make_thumbnail, concurrency=4, max_retries=3, backoff_ms=500)
    mesh.observe("uploads", count, observer_id="counter")
    mesh.serve("gallery::publish", publish_gallery)
    await mesh.start()

    await mesh.publish_queue("run-1", "thumbnails", json.dumps({"url": "a.png"}).encode(), dedup_id="a.png")
    await mesh.publish_queue("run-1", "thumbnails", json.dumps({"url": "b.png", "succeeds_on_attempt": 2}).encode())
    await mesh.publish_queue("run-1", "thumbnails", b"{}")
    await mesh.publish_topic("uploads", b"a.png")

    # Each owner's galleries are processed in order. Different owners are processed concurrently.
    await mesh.define("galleries", type="fifo", message_group_field="owner", max_retries=5)
    for name in "spring", "summer":
        await mesh.enqueue("galleries", "gallery::publish", {"name": name, "owner": "ann"})
    result = await mesh.call("gallery::publish", {"name": "now", "owner": "bob"})
    print(json.dumps(result), flush=True)

    shutdown = asyncio.Event()
    for signum in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(signum, shutdown.set)
    await shutdown.wait()
    await mesh.stop()


asyncio.run(main())
