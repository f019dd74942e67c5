"""The web application in examples/import. It needs the variables PGHOST, PGPORT, PGUSER, PGPASSWORD and PGDATABASE."""

import os
import shutil
import subprocess
import sys
import urllib.request

import psycopg
import pytest
from conftest import EXAMPLES, TIMEOUT, fetch, until

import waybill

IMPORT = EXAMPLES / "import"
GOOD, BAD = f"{'n' * 1000},A@example.com\n" * 100, "n,nowhere\n" * 100  # one batch each; a good one is a blob


class Site:
    """The server, a relay and a worker. The server and the worker have their own copies of the program."""

    def __init__(self, start, worker, database, directory):
        self.database, self.program = database, os.environ["WAYBILL_PROGRAM"]
        database.execute("DROP TABLE IF EXISTS contacts, imports, waybill_outbox")
        database.execute((IMPORT / "schema.sql").read_text())
        database.execute(subprocess.check_output([self.program, "relay", "--print-schema"]))
        blobs = {"IMPORT_BLOBS": str(directory / "blobs")}
        web, host = (shutil.copytree(IMPORT, directory / name) for name in ("web", "host"))
        server = start(sys.executable, "-m", "flask", "--app=server", "run", "--port=0", cwd=web, **blobs)
        self.start_relay = lambda: start(self.program, "relay", "--database", f"postgres:///{os.environ['PGDATABASE']}")
        self.start_worker = lambda: worker("imports:app", "--concurrency=1", cwd=host, **blobs)
        self.url = server.expect(r"http://127\.0\.0\.1:[1-9]\d+")[0]

    def upload(self, rows):
        """Return the URL of the import's page."""
        body = (
            f'--b\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\nname,email\n{rows}\r\n--b--\r\n'
        )
        headers = {"Content-Type": "multipart/form-data; boundary=b"}
        request = urllib.request.Request(f"{self.url}/acme/imports", body.encode(), headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
            return response.url

    def await_outcome(self, page, outcome):
        """Return the sequence number and the visibility of an import, once it has this outcome."""
        query = "SELECT sequence, is_visible FROM imports WHERE id = %s AND outcome = %s"
        return until(lambda: self.database.execute(query, [id_of(page), outcome]).fetchone())


def id_of(page):
    return page.rpartition("/")[2]


def await_text(page, text):
    return until(lambda: text in (html := fetch(page)[1]) and html)


def post(page, action):
    return fetch(f"{page}/{action}", b"")[0]


@pytest.fixture
def site(start, worker, tmp_path):
    with psycopg.connect(autocommit=True) as database:
        yield Site(start, worker, database, tmp_path)


def test_import_is_visible_only_after_approval(site):
    approved, refused, cancelled = site.upload(GOOD + BAD + GOOD), site.upload(GOOD), site.upload(GOOD)
    assert "State: queued" in fetch(approved)[1]
    assert post(approved, "cancel") == 409
    site.start_relay()
    site.start_worker()

    html = await_text(approved, ">Approve<")
    for text in "3 of 3 batches", "Waiting for: signal", "are hidden":
        assert text in html
    assert "Contacts: 200. Skipped batches: 1." in fetch(approved)[1]
    assert post(approved.replace("/acme/", "/other/"), "approve") == 404
    assert [post(approved, action) for action in ("approve", "approve", "refuse")] == [200, 200, 409]
    assert site.await_outcome(approved, "succeeded") == (1, True)
    assert "are visible" in fetch(approved)[1]
    query = "SELECT email, count(*) FROM contacts WHERE upload = %s GROUP BY email"
    assert site.database.execute(query, [id_of(approved)]).fetchall() == [("a@example.com", 200)]

    for page, action, outcome in (refused, "refuse", "succeeded"), (cancelled, "cancel", "cancelled"):
        await_text(page, ">Approve<")
        assert post(page, action) == 200
        assert site.await_outcome(page, outcome) == (1, False)
    assert fetch(f"{site.url}/acme/imports")[1].count("succeeded") == 2


def test_each_outcome_of_a_resumed_import_is_recorded(site):
    site.start_relay()
    site.start_worker()
    page = site.upload(BAD)  # within the budget, but the stage has had no success
    assert site.await_outcome(page, "failed") == (1, False)
    assert "invalid address" in fetch(page)[1]

    assert post(page, "approve") == 200  # a failed run keeps an early signal
    waybill.App("imports").execution(id_of(page)).skip_all()
    assert site.await_outcome(page, "succeeded") == (2, True)
