"""The applications in examples/. The shop needs the variables PGHOST, PGPORT, PGUSER, PGPASSWORD and PGDATABASE."""

import json
import os
import subprocess
import sys

import psycopg
from conftest import EXAMPLES, TIMEOUT, fetch, until

INGEST, SHOP = EXAMPLES / "ingest", EXAMPLES / "shop"


def test_ingestion_has_at_most_30_lines_of_queue_code():
    lines = (INGEST / "ingest.py").read_text().splitlines()
    assert sum(1 for line in lines if line.strip()) <= 30


def test_ingestion_indexes_files_and_stops_at_dead_letter(worker, start, tmp_path):
    (source := tmp_path / "in").mkdir()
    for number in range(50):
        (source / f"{number}.txt").write_text(f"Common word{number}")
    good = start(sys.executable, "ingest.py", source, tmp_path / "good", cwd=INGEST)
    good.expect("0 of 1 steps done")
    worker("ingest:app", "--concurrency=2", cwd=INGEST)
    assert good.wait(TIMEOUT) == 0
    index = json.loads((tmp_path / "good" / "index.json").read_text())
    assert (len(index["common"]), index["word7"]) == (50, [str(source / "7.txt")])

    (source / "bad.txt").write_bytes(b"\xff")
    bad = start(sys.executable, "ingest.py", source, tmp_path / "bad", cwd=INGEST)
    bad.expect("failed with 1 dead letters")
    assert (bad.wait(TIMEOUT), (tmp_path / "bad" / "index.json").exists()) == (1, False)


def test_shop_uses_outbox_and_survives_dropped_sessions(worker, start):
    site, program = {"cwd": SHOP, "DJANGO_SETTINGS_MODULE": "shop.settings"}, os.environ["WAYBILL_PROGRAM"]
    assert start(sys.executable, "manage.py", "migrate", **site).wait(TIMEOUT) == 0
    with psycopg.connect(autocommit=True) as database:
        database.execute(subprocess.check_output([program, "relay", "--print-schema"]))
        gunicorn = "gunicorn django.core.wsgi:get_wsgi_application() -b127.0.0.1:0 -t180 --no-control-socket"
        server = start(sys.executable, "-m", *gunicorn.split(), **site)
        url = server.expect(r"http://127\.0\.0\.1:[1-9]\d+")[0]

        def order():
            return url + json.loads(fetch(url + "/orders", b"item=tea&quantity=2")[1])["invoice"]

        def invoice(link):
            return until(lambda: json.loads(fetch(link)[1])["text"])

        first = order()
        assert (json.loads(fetch(first)[1])["status"], fetch(url + "/invoices/x")[0]) == ("READY", 404)
        rollback = "with transaction.atomic(): write_invoice.enqueue(0); transaction.set_rollback(True)"
        script = f"from django.db import transaction\nfrom shop.tasks import write_invoice\n{rollback}"
        assert start(sys.executable, "manage.py", "shell", "-c", script, **site).wait(TIMEOUT) == 0
        assert database.execute("SELECT count(*) FROM waybill_outbox").fetchone() == (1,)
        start(program, "relay", "--database", f"postgres:///{os.environ['PGDATABASE']}")
        handlers = worker("waybill.django:app", "--concurrency=2", PGAPPNAME="worker", **site)
        assert invoice(first).endswith(": 2 x tea")

        for _ in range(2):
            drop = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'worker'"
            assert database.execute(drop).fetchall()
            assert len({invoice(link) for link in [order() for _ in range(10)]}) == 10
        assert "handler failed" not in handlers.log.read_text()
