"""Runs, joins, once keys and blobs on a real mesh."""

import asyncio
import contextvars
import gc
import pickle
import runpy
import weakref
from types import SimpleNamespace

import pytest
from conftest import HERE, TIMEOUT, until
from opentelemetry.sdk.trace import TracerProvider

import waybill

LARGE = "y" * 3_000_000


@pytest.fixture
def p(waybill_mesh, tmp_path, monkeypatch):
    """The module pipeline, with a blob store of its own."""
    monkeypatch.setenv("PIPELINE_BLOBS", str(tmp_path / "blobs"))
    return SimpleNamespace(**runpy.run_path(HERE / "pipeline.py"))


@pytest.mark.parametrize("flag", ["--concurrency=2", "--in-process"])
def test_run_returns_exact_result(p, worker, flag):
    tree = p.branch.using(then=p.add).start(3)
    worker("pipeline:app", flag)
    assert tree.result(TIMEOUT) == p.app.run(tree.id).result(0) == tree.rerun().result(TIMEOUT) == 27
    assert p.app.start([], then=p.add).result(TIMEOUT) == 0
    assert p.app.start([]).result(TIMEOUT) is None
    assert p.visit.using(then=p.add).start(0, LARGE).result(TIMEOUT) == 3

    sizes = [60_000] * 150 + [2_000_000]  # several pages, and a blob
    run = p.app.start(map(p.fill.bind, sizes), then=p.concatenate.bind("x" * 40_000))
    text, skipped = p.concatenate.run(run.id).result(TIMEOUT)
    assert (len(text), skipped) == (11_040_000, 0)

    async def fill():
        return await (await p.fill.start_async(300_000)).result_async(TIMEOUT)

    assert len(asyncio.run(fill())) == 300_000


def test_start_is_idempotent_and_traced(p):
    starter = p.fill.using(execution="E", then=p.concatenate.bind(""), retention=600, max_failed=2, deadline=600)
    with TracerProvider().get_tracer("test").start_as_current_span("request") as span:
        starter.start(1)
    status = starter.start(1).status(input=True)
    assert (status.published, status.held, status.max_failed, status.can_rerun) == (1, 1, 2, True)
    assert (status.input[0].data, status.final.route) == (b'{"size":1}', "pipeline.concatenate")
    assert [(join.final, join.pending) for join in status.joins] == [(True, {"pipeline.fill": 1})]
    assert status.trace_id == f"{span.get_span_context().trace_id:032x}"
    assert round((status.deadline - status.started_at).total_seconds()) == 600
    pytest.raises(waybill.WaybillError, starter.start, 2).match("CONFLICT")
    pytest.raises(waybill.WaybillError, p.app.run("unknown").result).match("NOT_FOUND")
    pytest.raises(waybill.WaybillError, p.app.client.close_execution, "unknown").match("NOT_FOUND")


def test_cancelled_run_raises_with_reason(p):
    run, late = p.fill.start(1), p.fill.using(deadline=0.1).start(1)
    pytest.raises(waybill.WaybillError, run.result, 0).match("TIMEOUT")
    run.cancel()
    errors = [pytest.raises(waybill.RunCancelled, r.result, TIMEOUT).value for r in (run, late)]
    assert [(error.code, error.reason) for error in errors] == [("CONFLICT", "requested"), ("CONFLICT", "deadline")]


def test_failed_items_are_skipped_by_budget_or_on_request(p, waybill_mesh):
    waybill_mesh.serve(p.app)
    inputs, final = [p.fill.bind(size) for size in (2, -1, -2)], p.concatenate.bind("")
    assert p.app.start(inputs, then=final, max_failed=2).result(TIMEOUT) == ("xx", 2)

    run = p.app.start(inputs, then=final)
    error = pickle.loads(pickle.dumps(pytest.raises(waybill.RunFailed, run.result, TIMEOUT).value))
    assert (error.code, error.reason, error.status.failed) == ("FUNCTION_FAILED", "failed_items", 2)
    assert "negative size" in error.cause
    assert run.skip(error.status.failures[0].message_id).skipped == 1
    run.skip_all()
    assert run.result(TIMEOUT) == ("xx", 2)
    route = run.status().routes["pipeline.fill"]
    assert (route.skipped, route.first_started_at <= route.last_finished_at) == (2, True)


def test_every_send_path_uses_blobs(p, waybill_mesh):
    waybill_mesh.serve(p.app)
    [receipt] = p.app.client.publish_many([p.echo.message(LARGE, "t")])
    for handle in p.echo.enqueue(LARGE, "t"), p.echo.handle(receipt.handle.id):
        text, group = handle.result(TIMEOUT)
        assert (len(text), group) == (len(LARGE), "t")
    p.visit.enqueue("E", 0, LARGE)
    p.app.client.close_execution("E", on_success=p.echo.message("z" * 40_000, "t"))
    status = p.app.client.wait_execution("E", timeout=TIMEOUT)
    assert (status.state, status.acknowledged) == ("succeeded", 3)


def test_size_errors_name_blob_store(p, waybill_mesh):
    app = waybill.App("plain")
    fill, visit = app.stage()(p.fill.__wrapped__), app.stage()(p.visit.__wrapped__)
    job = app.job(result_ttl=600)(p.fill.__wrapped__)
    waybill_mesh.serve(app)
    for call in (
        lambda: visit.enqueue("E", 0, LARGE),
        lambda: visit.enqueue("E", 0, LARGE * 3),
        lambda: visit.start(0, LARGE[:600_000]),
        lambda: app.start([], then=visit.bind(0, LARGE[:40_000])),
        lambda: fill.start(300_000).result(TIMEOUT),
        lambda: job.enqueue(300_000).result(TIMEOUT),
    ):
        pytest.raises(waybill.WaybillError, call).match("blob store")


def test_custom_codec_does_not_make_none_a_result(waybill_mesh):
    codec = SimpleNamespace(encode=lambda value, _: pickle.dumps(value), decode=lambda data, _: pickle.loads(data))
    app = waybill.App("pickles", codec=codec)
    invert = app.stage("invert", once="n")(lambda n: 1 / n if n else None)

    @app.stage()
    def collect(values: waybill.Results[float]):
        return list(values)

    waybill_mesh.serve(app)
    assert app.start(map(invert.bind, (0, 2, 2)), then=collect).result(TIMEOUT) == [0.5]
    assert invert.start(0).result(TIMEOUT) is None


def test_connection_does_not_keep_context_of_its_first_user(p):
    context, value = contextvars.Context(), set()
    context.run(contextvars.ContextVar("delivery").set, value)
    context.run(p.app.start, [])
    reference = weakref.ref(value)
    del context, value
    until(lambda: (gc.collect(), reference())[1] is None)
