"""The support agent in examples/agent."""

import re
import subprocess
import sys
import urllib.parse

from conftest import EXAMPLES, fetch, until

AGENT = EXAMPLES / "agent"


def post(url, **form):
    return fetch(url, urllib.parse.urlencode(form).encode())


def await_text(page, text):
    return until(lambda: text in fetch(page)[1])


def test_handlers_pass_their_unit_tests():
    subprocess.run([sys.executable, "-m", "pytest", "-p", "no:django"], cwd=AGENT, check=True)


def test_chat_is_found_approved_and_compensated(start, worker, tmp_path):
    database = str(tmp_path / "warehouse.db")
    worker("agent:app", "--concurrency=1", cwd=AGENT, WAREHOUSE=database)
    server = start(sys.executable, "-m", "flask", "--app=server", "run", "--port=0", cwd=AGENT)
    site = server.expect(r"http://127\.0\.0\.1:[1-9]\d+")[0]

    def reserved():
        code = "import warehouse; print(*warehouse.reserved('acme'))"
        return subprocess.check_output(["env", f"WAREHOUSE={database}", sys.executable, "-c", code], cwd=AGENT).strip()

    assert [post(f"{site}/{tenant}/chats", ticket=tenant)[0] for tenant in ("acme", "other")] == [200, 200]
    assert post(f"{site}/acme/chats", ticket="x" * 300)[0] == 400
    [path] = re.findall(r'href="(/acme/chats/[^"]+)">Ticket acme', listing := fetch(f"{site}/acme/chats")[1])
    assert "Ticket other" not in listing
    assert fetch(site + path.replace("/acme/", "/other/"))[0] == 404

    page = site + path
    for _ in range(2):
        assert post(f"{page}/say", text="reserve tea", request_id="1")[0] == 200
    await_text(page, "is asking after 2 turns")
    assert reserved() == b""
    assert "refresh" not in fetch(page)[1]
    assert post(f"{page}/approve", turn=6)[0] == 409
    assert [post(f"{page}/{action}", turn=2)[0] for action in ("approve", "approve", "refuse")] == [200, 200, 409]
    await_text(page, "is listening after 4 turns")
    assert "tea is reserved." in fetch(page)[1]
    assert reserved() == b"tea"

    assert "is cancelled after 4 turns" in post(f"{page}/cancel")[1]
    until(lambda: reserved() == b"")
    assert post(f"{page}/say", text="Hello?", request_id="2")[0] == 409
