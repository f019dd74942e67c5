"""The backend for `django.tasks`."""

import asyncio
import functools
import json
import logging
from datetime import timedelta
from typing import TYPE_CHECKING

import django
import pytest
from conftest import TIMEOUT, until
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import models, transaction
from django.tasks import default_task_backend, signals, task, task_backends
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.utils import timezone

import waybill.django
from waybill.django import _handler

QUEUE_OPTIONS = {
    "slow": {"queue_concurrency": 1, "max_retries": 2, "backoff": 0.01, "incompatible_grace": 0.05},
    "patient": {"backoff": 3600},
    "fifo": {"group_field": "tenant"},
    "narrow": {"max_priority": 9},
}
BACKEND = {"BACKEND": "waybill.django.Backend", "QUEUES": []}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={
        "default": BACKEND | {"OPTIONS": {"application": "site", "queue_options": QUEUE_OPTIONS}},
        "outbox": BACKEND | {"OPTIONS": {"application": "other", "outbox": "default"}},
    },
)
django.setup()

order, loops = [], set()

if TYPE_CHECKING:
    Session = str


class Declined(Exception):
    pass


@task
async def add(a, b):
    order.append(a)
    loops.add(asyncio.get_running_loop())
    return a + b


@task(takes_context=True, queue_name="slow")
def flaky(context, failures):
    if context.attempt <= failures:
        raise Declined("first line\nSecond: line")
    return [context.attempt, context.task_result.id]


@task
def unkept(kind):
    return {"large": "x" * (1 << 20), "inexact": {"total": float("nan")}}[kind]


class Color(models.TextChoices):
    RED = "red"


@task
def convert(kind, value=None):
    order.append(value)
    return {"tuple": (1, (2, b"x")), "keys": {1: Color.RED}, "time": timezone.now()}[kind]


@task
def pop(items):
    return items.pop()


@task(priority=2)
def hold(name):
    waybill.current_delivery().set_progress({"holding": name})
    order.append(waybill.current_delivery().wait_cancelled(TIMEOUT))


@task(queue_name="fifo")
@transaction.atomic
def group(number, tenant="public"):
    return waybill.current_delivery().group


@task
def variadic(a, /, b=0, *args, **kwargs):
    return [a, b, list(args), kwargs]


