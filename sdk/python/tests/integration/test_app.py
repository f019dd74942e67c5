"""The application layer, and the tools for testing an application."""

import asyncio
import base64
import contextlib
import dataclasses
import json
import os
import pickle
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from datetime import UTC, datetime
from decimal import Decimal
from unittest import mock

import pytest
from conftest import TIMEOUT, until

import waybill
from waybill import testing
from waybill._client._declarer import Declarer
from waybill._wire._message import Declaration
from waybill._worker import _groups


@dataclasses.dataclass
class Order:
    id: int
    at: datetime
    scan: bytes


ORDER = Order(2**53 + 1, datetime(2030, 1, 1, tzinfo=UTC), b"\xff")


@pytest.fixture
def app():
    return waybill.App("shop", url="nats://127.0.0.1:1")  # a temporary mesh replaces the address


def run_cli(mesh, *arguments):
    command = [os.environ["WAYBILL_PROGRAM"], *arguments, "--json", "--nats", mesh.url]
    return json.loads(subprocess.check_output(command))


def declared_options(mesh, queue):
    options = run_cli(mesh, "queue", "options", queue)["options"]
    return {name: option["value"] for name, option in options.items() if option["source"] != "default"}


def declare_version(name="shop", **options):
    """Return an application with a job and a stage, which have the options and return the application's name."""
    app = waybill.App(name)
    return app, app.job(name="f", **options)(lambda: name), app.stage("f", **options)(lambda: name)


def test_timeout_of_declaration_reports_job_as_not_stored():
    connection = mock.AsyncMock(**{"request.side_effect": waybill.WaybillError(waybill.Code.TIMEOUT, "no reply")})
    with pytest.raises(waybill.WaybillError, match="UNAVAILABLE: the message was not stored"):
        asyncio.run(Declarer(connection).declare(Declaration("shop", "shop.f", {})))


def test_latest_worker_declares_options_and_producer_changes_none(waybill_mesh):
    queues = "shop.f", "*/shop.f"
    old, job, stage = declare_version(timeout=1, rate_limit="1/1s")
    waybill_mesh.serve(old)
    assert [declared_options(waybill_mesh, q) for q in queues] == [{"timeout_ms": 1000, "rate_limit": "1/1s"}] * 2
    waybill_mesh.serve(declare_version(timeout=60)[0])
    job.enqueue()
    old.client.publish_many([job.message(), stage.message("E")])
    assert [declared_options(waybill_mesh, q) for q in queues] == [{"timeout_ms": 60_000}] * 2


def test_worker_declares_nothing_until_all_groups_have_loaded(app, waybill_mesh):
    loaded, failing = Future(), Future()
    loaded.set_result(None)
    loaded.result = lambda: failing.set_exception(OSError("no weights"))  # after the worker has seen the first group
    groups = [mock.Mock(handlers=[], **{"start.return_value": [future]}) for future in (loaded, failing)]
    pytest.raises(OSError, _groups.serve, app, app.client, groups)
    assert [group.subscribe.call_count for group in groups] == [0, 0]


def test_worker_starts_backlog_by_priority(app, waybill_mesh):
    started = []

    def record(priority: int):
        started.append(priority)

    queue = app.queue("shared", max_priority=9, queue_concurrency=1)
    for priority in range(4):
        job = app.job(name=f"f{priority}", queue=queue)(record)
        job.using(priority=priority).enqueue(priority)
    waybill_mesh.serve(app)
    until(lambda: len(started) == 4)
    assert started == [3, 2, 1, 0]


def test_saturated_worker_respects_priorities_across_functions(app, waybill_mesh):
    started, permits = [], threading.Semaphore(0)

    def record(priority: int):
        started.append(priority)
        permits.acquire(timeout=TIMEOUT)

    queue = app.queue("shared", max_priority=9)
    low, high = (app.job(name=name, queue=queue)(record) for name in ("low", "high"))
    with waybill.connect_sync(waybill_mesh.url, drain_timeout=0) as client:
        _groups.serve(app, client, [_groups.Local(_groups.select(app), 1)])
        high.using(priority=9).enqueue(9)
        until(lambda: started)
        for priority in range(6):
            (low if priority < 3 else high).using(priority=priority).enqueue(priority)
        permits.release(7)
        until(lambda: len(started) == 7)
    assert started == [9, 5, 4, 3, 2, 1, 0]


