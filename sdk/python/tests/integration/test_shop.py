"""The Django site in examples/shop. It needs the variables PGHOST, PGPORT, PGUSER, PGPASSWORD and PGDATABASE."""

import http.server
import json
import os
import re
import subprocess
import sys
import threading

import psycopg
import pytest
from conftest import EXAMPLES, TIMEOUT, fetch, until

SITE = {"cwd": EXAMPLES / "shop", "DJANGO_SETTINGS_MODULE": "shop.settings"}
GUNICORN = "gunicorn django.core.wsgi:get_wsgi_application() -b127.0.0.1:0 -t180 --no-control-socket"
ROLLBACK = """
from django.db import transaction
from shop.tasks import write_invoice
with transaction.atomic():
    write_invoice.enqueue("acme", 0)
    transaction.set_rollback(True)
"""
NEW_QUEUE = """
from django.conf import settings
settings.TASKS["default"]["QUEUES"] = []
from shop.tasks import check_stock
check_stock.using(queue_name="new").enqueue("acme")
"""


class Warehouse(http.server.BaseHTTPRequestHandler):
    """Keeps its connections open, and never replies for the item `slow`."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.clients.append(self.client_address)
        if self.path.endswith("slow"):
            self.rfile.read()
            self.server.abandoned.set()
        else:
            self.wfile.write(b'HTTP/1.1 200 OK\r\nContent-Length: 16\r\n\r\n{"available": 3}')


@pytest.fixture
def warehouse():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Warehouse) as server:
        server.clients, server.abandoned = [], threading.Event()
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


class Shop:
    """The running site, at first without a relay or a worker."""

    def __init__(self, start, database):
        self.start, self.database = start, database
        self.manage("migrate")
        database.execute(subprocess.check_output([os.environ["WAYBILL_PROGRAM"], "relay", "--print-schema"]))
        database.execute("TRUNCATE waybill_outbox, shop_order")
        self.url = start(sys.executable, "-m", *GUNICORN.split(), **SITE).expect(r"http://127\.0\.0\.1:[1-9]\d+")[0]

    def manage(self, *arguments):
        program = self.start(sys.executable, "manage.py", *arguments, **SITE)
        assert program.wait(TIMEOUT) == 0
        return program

    def waybill(self, *arguments):
        return self.start(os.environ["WAYBILL_PROGRAM"], *arguments)

    def start_relay(self):
        self.waybill("relay", "--database", f"postgres:///{os.environ['PGDATABASE']}")

    def count_outbox(self):
        return self.database.execute("SELECT count(*) FROM waybill_outbox").fetchone()[0]

    def request(self, path, data=None):
        return json.loads(fetch(self.url + path, data)[1])

    def order(self, tenant, item="tea"):
        return self.request(f"/{tenant}/orders", f"item={item}&quantity=2".encode())["task"]

    def check_stock(self, tenant):
        return self.request(f"/{tenant}/stock-checks", b"")["task"]

    def value(self, task):
        return until(lambda: self.request(task)["value"])


@pytest.fixture
def shop(start):
    with psycopg.connect(autocommit=True) as database:
        yield Shop(start, database)


@pytest.fixture
def handlers(shop, worker, warehouse):
    environment = {"WAREHOUSE_URL": f"http://127.0.0.1:{warehouse.server_port}", "no_proxy": "*", "PGAPPNAME": "worker"}
    return worker("waybill.django:app", "--concurrency=1", **environment, **SITE)


def test_outbox_priorities_fairness_and_cancellation(shop, handlers, warehouse):
    check = shop.check_stock("big")
    backlog = [shop.order("big") for _ in range(6)]
    small, cancelled = shop.order("small"), shop.order("small")
    shop.manage("shell", "-c", ROLLBACK)
    assert (shop.count_outbox(), shop.request(small)["status"], fetch(shop.url + "/tasks/x")[0]) == (9, "READY", 404)
    assert shop.request(cancelled + "/cancel", b"")["status"] == "FAILED"

    # The jobs run one at a time, and only once all of them are in the queue.
    assert shop.waybill("queue", "define", "shop.default", "--queue-concurrency=1").wait(TIMEOUT) == 0
    assert shop.waybill("queue", "pause", "/jobs/shop.default").wait(TIMEOUT) == 0
    shop.start_relay()
    until(lambda: shop.count_outbox() == 0)
    assert shop.waybill("queue", "resume", "/jobs/shop.default").wait(TIMEOUT) == 0
    assert shop.value(check) == {"tea": 3}
    started = ["/tasks/" + id for id in re.findall(r"Task id=(\S+) \S+ state=RUNNING", handlers.log.read_text())]
    assert started == [backlog[0], small, *backlog[1:], check]
    assert shop.request(cancelled)["status"] == "FAILED"
    assert shop.request(small + "/cancel", b"")["value"].endswith(": 2 x tea")

    shop.order("other", item="slow")
    running = shop.check_stock("other")
    assert until(lambda: shop.request(running)["progress"]) == {"checking": "slow"}
    until(lambda: len(warehouse.clients) == 2)
    assert shop.request(running + "/cancel", b"")["status"] == "FAILED"
    assert warehouse.abandoned.wait(TIMEOUT)


def test_async_client_is_shared_and_dropped_sessions_cost_no_attempt(shop, handlers, warehouse):
    shop.start_relay()
    for _ in range(2):
        assert len({shop.value(task) for task in [shop.order("acme") for _ in range(10)]}) == 10
        assert [shop.value(task) for task in [shop.check_stock("acme") for _ in range(10)]] == [{"tea": 3}] * 10
        drop = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'worker'"
        assert len(shop.database.execute(drop).fetchall()) == 2  # one each for the def and the async def tasks
    assert len(set(warehouse.clients)) < len(warehouse.clients) == 20
    assert "handler failed" not in handlers.log.read_text()
    assert "dead-lettered" not in handlers.log.read_text()

    shop.manage("shell", "-c", NEW_QUEUE)
    until(lambda: len(warehouse.clients) == 21)


def test_recipe_works_with_outbox(start):
    tests = start(sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-W", "error::pytest.PytestWarning", **SITE)
    assert tests.wait(TIMEOUT) == 0
