"""Runs, joins, signals, once keys and blobs on a real mesh."""

import asyncio
import contextlib
import contextvars
import gc
import pickle
import queue
import runpy
import threading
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
    tree = p.branch.using(final=p.add).start(3)
    worker("pipeline:app", flag)
    assert tree.result(TIMEOUT) == p.app.execution(tree.id).result(0) == tree.rerun().result(TIMEOUT) == 27
    assert p.app.start([], final=p.add).result(TIMEOUT) == 0
    assert p.app.start([]).result(TIMEOUT) is None
    assert p.visit.using(final=p.add).start(0, LARGE).result(TIMEOUT) == 3

    sizes = [60_000] * 150 + [2_000_000]  # several pages, and a blob
    run = p.app.start(map(p.fill.bind, sizes), final=p.concatenate.bind("x" * 40_000))
    text, skipped = p.concatenate.execution(run.id).result(TIMEOUT)
    assert (len(text), skipped) == (11_040_000, 0)

    async def fill():
        return await (await p.fill.start_async(300_000)).result_async(TIMEOUT)

    assert len(asyncio.run(fill())) == 300_000

    run = p.ask.using(final=p.add).start(600, LARGE)
    [signal] = until(lambda: run.status().signals)
    assert (signal.name, signal.route, signal.deadline > run.status().started_at) == (
        "approval",
        "pipeline.answer",
        True,
    )
    until(lambda: run.status().waits_for == ("signal",))
    asyncio.run(run.signal_async("approval", 7))
    assert run.result(TIMEOUT) == len(LARGE) + 7


@pytest.fixture
def ends(p):
    """A job for on_end, and a queue of its arguments."""
    received = queue.Queue()

    @p.app.job(queue=p.app.queue("ends"))
    def finished(end: waybill.RunEnd) -> None:
        received.put(end)

    return SimpleNamespace(job=finished, next=lambda: received.get(timeout=TIMEOUT))


def test_signal_is_kept_if_early_and_refused_after_the_end(p, waybill_mesh):
    early, late = (p.ask.using(final=p.add).start(timeout) for timeout in (None, 0.05))
    early.signal("approval", 3)
    p.app.client.signal_execution(early.id, "approval", 3)
    pytest.raises(waybill.WaybillError, early.signal, "approval", 4).match("CONFLICT")
    pytest.raises(waybill.WaybillError, p.app.execution("unknown").signal, "approval").match("NOT_FOUND")
    waybill_mesh.serve(p.app)
    assert (early.result(TIMEOUT), late.result(TIMEOUT)) == (3, 0)
    pytest.raises(waybill.WaybillError, late.signal, "approval", 3).match("CONFLICT")


def test_chat_takes_one_turn_per_message_and_accepts_a_correction(p, ends, waybill_mesh):
    run = p.open_chat.using(final=p.transcript, on_end=ends.job).start()
    sent = [
        run.signal("message", value, id=id).duplicate for id, value in [("1", "a"), ("1", "a"), ("2", 7), ("3", "a")]
    ]
    assert sent == [False, True, False, False]
    run.signal("bye")
    assert run.signal("mesage").untaken_signals == {"message": 3, "bye": 1, "mesage": 1}
    pytest.raises(waybill.WaybillError, run.signal, "message", id=7).match("invalid id")
    pytest.raises(waybill.WaybillError, p.chat.on, ["a", "a"]).match("each once")
    waybill_mesh.serve(p.app)

    def correct():  # the stage hands back the number
        with contextlib.suppress(waybill.WaybillError):
            return run.signal("message", "b", id="2", replace=True)

    until(correct)
    assert run.result(TIMEOUT) == ["a b a"]
    assert (ends.next().untaken_signals, run.status().untaken_signals) == (1, {"mesage": 1})