def test_options_of_job_govern_no_other_job(app, waybill_mesh):
    app.job(name="newsletter", timeout=1, max_retries=1, rate_limit="1/1h")(lambda: None)
    reset_password = app.job(name="reset_password", result_ttl=60)(lambda: time.sleep(1.5))
    waybill_mesh.serve(app)
    assert [handle.result(TIMEOUT) for handle in [reset_password.enqueue() for _ in range(5)]] == [None] * 5


def test_worker_with_500_jobs_starts_and_shares_its_capacity(app, waybill_mesh):
    slots = threading.Semaphore(10)

    def occupy() -> bool:
        has_slot = slots.acquire(blocking=False)
        time.sleep(0.01)
        slots.release()
        return has_slot

    jobs = [app.job(name=f"f{n}", result_ttl=60)(occupy) for n in range(500)]
    waybill_mesh.serve(app)
    receipts = app.client.publish_many(job.message() for job in jobs)
    assert [receipt.handle.result(TIMEOUT) for receipt in receipts] == [b"true"] * 500


def test_result_that_final_stage_does_not_take_cannot_fail_the_run(app, waybill_mesh):
    save, done = app.stage("save")(lambda: mock.sentinel.response), app.stage("done")(lambda: "done")
    waybill_mesh.serve(app)
    assert save.using(final=done).start().result(TIMEOUT) == "done"


def test_waiting_caller_is_warned_of_its_cause(app, waybill_mesh, caplog):
    @app.stage()
    def total(counts: waybill.Results[int]) -> int:
        return sum(counts)

    count, ask = app.stage("count")(lambda: "done"), app.stage("ask")(lambda: total.on("approval").emit())
    app.job(name="old", result_ttl=60)(lambda: None)
    new = waybill.App("shop").job(name="old", external=True)(lambda locale: None)
    waybill_mesh.serve(app)
    for handle, cause in (count.using(final=total).start(), "valid integer"), (new.enqueue("de"), "Unknown field"):
        pytest.raises(waybill.WaybillError, handle.result, 7).match(f"TIMEOUT.*{cause}")
        assert any(cause in line for line in caplog.messages if "cannot finish yet" in line)
    pytest.raises(waybill.WaybillError, ask.start().result, 3).match("TIMEOUT.*the signal 'approval'")


def test_handler_that_waits_for_a_result_is_told_to_use_a_join(app, waybill_mesh, caplog):
    child = app.job(name="child", result_ttl=60)(lambda: None)
    parent = app.job(name="parent")(lambda: child.using(delay=600).enqueue().result(6))
    waybill_mesh.serve(app)
    parent.enqueue()
    until(lambda: any("cannot finish yet" in line and "use a join" in line for line in caplog.messages))


@pytest.mark.parametrize("option", ["rate_limit", "group_rate_limit"])
def test_rate_limit_of_stage_applies_to_all_runs_together(app, waybill_mesh, option):
    started = []
    stage = app.stage("f", **{option: "5/1s"})(lambda: started.append(time.monotonic()))
    waybill_mesh.serve(app)
    began_at = time.monotonic()
    for run in [app.start([stage.bind()] * 3) for _ in range(4)]:
        assert run.wait(TIMEOUT).state == "succeeded"
    assert started[10] - began_at >= 2


def test_stage_reports_backlog_that_it_waits_for(app, waybill_mesh):
    release = threading.Event()
    slow = app.stage("slow", concurrency=1)(lambda: release.wait(TIMEOUT))

    @app.stage(concurrency=1)
    def split() -> None:
        for _ in range(1000):
            slow.emit()

    waybill_mesh.serve(app)
    run = app.start([split.bind()] * 100)
    assert until(lambda: run.status().routes["shop.split"].waits_for) == ("shop.slow",)
    run.cancel()
    release.set()


