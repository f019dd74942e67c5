"""Checked only by mypy, which reports an ignore comment whose error does not occur."""

from typing import Any, assert_type

import waybill
import waybill.testing


def blocking_methods_keep_their_signatures(client: waybill.SyncClient) -> None:
    assert_type(client.publish(waybill.Topic("t"), b"", priority=1), waybill.Receipt)
    assert_type(client.scoped("E").subscribe("r", "s", print, max_retries=2), waybill.SyncWorker)
    client.publish(waybill.Topic("t"), b"", priority="high")  # type: ignore[arg-type]
    client.listen("t", print, max_retries=2)  # type: ignore[arg-type]


async def jobs_and_stages_keep_their_signatures(app: waybill.App) -> None:
    @app.job(queue=app.queue("q", max_retries=2))
    def add(a: int, b: int = 1) -> int:
        return a + b

    @app.stage("r")
    async def fetch(url: str) -> bytes:
        return b""

    assert_type(add(1), int)
    assert_type(await fetch("u"), bytes)
    assert_type(add.using(delay=1).enqueue(1, b=2).result(), int)
    assert_type(await fetch.enqueue_async("E", url="u"), waybill.Handle[bytes])
    assert_type(waybill.testing.call(fetch, "u").result, bytes)
    add.enqueue("1")  # type: ignore[arg-type]
    fetch.emit(uri="u")  # type: ignore[call-arg]


def results_are_covariant(
    values: tuple[waybill.Handle[int], waybill.Run[int], waybill.Results[int], waybill.BoundStage[int]],
) -> tuple[waybill.Handle[object], waybill.Run[object], waybill.Results[object], waybill.BoundStage[object]]:
    return values


async def producers_omit_the_result_of_a_hook(app: waybill.App) -> None:
    def load() -> float:
        return 1

    async def connect() -> bytes:
        return b""

    @app.stage(setup=load, concurrency=1)
    def embed(model: float, url: str) -> int:
        return 1

    @app.job(setup=connect)
    async def query(connection: bytes, limit: int) -> str:
        return ""

    assert_type(embed(1.0, "u"), int)
    assert_type(embed.using(delay=1).enqueue("E", url="u").result(), int)
    assert_type(await query(b"", 1), str)
    assert_type(query.enqueue(1).result(), str)
    assert_type(waybill.testing.call(query, 1).result, str)
    embed.emit(1.0)  # type: ignore[arg-type]
    app.job(setup=load)(bytes.hex)  # type: ignore[arg-type]


async def options_and_handlers_are_typed(client: waybill.Client) -> None:
    def returns_number(call: waybill.Call) -> int:
        return 1

    await client.work("E", "r", print, observer_id="a")  # type: ignore[call-arg]
    await client.handle("default", "f", returns_number)  # type: ignore[arg-type]


async def runs_and_joins_are_typed(app: waybill.App) -> None:
    @app.stage(once_field="url")
    def fetch(url: str) -> int:
        return 1

    @app.stage(setup=float)
    def summarize(model: float, url: str, ids: waybill.Results[int]) -> str:
        assert_type(list(ids), list[int])
        assert_type(list(ids.items()), list[tuple[str, int]])
        return url

    @app.stage()
    async def report(pages: waybill.Results[object], title: str = "") -> bytes:
        assert_type([page async for page in pages.of(summarize)], list[str])
        return b""

    with summarize.after("u"), summarize.after(url="u"), report.after(), report.after("t"), fetch.after("u"):
        fetch.using(priority=1).emit("u")
    summarize.after(1)  # type: ignore[call-overload]
    report.bind(1)  # type: ignore[call-overload]
    assert_type(fetch.start("u"), waybill.Run[int])
    assert_type(fetch.using(deadline=1).start("u").rerun().result(), int)
    assert_type(fetch.using(final=report, resumable=1, priority=1).start("u"), waybill.Run[bytes])
    assert_type(await fetch.using(final=summarize.bind("u")).start_async("u"), waybill.Run[str])
    assert_type(app.start([fetch.bind("u")], final=report), waybill.Run[bytes])
    assert_type(report.execution("id").result(), bytes)
    assert_type(waybill.testing.call(summarize, "u", waybill.Results({"fetch": [1]})).result, str)
    fetch.using(final=report).start(1)  # type: ignore[arg-type]
    fetch.using(deadline=1).emit("u")  # type: ignore[attr-defined]


async def endings_and_signals_are_typed(app: waybill.App, cursor: Any) -> None:
    @app.stage(max_failed=1)
    def fetch(url: str) -> int:
        return 1

    @app.stage()
    def publish(url: str, approval: waybill.Results[bool]) -> str:
        return url

    @app.job()
    async def finished(ending: waybill.RunEnd) -> None: ...

    @app.job()
    def other(id: str) -> None: ...

    publish.on("approval", timeout=1).emit("u")
    publish.on("approval").emit(url="u")
    fetch.on("approval").emit("u")
    assert_type(fetch.using(on_end=finished).start_tx(cursor, "u"), waybill.Run[int])
    assert_type(await app.start_tx_async(cursor, [], final=fetch.bind("u"), on_end=finished), waybill.Run[int])
    assert_type(app.close_execution("E", final=publish.bind("u"), on_end=finished), waybill.Run[str])
    assert_type(await app.execution("E").signal_async("approval"), waybill.ExecutionStatus)
    publish.on("approval").emit(1)  # type: ignore[call-overload]
    fetch.using(on_end=other)  # type: ignore[arg-type]
    app.job(queue="q")  # type: ignore[call-overload]
    app.job(max_failed=1)  # type: ignore[call-overload]
