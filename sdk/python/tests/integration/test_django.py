"""The backend for `django.tasks`."""

from datetime import timedelta

import django
import pytest
from conftest import until
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

OPTIONS = {"queue_options": {"slow": {"max_priority": 200, "queue_concurrency": 1, "max_retries": 2, "backoff": 0.01}}}
BACKEND = {"BACKEND": "waybill.django.Backend", "QUEUES": ["default", "slow"], "OPTIONS": OPTIONS}
settings.configure(TASKS={"default": BACKEND})
django.setup()

from django.tasks import signals, task
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch

import waybill.django

order = []


class Declined(Exception):
    pass


@task
async def add(a, b):
    order.append(a)
    return a + b


@task(takes_context=True, queue_name="slow")
def flaky(context, failures):
    if context.attempt <= failures:
        raise Declined("first line\nSecond: line")
    return [context.attempt, context.task_result.id]


@task
def oversized():
    return "x" * (1 << 20)


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def test_results(waybill_mesh):
    seen = []

    def record(task_result, **_):
        seen.append(task_result.status)

    for signal in signals.task_enqueued, signals.task_started, signals.task_finished:
        signal.connect(record)
    result = add.enqueue(1, b=2)
    assert (add.get_result(result.id).status, result.attempts, len(result.id) < 64) == ("READY", 0, True)
    assert add.get_result(result.id).args is None
    waybill_mesh.serve(waybill.django.app)
    assert (finished(result).return_value, seen) == (3, ["READY", "RUNNING", "SUCCESSFUL"])
    assert (add.get_result(result.id).args, add.get_result(result.id).kwargs) == ([1], {"b": 2})
    text = "x" * (200 << 10)
    assert finished(add.enqueue(text, "")).return_value == text  # the arguments do not fit too
    assert timedelta(0) <= result.finished_at - result.enqueued_at < timedelta(minutes=5)
    retried = finished(flaky.enqueue(1))
    assert (retried.return_value, retried.attempts) == ([2, retried.id], 2)
    failed = finished(flaky.enqueue(2))
    assert (failed.status, failed.errors[0].exception_class) == ("FAILED", Declined)
    large = finished(oversized.enqueue())
    assert large.status == "SUCCESSFUL"
    pytest.raises(ValueError, lambda: large.return_value).match("exceeds the limit")
    pytest.raises(TaskResultMismatch, flaky.get_result, result.id)
    for id in "nonsense", "A" * 22 + result.id[22:], result.id + "x":
        pytest.raises(TaskResultDoesNotExist, add.get_result, id)


def test_deferral_and_priority(waybill_mesh):
    order.clear()
    pytest.raises(InvalidTask, add.using, priority=1).match("max_priority")
    due = timezone.now() + timedelta(seconds=2)
    deferred = flaky.using(run_after=due).enqueue(0)
    results = [add.using(queue_name="slow", priority=p).enqueue(p, 0) for p in (-100, 100, 0)]
    waybill_mesh.serve(waybill.django.app)
    assert [finished(result).return_value for result in results] == [-100, 100, 0]
    assert (order, finished(deferred).finished_at >= due) == ([100, 0, -100], True)


@pytest.mark.parametrize("options", [{"outbx": "default"}, {"queue_options": {"other": {}}}])
def test_invalid_options_are_refused(options):
    pytest.raises(ImproperlyConfigured, waybill.django.Backend, "other", {"OPTIONS": options})


def test_invalid_arguments_are_not_retried(waybill_mesh):
    waybill_mesh.serve(waybill.django.app)
    result = finished(add.enqueue(1))
    assert (result.status, result.attempts) == ("FAILED", 1)
    assert "missing a required argument: 'b'" in result.errors[0].traceback
