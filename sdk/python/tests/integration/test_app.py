"""The application layer, and the tools for testing an application."""

import asyncio
import base64
import contextlib
import dataclasses
import json
import os
import pickle
import subprocess
import sys
from datetime import datetime, timezone
from unittest import mock

import pytest
from conftest import TIMEOUT

import waybill
from waybill import testing


@dataclasses.dataclass
class Order:
    id: int
    at: datetime
    scan: bytes


ORDER = Order(2**53 + 1, datetime(2030, 1, 1, tzinfo=timezone.utc), b"\xff")


@pytest.fixture
def app():
    return waybill.App("nats://127.0.0.1:1")  # a temporary mesh replaces the address


def test_timeout_of_queue_definition_reports_job_as_not_stored(app):
    @app.job(queue="orders")
    def ship() -> None: ...

    timeout = waybill.WaybillError(waybill.Code.TIMEOUT, "no reply")
    with mock.patch.object(waybill.Client, "define", side_effect=timeout):
        with pytest.raises(waybill.WaybillError, match="UNAVAILABLE: the message was not stored"):
            ship.enqueue()


def test_job_is_enqueued_before_any_worker_and_keeps_types(app, waybill_mesh):
    @app.job(queue="orders", result_ttl=60)
    async def repeat(order: Order, times: int = 2) -> list[Order]:
        return [order] * times

    first, later = repeat.enqueue(ORDER), repeat.using(delay=3600).enqueue(ORDER)
    waybill_mesh.serve(app)
    assert repeat.handle(first.id).result(TIMEOUT) == [ORDER] * 2
    assert asyncio.run(repeat.enqueue_async(ORDER, times=1)).result(TIMEOUT) == [ORDER]
    assert later.status().state == "delayed"


def test_wire_format_is_json_and_invalid_arguments_are_rejected(app, waybill_mesh):
    @app.job(result_ttl=60)
    def add(a: int, b: int) -> dict[str, int]:
        return {"sum": a + b}

    assert json.loads(add.message(1, 2).data) == {"a": 1, "b": 2}
    for arguments in (1,), (1, "2"), (1, object()):
        pytest.raises(waybill.WaybillError, add.enqueue, *arguments).match("INVALID_ARGS.*nothing was sent")
    waybill_mesh.serve(app)
    assert app.client.enqueue("default", "add", '{"a": 1, "b": 2}').handle.result(TIMEOUT) == b'{"sum":3}'
    for data in '{"a": 1}', '{"a": 1, "b": "secret"}', '{"a": 1, "b": 2, "c": 3}', "[1, 2]":
        handle = app.client.enqueue("default", "add", data).handle
        status = pytest.raises(waybill.MessageDead, handle.result, TIMEOUT).value.status
        assert (status.reason, status.attempt, "secret" in status.error + status.stack) == ("rejected", 1, False)


def test_client_connects_again_after_failure(app):
    job = app.job(name="nothing")(lambda: None)
    pytest.raises(waybill.WaybillError, job.enqueue).match("UNAVAILABLE")
    pytest.raises(waybill.WaybillError, job.enqueue).match("UNAVAILABLE")
    with testing.Mesh():
        assert job.enqueue().status().state == "ready"


def test_job_is_inserted_in_transaction(app):
    job, cursor = app.job(name="add")(lambda a: None), mock.Mock()
    assert job.enqueue_tx(cursor, 1).id.startswith("job.default.")
    assert cursor.execute.call_args.args[1][:4] == ("/jobs/default", "default", "add", b'{"a":1}')
    assert asyncio.run(job.using(unique_key="k").enqueue_tx_async(cursor, 1)) is None


def test_contradictory_declarations_are_refused(app):
    app.job(name="a", max_retries=2)(lambda: None)
    for options, function, error in [
        ({"name": "a"}, lambda: None, "declared twice"),
        ({"name": "b", "max_retries": 3}, lambda: None, "use one value"),
        ({"name": "b", "retries": 3}, lambda: None, "not an option"),
        ({"name": "b"}, lambda *args: None, "only named parameters"),
        ({"name": "b"}, lambda: (yield), "generator"),
    ]:
        pytest.raises(waybill.WaybillError, app.job(**options), function).match(error)


def test_call_records_follow_ups_and_progress_without_mesh(app):
    @app.stage("split")
    async def split(orders: list[Order]) -> int:
        for order in orders:
            store.emit(order)
        waybill.current_delivery().set_progress({"done": 1})
        return len(orders)

    @app.stage("store")
    def store(order: Order) -> None:
        pass

    assert testing.call(split, [ORDER]) == testing.Run(1, [("store", {"order": ORDER})], [{"done": 1}])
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
    app, value = waybill.App(codec=Pickle()), {1j, b"\xff"}
    job, stage = app.job(name="echo", result_ttl=60)(lambda x=0: x), app.stage("echo", result_ttl=60)(lambda x: x)
    grouped = app.job(name="grouped", queue="grouped", group_field="x")(lambda x: x)
    assert pickle.loads(base64.b64decode(json.loads(job.message(value).data))) == {"x": value}
    assert pickle.loads(stage.message("E", value).data) == {"x": value}
    pytest.raises(waybill.WaybillError, grouped.enqueue, 1).match("group_field needs a codec")
    waybill_mesh.serve(app)
    assert [job.enqueue(value).result(TIMEOUT), stage.enqueue("E", value).result(TIMEOUT)] == [value] * 2
    assert job.handle(app.client.enqueue("default", "echo", "").handle.id).result(TIMEOUT) == 0


def test_json_object_of_another_codec_stays_readable():
    class Indented(waybill.JSONCodec):
        def encode(self, value, annotation):
            return json.dumps(value, indent=0).encode()

    echo = waybill.App(codec=Indented()).job(name="echo", group_field="x")(lambda x: x)
    assert (echo.message(12).data, testing.call(echo, 12).result) == (b'{\n"x": 12\n}', 12)


def test_mesh_hides_credentials_from_child_processes(monkeypatch):
    monkeypatch.setenv("NATS_NKEY", "another-mesh.nk")
    with testing.Mesh():
        subprocess.run([sys.executable, "-c", "import waybill; waybill.App().client.define('child')"], check=True)
    assert os.environ["NATS_NKEY"] == "another-mesh.nk"