def test_only_stages_have_backpressure_and_one_spelling_of_their_rate(app):
    for declare, option in (app.job, "backpressure"), (app.job, "route_rate_limit"), (app.stage, "route_rate_limit"):
        pytest.raises(waybill.WaybillError, declare(name="f", **{option: "1/1s"}), lambda: 0).match("is not an option")
    pytest.raises(waybill.WaybillError, app.stage("f", backpressure=0), lambda: 0).match("True or False")
    app.stage("default")(lambda: 0)
    app.stage("off", backpressure=False)(lambda: 0)
    assert app._queues.for_worker(()) == {"*/shop.default": {}, "*/shop.off": {"backpressure": False}}


def test_every_way_to_enqueue_creates_only_the_queue_of_its_job(waybill_mesh):
    ways = {
        "enqueue": lambda client, handler, *run: handler.enqueue(*run),
        "batch": lambda client, handler, *run: client.publish_many([handler.message(*run)]),
    }
    for name, send in ways.items():
        app, job, stage = declare_version(name, max_priority=5)
        send(app.client, job)
        send(app.client, stage, name)
        assert declared_options(waybill_mesh, f"{name}.f") == {"max_priority": 5}
        assert declared_options(waybill_mesh, f"*/{name}.f") == {}


def test_start_and_close_create_only_the_queue_of_their_job(waybill_mesh):
    def finished(end: waybill.RunEnd): ...

    for name in "started", "closed":
        app = waybill.App(name)
        first, final = (app.stage(stage, max_priority=5)(lambda: None) for stage in ("first", "final"))
        ending = {"final": final, "on_end": app.job(max_priority=5)(finished)}
        if name == "started":
            first.using(**ending).start()
        else:
            first.enqueue("E")
            app.close_execution("E", **ending)
        queues = f"*/{name}.first", f"*/{name}.final", f"{name}.finished"
        assert [declared_options(waybill_mesh, queue) for queue in queues] == [{}, {}, {"max_priority": 5}]


def test_applications_keep_their_own_messages(waybill_mesh):
    for name in "shop", "blog":
        waybill_mesh.serve(declare_version(name, result_ttl=60)[0])
    for name in "shop", "blog":
        app, job, stage = declare_version(name, external=True)
        app.stage("other")(lambda: None)
        waybill_mesh.serve(app)  # it must not reset result_ttl
        handles = [handle for _ in range(10) for handle in (job.enqueue(), stage.enqueue("E"))]
        assert [handle.result(TIMEOUT) for handle in handles] == [name] * 20


def test_old_worker_hands_back_new_parameter(waybill_mesh, caplog):
    old, new, options = waybill.App("shop"), waybill.App("shop"), {"name": "f", "max_retries": 1, "result_ttl": 60}
    middleware = old.use(mock.Mock())
    old.job(**options)(lambda n: None)
    job = new.job(**options)(lambda n, locale="en": f"{locale} {waybill.current_delivery().attempt}")
    waybill_mesh.serve(old)
    handles = [job.enqueue(n, locale="de") for n in range(100)]
    until(lambda: "locale: Unknown field" in caplog.text)
    waybill_mesh.serve(new)
    assert [handle.result(TIMEOUT) for handle in handles] == ["de 1"] * 100
    assert (caplog.text.count("handing back"), middleware.called) == (1, False)


def test_inexact_result_dead_letters_the_job(app, waybill_mesh):
    job = app.job(name="f", result_ttl=60)(lambda: {"total": Decimal(1)})
    waybill_mesh.serve(app)
    with pytest.raises(waybill.ResultError, match=r"could not be encoded \(total: the Decimal") as caught:
        job.enqueue().result(TIMEOUT)
    assert (caught.value.status.state, caught.value.status.attempt) == ("dead", 1)