def test_end_job_follows_the_thread_of_a_cancelled_stage(p, ends, waybill_mesh):
    began, may_charge, charged = threading.Event(), threading.Event(), []

    def charge():
        began.set()
        charged.append(may_charge.wait(TIMEOUT))

    @p.app.stage()
    async def pay() -> None:
        await asyncio.to_thread(charge)

    waybill_mesh.serve(p.app)
    run = pay.using(on_end=ends.job).start()
    assert began.wait(TIMEOUT)
    run.cancel()
    threading.Timer(0.5, may_charge.set).start()
    assert (ends.next().outcome, charged) == ("cancelled", [True])


def test_end_job_receives_each_outcome(p, ends, waybill_mesh):
    waybill_mesh.serve(p.app)
    run = p.fill.using(final=p.concatenate.bind(""), on_end=ends.job, resumable=600).start(-1)
    end, status = ends.next(), run.status()  # the stage has had no success, so its budget does not apply
    assert end == waybill.RunEnd(run.id, "failed", 1, "failed_items", status.cause)
    assert round((status.resumable_until - status.ended_at).total_seconds()) == 600
    run.skip_all()
    assert ends.next() == waybill.RunEnd(run.id, "succeeded", 2)
    p.ask.using(on_end=ends.job).start(None).cancel()
    assert ends.next().outcome == "cancelled"


def test_close_takes_final_stage_and_end_job(p, ends, waybill_mesh):
    waybill_mesh.serve(p.app)
    p.fill.enqueue("E", 2)
    pytest.raises(waybill.RunError, p.app.execution("E").result, TIMEOUT).match("is open")
    ending = {"final": p.concatenate.bind("a"), "on_end": ends.job}
    assert p.app.close_execution("E", **ending).result(TIMEOUT) == ("axx", 0)
    assert asyncio.run(p.app.close_execution_async("E", **ending)).result(0) == ("axx", 0)
    assert ends.next() == waybill.RunEnd("E", "succeeded", 1)
    pytest.raises(waybill.WaybillError, p.app.close_execution, "E", final=p.add).match("CONFLICT")

    with waybill.connect_sync(waybill_mesh.url) as client:
        client.work("F", "plain", lambda delivery: b"1")
        client.publish(waybill.Queue("F", "plain"), b"")
        client.wait_execution("F", timeout=TIMEOUT)
    run = p.app.close_execution("F", final=p.add)
    pytest.raises(waybill.RunFailed, run.result, TIMEOUT).match("takes Results, but the message has none")


def test_start_is_idempotent_and_traced(p, ends):
    p.app.client.define("*/pipeline.fill", max_failed=2)  # no worker declares the stage
    starter = p.fill.using(execution="E", final=p.concatenate.bind(""), retention=600, on_end=ends.job, deadline=600)
    with TracerProvider().get_tracer("test").start_as_current_span("request") as span:
        starter.start(1)
    status = starter.start(1).status(input=True)
    assert (status.published, status.held, status.state, status.can_rerun) == (1, 1, "running", True)
    assert (status.routes["pipeline.fill"].max_failed, status.application) == (2, "pipeline")
    assert (status.input[0].data, status.final.route) == (b'{"size":1}', "pipeline.concatenate")
    assert [(join.final, join.pending) for join in status.joins] == [(True, {"pipeline.fill": 1})]
    assert status.trace_id == f"{span.get_span_context().trace_id:032x}"
    assert round((status.deadline - status.started_at).total_seconds()) == 600
    pytest.raises(waybill.WaybillError, starter.start, 2).match("CONFLICT")
    pytest.raises(waybill.WaybillError, p.app.execution("unknown").result).match("NOT_FOUND")
    pytest.raises(waybill.WaybillError, p.app.client.close_execution, "unknown").match("NOT_FOUND")


def test_status_has_size_of_run(p):
    status = p.fill.start(1).status()
    assert (status.memory_bytes > 0, status.storage_bytes > 0, status.user) == (True, True, "")


