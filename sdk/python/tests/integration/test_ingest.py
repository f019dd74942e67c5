"""The crawler in examples/ingest. `TestPython_CrawlsAndEmbedsSite` provides its packages and its blob store."""

import collections
import http.server
import json
import runpy
import shutil
import socket
import subprocess
import sys
import threading

import numpy as np
import pytest
from conftest import EXAMPLES, TIMEOUT

INGEST = EXAMPLES / "ingest"
LINKS = b"".join(
    b'<a href="%b"></a>' % link
    for link in (b"/", b"cats#top", b"bread", b"large", b"corrupt", b"http://other.invalid/")
)
SITE = {
    "/": LINKS,
    "/cats": LINKS + b"Cats purr, chase mice and sleep all day.",
    "/bread": LINKS + b"Knead flour, water and yeast, and put the dough into the oven.",
    # 19,500 words are 130 passages in two batches.
    "/large": LINKS + b'<p class="%b">Planets orbit around distant stars</p>' % (b"x" * 750) * 3900,
    "/corrupt": b"\xff\xfe<html",
}


@pytest.fixture
def site():
    """Returns the URL of SITE, and the number of requests for each path."""
    requests = collections.Counter()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            requests[self.path] += 1
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(SITE[self.path])

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", requests
        server.shutdown()


def test_crawler_has_at_most_35_lines_of_queue_code():
    files = [file for file in INGEST.glob("*.py") if "waybill" in file.read_text()]
    assert sum(1 for file in files for line in file.read_text().splitlines() if line.strip()) <= 35


def test_crawler_fails_for_unreachable_site(worker):
    worker("ingest:app", "--concurrency=1", "--only=fetch", cwd=INGEST)
    with socket.socket() as unused:  # bound, but not listening
        unused.bind(("127.0.0.1", 0))
        command = [sys.executable, INGEST / "ingest.py", f"http://127.0.0.1:{unused.getsockname()[1]}/"]
        crawl = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert (crawl.returncode, crawl.stdout) == (1, "")
    assert "RunFailed" in crawl.stderr
    assert "Connection refused" in crawl.stderr


def test_crawler_embeds_each_page_once_and_skips_corrupt_one(site, worker, tmp_path):
    url, requests = site
    assert len(SITE["/large"]) > 3_000_000
    model = runpy.run_path(INGEST / "embeddings.py")["Model"]()
    for host, stages in ("a", "fetch,embed,report"), ("b", "parse,summarize"):  # every result changes hosts
        worker("ingest:app", "--concurrency=1", f"--only={stages}", cwd=shutil.copytree(INGEST, tmp_path / host))

    report = json.loads(subprocess.check_output([sys.executable, INGEST / "ingest.py", f"{url}/"], timeout=TIMEOUT))

    pages = [(page["url"].removeprefix(url), page) for page in report["pages"]]
    assert sorted((path, page["passages"]) for path, page in pages) == [("/bread", 1), ("/cats", 1), ("/large", 130)]
    assert (report["skipped"], requests) == (1, dict.fromkeys(SITE, 1))
    vectors = np.array([page["vector"] for _, page in pages])
    nearest = [pages[np.argmax(vectors @ query.vector)][0] for query in model.embed(["kitten", "baking", "astronomy"])]
    assert nearest == ["/cats", "/bread", "/large"]
