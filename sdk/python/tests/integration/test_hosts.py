"""The SDK inside web servers and programs that fork."""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import jobs
import pytest
from conftest import TIMEOUT, fetch

import waybill

GUNICORN = "gunicorn web:wsgi --bind=127.0.0.1:0 --timeout=180 --workers=2 --no-control-socket"


@pytest.mark.parametrize(
    ("command", "view"),
    [
        (GUNICORN, "blocking"),
        (f"{GUNICORN} --threads=4", "blocking"),
        (f"{GUNICORN} --preload", "blocking"),
        (f"{GUNICORN} -k gevent", "blocking"),
        (f"{GUNICORN} -k gevent --preload", "publishing"),  # Django's connections need the patch before their import
        (f"{GUNICORN} -k gevent --preload -c patch_early.py", "blocking"),
        ("uvicorn web:asgi --port=0", "awaiting"),
    ],
    ids=["sync", "threads", "preload", "gevent", "gevent-preload", "gevent-patched-preload", "uvicorn"],
)
def test_server_enqueues_and_queries(waybill_mesh, start, command, view):
    waybill_mesh.serve(jobs.app)
    # A host name makes the client resolve it on another thread.
    nats = waybill_mesh.url.replace("127.0.0.1", "localhost")
    server = start(sys.executable, "-m", *command.split(), WAYBILL_NATS=nats)
    url = server.expect(r"http://127\.0\.0\.1:[1-9]\d+")[0]
    with ThreadPoolExecutor(8) as threads:
        responses = list(threads.map(fetch, [f"{url}/{view}"] * 40))
    assert responses == [(200, json.dumps(["READY", os.getpid()]))] * 40
    assert jobs.app.client.execution_status("web").published == 40
    assert "reconnecting" not in server.log.read_text()


def test_forked_children_publish_and_obey_terminate(start):
    program = start(sys.executable, "forking.py")
    program.expect("subscribed")
    assert jobs.app.client.publish(waybill.Queue("fork", "in"), "").handle.result(TIMEOUT) == b"-15"
    assert jobs.app.client.execution_status("fork").routes["out"].published == 10
    program.terminate()
    assert program.wait(TIMEOUT) == 0


def test_event_loops_in_greenlets_keep_their_tasks(start):
    start(sys.executable, "greenlets.py").expect("kept its task: True")