def test_cancelled_run_raises_with_reason(p):
    run, late = p.fill.start(1), p.fill.using(deadline=0.1).start(1)
    pytest.raises(waybill.WaybillError, run.result, 0).match("TIMEOUT")
    run.cancel()
    errors = [pytest.raises(waybill.RunCancelled, r.result, TIMEOUT).value for r in (run, late)]
    assert [(error.code, error.reason) for error in errors] == [("CONFLICT", "requested"), ("CONFLICT", "deadline")]


def test_failed_items_are_skipped_by_budget_or_on_request(p, waybill_mesh):
    waybill_mesh.serve(p.app)
    inputs, final = [p.fill.bind(size) for size in (2, -1, -2)], p.concatenate.bind("")
    assert p.app.start(inputs, final=final).result(TIMEOUT) == ("xx", 2)

    run = p.app.start([*inputs, p.fill.bind(-3)], final=final)
    error = pickle.loads(pickle.dumps(pytest.raises(waybill.RunFailed, run.result, TIMEOUT).value))
    assert (error.code, error.reason, error.status.failed) == ("FUNCTION_FAILED", "failed_items", 3)
    assert "negative size" in error.cause
    assert (error.status.skipped, run.skip(error.status.failures[0].message_id).skipped) == (0, 1)
    run.skip_all()
    assert run.result(TIMEOUT) == ("xx", 3)
    route = run.status().routes["pipeline.fill"]
    assert (route.skipped, route.first_started_at <= route.last_finished_at) == (3, True)


def test_every_send_path_uses_blobs(p, waybill_mesh):
    waybill_mesh.serve(p.app)
    [receipt] = p.app.client.publish_many([p.echo.message(LARGE, "t")])
    for handle in p.echo.enqueue(LARGE, "t"), p.echo.handle(receipt.handle.id):
        text, group = handle.result(TIMEOUT)
        assert (len(text), group) == (len(LARGE), "t")
    p.visit.enqueue("E", 0, LARGE)
    assert p.app.close_execution("E", final=p.answer.bind("z" * 40_000)).result(TIMEOUT) == 40_003


def test_size_errors_name_blob_store(p, waybill_mesh):
    app = waybill.App("plain")
    fill, visit = app.stage()(p.fill.__wrapped__), app.stage()(p.visit.__wrapped__)
    job = app.job(result_ttl=600)(p.fill.__wrapped__)
    waybill_mesh.serve(app)
    for call in (
        lambda: visit.enqueue("E", 0, LARGE),
        lambda: visit.enqueue("E", 0, LARGE * 3),
        lambda: visit.start(0, LARGE[:600_000]),
        lambda: app.start([], final=visit.bind(0, LARGE[:40_000])),
        lambda: fill.start(300_000).result(TIMEOUT),
        lambda: job.enqueue(1_100_000).result(TIMEOUT),
    ):
        pytest.raises(waybill.WaybillError, call).match("blob store")
    assert len(job.enqueue(1_000_000).result(TIMEOUT)) == 1_000_000


def test_custom_codec_does_not_make_none_a_result(waybill_mesh):
    codec = SimpleNamespace(encode=lambda value, _: pickle.dumps(value), decode=lambda data, _: pickle.loads(data))
    app = waybill.App("pickles", codec=codec)
    invert = app.stage("invert", once_field="n")(lambda n: 1 / n if n else None)

    @app.stage()
    def collect(values: waybill.Results[float]):
        return list(values)

    waybill_mesh.serve(app)
    assert app.start(map(invert.bind, (0, 2, 2)), final=collect).result(TIMEOUT) == [0.5]
    assert invert.start(0).result(TIMEOUT) is None


def test_connection_does_not_keep_context_of_its_first_user(p):
    context, value = contextvars.Context(), set()
    context.run(contextvars.ContextVar("delivery").set, value)
    context.run(p.app.start, [])
    reference = weakref.ref(value)
    del context, value
    until(lambda: (gc.collect(), reference())[1] is None)
