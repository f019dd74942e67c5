"""A worker whose handler uses a pool of forked processes, which publish with the parent's client."""

import multiprocessing
import os
import signal
import time

import waybill

client = waybill.connect_sync(os.environ["WAYBILL_NATS"])


def publish(number):
    return client.publish(waybill.Queue("fork", "out"), str(number))


def handle(delivery):
    while signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:  # until `run` has started
        time.sleep(0.01)
    context = multiprocessing.get_context("fork")
    with context.Pool(2) as pool:
        pool.map(publish, range(10))
        pool.apply_async(time.sleep, [600])
    for _ in range(10):
        (child := context.Process(target=time.sleep, args=[600])).start()
        child.terminate()
        child.join()
    return str(child.exitcode)


client.work("fork", "in", handle, result_ttl=60, max_retries=1)
print("subscribed", flush=True)
client.run()