def with_session(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function("session", *args, **kwargs)

    return wrapper


@task
@with_session
def injected(session: Session, tenant):
    return [session, tenant]


@pytest.fixture(autouse=True)
def reset():
    order.clear()
    loops.clear()


def fetched(result):
    return result.task.get_result(result.id)


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return fetched(result)


def test_results(waybill_mesh):
    seen = []

    def record(task_result, **_):
        seen.append(task_result.status)

    for signal in signals.task_enqueued, signals.task_started, signals.task_finished:
        signal.connect(record)
    result = fetched(add.enqueue(1, b=2))
    assert (result.status, result.attempts, result.started_at, len(result.id) < 64) == ("READY", 0, None, True)
    assert (result.args, result.kwargs) == ([1], {"b": 2})
    waybill_mesh.serve(waybill.django.app)
    result = finished(result)
    assert (result.return_value, result.args, result.kwargs) == (3, [1], {"b": 2})
    assert seen == ["READY", "RUNNING", "SUCCESSFUL"]
    assert result.enqueued_at <= result.started_at <= result.finished_at <= timezone.now()
    text = "x" * (200 << 10)
    assert finished(add.enqueue(text, "")).return_value == text  # the arguments do not fit too
    assert finished(add.using(queue_name="unlisted").enqueue(1, 1)).task.queue_name == "unlisted"
    assert len(loops) == 1
    pytest.raises(TaskResultMismatch, flaky.get_result, result.id)
    for id in "nonsense", "A" * 22 + result.id[22:], result.id + "x", result.id + " *":
        pytest.raises(TaskResultDoesNotExist, add.get_result, id)
        pytest.raises(TaskResultDoesNotExist, default_task_backend.cancel, id)


def test_result_has_arguments_as_they_were_enqueued(waybill_mesh):
    items = [{"n": n} for n in range(500)]
    enqueued, want = pop.enqueue(items), [items.copy()]
    items.clear()
    waybill_mesh.serve(waybill.django.app)
    assert enqueued.args == want
    result = finished(enqueued)
    assert (result.return_value, result.args) == ({"n": 499}, want)


def test_signals_are_omitted_only_if_they_have_no_effect(waybill_mesh, caplog):
    def record(task_result, **_):
        order.append(task_result.return_value)

    waybill_mesh.serve(waybill.django.app)
    caplog.set_level(logging.WARNING, "django.tasks")
    finished(pop.enqueue([1])), finished(convert.enqueue("time"))
    assert not _handler._is_observed()
    signals.task_finished.connect(record)
    finished(pop.enqueue([2]))
    signals.task_finished.disconnect(record)
    caplog.set_level(logging.INFO, "django.tasks")
    finished(pop.enqueue([3]))
    states = [record.args[-1] for record in caplog.records if record.name == "django.tasks"]
    assert (states, order) == (["FAILED", "RUNNING", "SUCCESSFUL"], [None, 2])


def test_failures(waybill_mesh):
    waybill_mesh.serve(waybill.django.app)
    retried = finished(flaky.enqueue(1))
    assert (retried.return_value, retried.attempts) == ([2, retried.id], 2)
    assert [error.exception_class for error in retried.errors] == [Declined]
    failed = finished(flaky.enqueue(2))
    assert (failed.status, [e.exception_class for e in failed.errors], failed.args) == ("FAILED", [Declined] * 2, [2])
    assert [("first line" in e.traceback, "in flaky" in e.traceback) for e in failed.errors] == [
        (True, False),
        (True, True),
    ]
    assert failed.enqueued_at <= failed.started_at <= failed.finished_at
    waiting = flaky.using(queue_name="patient").enqueue(1)
    until(lambda: fetched(waiting).errors)
    waiting = fetched(waiting)
    assert (waiting.status, waiting.args, waiting.started_at >= waiting.enqueued_at) == ("READY", [1], True)
    for kind, error in ("large", "the limit"), ("inexact", "total"):
        result = finished(unkept.enqueue(kind))
        assert (result.status, result.attempts) == ("FAILED", 1)
        assert error in result.errors[-1].traceback


def test_values_are_converted_as_django_does(waybill_mesh):
    waybill_mesh.serve(waybill.django.app)
    enqueued = convert.enqueue("tuple", value=(b"a", {"b": (Color.RED,)}))
    result, want = finished(enqueued), ["a", {"b": ["red"]}]
    assert (result.return_value, result.kwargs["value"], enqueued.kwargs["value"]) == ([1, [2, "x"]], want, want)
    assert order == [want]
    assert finished(convert.enqueue("keys")).return_value == {"1": "red"}
    failed = finished(convert.enqueue("time"))
    assert (failed.status, failed.attempts, [e.exception_class for e in failed.errors]) == ("FAILED", 1, [TypeError])


def test_deferral_and_priority(waybill_mesh):
    pytest.raises(InvalidTask, group.using, priority=1).match("concurrent")
    pytest.raises(InvalidTask, add.using(queue_name="narrow", priority=-4).using, priority=-5).match("max_priority")
    due = timezone.now() + timedelta(seconds=2)
    deferred = flaky.using(run_after=due).enqueue(0)
    results = [add.using(queue_name="slow", priority=p).enqueue(p, 0) for p in (-100, -1, 100, 0)]
    waybill_mesh.serve(waybill.django.app)
    assert [finished(result).task.priority for result in results] == [-100, -1, 100, 0]
    assert (order, finished(deferred).started_at >= due) == ([100, 0, -1, -100], True)


def test_progress_and_cancellation(waybill_mesh):
    waiting, running = hold.enqueue("a"), hold.enqueue("b")
    default_task_backend.cancel(waiting.id)
    waybill_mesh.serve(waybill.django.app)
    assert until(lambda: asyncio.run(default_task_backend.aget_progress(running.id))) == {"holding": "b"}
    assert (fetched(running).status, fetched(running).args) == ("RUNNING", ["b"])
    asyncio.run(default_task_backend.acancel(running.id))
    assert until(lambda: order) == [True]
    for result in map(fetched, (waiting, running)):
        assert (result.status, result.errors[0].exception_class) == ("FAILED", waybill.MessageCancelled)


def test_groups_and_signatures(waybill_mesh):
    waybill_mesh.serve(waybill.django.app)
    for result, expected in (
        (group.enqueue(1, "a"), "a"),
        (group.enqueue(1, tenant=7), "7"),
        (group.enqueue(1), "public"),
        (variadic.enqueue(1, 2, 2**64 - 1, c=None), [1, 2, [2**64 - 1], {"c": None}]),
        (variadic.enqueue(1, a=2), [1, 0, [], {"a": 2}]),
        (injected.enqueue("a"), ["session", "a"]),
    ):
        stored = finished(result)
        assert (stored.return_value, stored.args, stored.kwargs) == (expected, result.args, result.kwargs)


def test_worker_hands_back_arguments_of_other_versions(waybill_mesh):
    app = waybill.django.app
    waybill_mesh.serve(app)

    def run(task, payload):
        to = waybill.Job("site.slow", "site", f"site.{task.module_path}")
        return json.loads(app.client.publish(to, json.dumps(payload)).handle.result(TIMEOUT))["return_value"]

    assert run(add, {"a": "x", "b": "y"}) == run(add, {"a": "x", "b": "y", "*": {"positional": ["b", "a"]}}) == "xy"
    for target, payload, name in (
        (add, {"a": 1, "b": 2, "locale": "de"}, "locale"),
        (add, {"a": 1, "renamed": 2, "*": {"positional": ["a", "renamed"]}}, "renamed"),
        (add, {"a": 1}, "'b'"),
        (group, {"number": 1, "locale": "de"}, "locale"),
    ):
        status = pytest.raises(waybill.MessageDead, run, target, payload).value.status
        assert (status.reason, status.attempt, status.started_at) == ("incompatible", 1, None)
        assert name in status.error
    assert pytest.raises(waybill.MessageDead, run, add, [1, 2]).value.status.reason == "rejected"


def test_outbox_follows_transactions_without_relay(waybill_mesh):
    waybill_mesh.serve(waybill.django.get_app("outbox"))
    enqueue = add.using(backend="outbox").enqueue
    with transaction.atomic():
        with transaction.atomic():
            rolled_back = enqueue(1, 0)
            transaction.set_rollback(True)
        cancelled, committed = enqueue(2, 0), enqueue(3, 0)
        task_backends["outbox"].cancel(cancelled.id)
        assert (fetched(cancelled).status, fetched(committed).status) == ("FAILED", "READY")
        pytest.raises(TaskResultDoesNotExist, rolled_back.refresh)
    assert (finished(committed).return_value, finished(cancelled).status, order) == (3, "FAILED", [3])


@pytest.mark.parametrize("value", [b"\xff", {1}, {1: 2}, [timezone.now()], float("nan"), "\ud800", object()], ids=ascii)
def test_inexact_arguments_are_refused(value):
    refusal = pytest.raises(TypeError, hold.enqueue, value)
    assert (refusal.value.code, refusal.match("nothing was sent: name")) == (waybill.Code.INVALID_ARGS, True)


def test_invalid_arguments_are_refused():
    pytest.raises(TypeError, add.enqueue, 1).match("missing a required argument: 'b'")
    pytest.raises(TypeError, group.enqueue, 1, {"id": 1}).match("tenant: a group must be")
    pytest.raises(TypeError, injected.using(queue_name="fifo").enqueue, "a").match("by keyword")


@pytest.mark.parametrize(
    "options",
    [
        {"outbx": "default"},
        {"outbox": "missing"},
        {"application": "a.b"},
        {"queue_options": {"other": {}}},
        {"queue_options": {"default": {"priority_field": "rank"}}},
        {"queue_options": {"default": {"group_field": "tenant", "max_priority": 5}}},
    ],
)
def test_invalid_options_are_refused(options):
    pytest.raises(ImproperlyConfigured, waybill.django.Backend, "other", {"OPTIONS": {"application": "a"} | options})


def test_large_arguments_and_return_value_use_blobs(waybill_mesh, tmp_path):
    text, options = "x" * 2_000_000, {"application": "large", "blobs": tmp_path}
    with override_settings(TASKS={"default": BACKEND | {"OPTIONS": options}}):
        result = add.get_result(add.enqueue(text, "y").id)
        assert [len(argument) for argument in result.args] == [2_000_000, 1]
        waybill_mesh.serve(waybill.django.get_app())
        until(lambda: result.refresh() or result.is_finished)
        assert len(result.return_value) == 2_000_001


@pytest.mark.parametrize(
    ("overrides", "is_logged"),
    [({}, False), ({"DEBUG": True}, True), ({"LOGGING": {"version": 1, "disable_existing_loggers": False}}, True)],
)
def test_each_attempt_is_logged_only_on_request(monkeypatch, overrides, is_logged):
    logger = logging.getLogger("django.tasks")
    logger.setLevel(logging.NOTSET)
    with monkeypatch.context() as patch, override_settings(**overrides):
        patch.setattr(logging.getLogger(), "handlers", [])  # as in a worker
        waybill.django.get_app()
    assert (logger.isEnabledFor(logging.INFO), logger.isEnabledFor(logging.ERROR)) == (is_logged, True)


def test_application_is_named_after_project(monkeypatch):
    with override_settings(TASKS={"default": BACKEND, "bulk": BACKEND}):
        pytest.raises(ImproperlyConfigured, waybill.django.get_app).match("'application'")
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "blog.settings.production")
        assert [waybill.django.get_app(alias).name for alias in ("default", "bulk")] == ["blog", "blog-bulk"]


def test_worker_refuses_default_name_that_many_projects_have(monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "config.settings.production")
    with override_settings(TASKS={"common": BACKEND, "chosen": BACKEND | {"OPTIONS": {"application": "config"}}}):
        pytest.raises(ImproperlyConfigured, waybill.django.get_app, "common").match("'application' .* or to 'config-")
        assert [[fault.id for fault in backend.check()] for backend in task_backends.all()] == [["waybill.W001"], []]
        assert waybill.django.get_app("chosen").name == "config"


def test_worker_refuses_group_field_that_no_task_has(monkeypatch):
    monkeypatch.setattr("waybill.django._backend._tasks", {"group": group})  # the task variadic accepts any name
    options = {"application": "typo", "queue_options": {"default": {"group_field": "tennant"}}}
    with override_settings(TASKS={"default": BACKEND | {"OPTIONS": options}}):
        pytest.raises(ImproperlyConfigured, waybill.django.get_app).match("tennant")