def test_job_is_enqueued_before_any_worker_and_keeps_types(app, waybill_mesh):
    @app.job(queue=app.queue("orders", result_ttl=60))
    async def repeat(order: Order, times: int = 2) -> list[Order]:
        return [order] * times

    first, later = repeat.enqueue(ORDER), repeat.using(delay=3600).enqueue(ORDER)
    waybill_mesh.serve(app)
    assert repeat.handle(first.id).result(TIMEOUT) == [ORDER] * 2
    assert asyncio.run(repeat.enqueue_async(ORDER, times=1)).result(TIMEOUT) == [ORDER]
    assert later.status().state == "delayed"


def test_wire_format_is_json_and_invalid_arguments_are_dead_lettered(app, waybill_mesh, caplog):
    @app.job(result_ttl=60, incompatible_grace=0.2)
    def add(a: int, b: int) -> dict[str, int]:
        return {"sum": a + b}

    assert json.loads(add.message(1, 2).data) == {"a": 1, "b": 2}
    for arguments in (1,), (1, "2"), (1, object()):
        pytest.raises(waybill.WaybillError, add.enqueue, *arguments).match("INVALID_ARGS.*nothing was sent")
    waybill_mesh.serve(app)
    assert app.client.enqueue("shop.add", "shop.add", '{"a": 1, "b": 2}').handle.result(TIMEOUT) == b'{"sum":3}'
    for data in '{"a": 1}', '{"a": 1, "b": "secret"}', '{"a": 1, "b": 2, "c": 3}', "[1, 2]":
        handle = app.client.enqueue("shop.add", "shop.add", data).handle
        status = pytest.raises(waybill.MessageDead, handle.result, TIMEOUT).value.status
        assert status.reason == ("rejected" if data == "[1, 2]" else "incompatible")
        assert (status.attempt, "secret" in status.error + status.stack + caplog.text) == (1, False)


def test_client_connects_again_after_failure(app):
    job = app.job(name="nothing")(lambda: None)
    pytest.raises(waybill.WaybillError, job.enqueue).match("UNAVAILABLE")
    pytest.raises(waybill.WaybillError, job.enqueue).match("UNAVAILABLE")
    with testing.Mesh():
        assert job.enqueue().status().state == "ready"


