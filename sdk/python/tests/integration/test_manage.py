"""Declared schedules, the management calls, and a worker inside the program."""

import asyncio
import json
import queue
import threading
from datetime import UTC, datetime, timedelta

import pytest
from conftest import TIMEOUT, fetch, until

import waybill
import waybill.testing

EVERY_SECOND = "* * * * * *"


@pytest.fixture
def app(waybill_mesh: waybill.testing.Mesh) -> waybill.App:
    return waybill.App("shop")


def schedules(mesh: waybill.testing.Mesh) -> dict[str, str]:
    listed = json.loads(fetch(f"{mesh.http_url}/api/v1/schedules")[1])["schedules"]
    return {s["name"]: f"{s['application']} {s['cron']} {s['time_zone']}" for s in listed}


def test_worker_declares_all_schedules_and_next_version_ends_them(
    app: waybill.App, waybill_mesh: waybill.testing.Mesh
) -> None:
    ends: queue.Queue[waybill.RunEnd] = queue.Queue()

    @app.job(cron=EVERY_SECOND, time_zone="Europe/Berlin")
    def clean_up(days: int = 30) -> None: ...

    @app.job()
    def ended(end: waybill.RunEnd) -> None:
        ends.put(end)

    @app.stage(once_field="url", cron="@yearly", skip_if_pending=True)
    def crawl(url: str = "/") -> int:
        return len(url)

    @app.stage()
    def total(sizes: waybill.Results[int]) -> int:
        return sum(sizes)

    app.schedule("deep", clean_up.using(priority=0).message(days=365), cron="@monthly")
    app.schedule("docs", crawl.bind("/docs"), cron=EVERY_SECOND, final=total, on_end=ended, deadline=600)
    with app.serve(only=["ended", "crawl", "total"]):
        assert schedules(waybill_mesh) == {
            "shop.clean_up": f"shop {EVERY_SECOND} Europe/Berlin",
            "shop.crawl": "shop @yearly UTC",
            "shop.deep": "shop @monthly UTC",
            "shop.docs": f"shop {EVERY_SECOND} UTC",
        }
        run = total.execution(ends.get(timeout=TIMEOUT).id)
        assert (run.id[:10], run.result(TIMEOUT)) == ("shop-docs-", 5)
        until(lambda: clean_up.queue.counts().ready)  # no worker serves it, but its queue exists
    assert len(schedules(waybill_mesh)) == 4  # an application without workers keeps them

    newer = waybill.App("shop")
    newer.job(name="other")(lambda: None)
    with newer.serve():
        assert schedules(waybill_mesh) == {}


def test_invalid_schedule_is_refused(app: waybill.App) -> None:
    def needs(days: int) -> None: ...

    with pytest.raises(waybill.WaybillError, match="has no expression"):
        app.job(name="zone", time_zone="UTC")(needs)
    with pytest.raises(waybill.WaybillError, match="invalid cron ''"):
        app.job(name="empty", cron="")(needs)
    with pytest.raises(waybill.WaybillError, match="is external"):
        app.job(name="foreign", external=True, cron="@daily")(needs)
    job = app.job(cron="@daily")(needs)
    with pytest.raises(waybill.WaybillError, match="declared twice"):
        app.schedule("needs", job.message(1), cron="@daily")
    with pytest.raises(waybill.WaybillError, match="omit deadline"):
        app.schedule("late", job.message(1), cron="@daily", deadline=5)
    with pytest.raises(waybill.WaybillError, match=r"invalid schedule 'needs'.*days.*App\.schedule"):
        app.serve()
    other = waybill.App("other")
    other.job(name="never", cron="0 0 30 2 *")(lambda: None)
    with pytest.raises(waybill.WaybillError, match="invalid cron expression"):
        other.serve()


def test_application_controls_queues_and_lists_runs_and_dead_letters(app: waybill.App) -> None:
    shared = app.queue("shared")

    @app.job(queue=shared)
    def index(document: str) -> None:
        raise waybill.Reject(f"no document {document}")

    @app.stage()
    def ask() -> None:
        answer.on("reply").emit()

    @app.stage()
    def answer() -> None: ...

    index.queue.pause()
    with app.serve():
        index.enqueue("a"), index.using(delay=3600).enqueue("b")
        until(lambda: shared.counts() == waybill.QueueCounts(ready=1, delayed=1, paused=True))
        assert (index.queue.purge(), asyncio.run(shared.purge_async(delayed=True))) == (1, 1)
        app.client.publish_many(index.using(headers={"x-from": "test"}).message("c") for _ in range(201))
        shared.resume()
        until(lambda: index.queue.counts() == waybill.QueueCounts(dead=201))
        waiting, cancelled = ask.start(), ask.start()
        until(lambda: answer.counts().held == 2)
    assert answer.queue_in(waiting.id).counts() == waybill.QueueCounts(held=1)
    cancelled.cancel()

    letters = list(app.dead_letters(queue=index.queue, since=datetime.now(UTC) - timedelta(hours=1)))
    assert len({letter.message_id for letter in letters}) == 201
    first = letters[0]
    assert (first.function, first.payload, first.headers["x-from"]) == ("shop.index", b'{"document":"c"}', "test")
    assert list(app.dead_letters(error="timeout")) == []
    assert {run.execution for run in app.runs()} == {waiting.id, cancelled.id}

    async def running() -> list[str]:
        return [run.execution async for run in app.runs(state="running")]

    assert asyncio.run(running()) == [waiting.id]
    with pytest.raises(waybill.WaybillError, match="invalid execution state"):
        list(app.runs(state="done"))


def test_stop_waits_for_running_handler_and_leaves_application_connected(app: waybill.App) -> None:
    started, released = threading.Event(), threading.Event()

    @app.job(result_ttl=60)
    def slow() -> bool:
        started.set()
        return released.wait(TIMEOUT)

    worker, handle = app.serve(), slow.enqueue()
    assert started.wait(TIMEOUT)
    threading.Timer(0.2, released.set).start()
    worker.stop()
    assert released.is_set()
    worker.stop(), worker.wait()
    assert handle.result(TIMEOUT) is True
    assert slow.enqueue().status().state == "ready"


def test_serve_async_runs_hook_and_handler_on_callers_loop(app: waybill.App) -> None:
    async def connect() -> int:
        return id(asyncio.get_running_loop())

    @app.job(setup=connect, result_ttl=60)
    async def loops(of_hook: int) -> list[int]:
        return [of_hook, id(asyncio.get_running_loop())]

    async def main() -> None:
        async with await app.serve_async(concurrency=2):
            assert await (await loops.enqueue_async()).result_async(TIMEOUT) == [await connect()] * 2

    asyncio.run(main())