def test_enqueue_replaces_silently_dropped_connection(waybill_mesh, monkeypatch):
    mesh_address, dropped, relayed = ("127.0.0.1", int(waybill_mesh.url.rpartition(":")[2])), set(), []

    def relay(source, sink):
        with contextlib.suppress(OSError), source:
            while data := source.recv(65536):
                if source not in dropped:
                    sink.sendall(data)

    def accept(proxy):
        with contextlib.suppress(OSError):
            while True:
                relayed.extend(pair := (proxy.accept()[0], socket.create_connection(mesh_address)))
                for ends in pair, pair[::-1]:
                    threading.Thread(target=relay, args=ends, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as proxy, monkeypatch.context() as patch:
        threading.Thread(target=accept, args=[proxy], daemon=True).start()
        patch.setattr("waybill._application._app.TEST_URLS", [f"nats://127.0.0.1:{proxy.getsockname()[1]}"])
        _, job, _ = declare_version()
        job.enqueue()
        dropped.update(relayed)
        job.enqueue()
    assert [queue["ready"] for queue in run_cli(waybill_mesh, "queue", "ls")] == [2]


def test_job_is_inserted_in_transaction(app):
    job, cursor = app.job(name="add")(lambda a: None), mock.Mock()
    assert job.enqueue_tx(cursor, 1).id.startswith("job.shop.add.")
    assert cursor.execute.call_args.args[1][:4] == ("/jobs/shop.add", "shop", "shop.add", b'{"a":1}')
    assert asyncio.run(job.using(unique_key="k").enqueue_tx_async(cursor, 1)) is None


def test_contradictory_declarations_are_refused(app):
    app.job(name="a", max_retries=2)(lambda: None)
    for options, function, error in [
        ({"name": "a"}, lambda: None, "declared twice"),
        ({"name": "b", "retries": 3}, lambda: None, "not an option"),
        ({"name": "b", "external": True, "timeout": 1}, lambda: None, "set timeout in the program that handles it"),
        ({"name": "b"}, lambda *args: None, "only named parameters"),
        ({"name": "b"}, lambda: (yield), "generator"),
    ]:
        pytest.raises(waybill.WaybillError, app.job(**options), function).match(error)
    pytest.raises(waybill.WaybillError, waybill.App, "my.shop").match("INVALID_NAME")
    pytest.raises(waybill.WaybillError, app.stage, print).match("no parentheses")


def test_call_records_follow_ups_and_progress_without_mesh(app):
    @app.stage()
    async def split(orders: list[Order]) -> int:
        for order in orders:
            store.emit(order)
        waybill.current_delivery().set_progress({"done": 1})
        return len(orders)

    @app.stage()
    def store(order: Order) -> None:
        pass

    assert testing.call(split, [ORDER]) == testing.Recording(1, [("store", {"order": ORDER})], [{"done": 1}])
    assert asyncio.run(testing.call_async(split, [])).result == 0
    pytest.raises(waybill.WaybillError, store.emit, ORDER).match("no handler is running")


def test_middleware_encloses_handler_in_order(app):
    events = []

    def middleware(name):
        @contextlib.contextmanager
        def enclose(invocation):
            events.append(f"{name}: {invocation.name}{invocation.arguments}")
            try:
                yield
            except ZeroDivisionError:
                raise waybill.Reject(name) from None
            events.append(f"{name} after {invocation.result}")

        return enclose

    app.use(middleware("outer")), app.use(middleware("inner"))
    invert = app.job(name="invert")(lambda x: 1 / x)
    testing.call(invert, 2)
    assert events == ["outer: invert{'x': 2}", "inner: invert{'x': 2}", "inner after 0.5", "outer after 0.5"]
    pytest.raises(waybill.Reject, testing.call, invert, 0).match("inner")


class Pickle:
    def encode(self, value, annotation):
        return pickle.dumps(value)

    def decode(self, data, annotation):
        return pickle.loads(data)


def test_binary_codec_applies_to_jobs_and_stages(waybill_mesh):
    app, value = waybill.App("shop", codec=Pickle()), {1j, b"\xff"}
    job, stage = app.job(name="echo", result_ttl=60)(lambda x=0: x), app.stage("echo", result_ttl=60)(lambda x: x)
    grouped = app.job(name="grouped", group_field="x")(lambda x: x)
    assert pickle.loads(base64.b64decode(json.loads(job.message(value).data))) == {"x": value}
    assert pickle.loads(stage.message("E", value).data) == {"x": value}
    pytest.raises(waybill.WaybillError, grouped.enqueue, 1).match("group_field needs a codec")
    waybill_mesh.serve(app)
    assert [job.enqueue(value).result(TIMEOUT), stage.enqueue("E", value).result(TIMEOUT)] == [value] * 2
    assert job.handle(app.client.enqueue("shop.echo", "shop.echo", "").handle.id).result(TIMEOUT) == 0


def test_json_object_of_another_codec_stays_readable():
    class Indented(waybill.JSONCodec):
        def encode(self, value, annotation):
            return json.dumps(value, indent=0).encode()

    echo = waybill.App("shop", codec=Indented()).job(name="echo", group_field="x")(lambda x: x)
    assert (echo.message(12).data, testing.call(echo, 12).result) == (b'{\n"x": 12\n}', 12)


def test_mesh_hides_credentials_from_child_processes(monkeypatch):
    monkeypatch.setenv("NATS_NKEY", "another-mesh.nk")
    with testing.Mesh():
        subprocess.run([sys.executable, "-c", "import waybill; waybill.App('shop').client.define('child')"], check=True)
    assert os.environ["NATS_NKEY"] == "another-mesh.nk"
