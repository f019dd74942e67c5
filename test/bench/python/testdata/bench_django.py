"""Django's tasks on Waybill. This module is also the project's settings."""

import os

import django
from driver import SMALL, drain, record

DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
TASKS = {"default": {"BACKEND": "waybill.django.Backend", "OPTIONS": {"application": "bench", "imports": [__name__]}}}
os.environ["DJANGO_SETTINGS_MODULE"] = __name__

from django.tasks import default_task_backend, task

import waybill


@task
def job(payload: str) -> None:
    record()


def jobs(items: int) -> float:
    django.setup()
    # Publishing copies of a task's message fills the queue several times faster than `enqueue` does.
    data = default_task_backend._status(job.enqueue(SMALL).id, payload=True).payload
    copy = waybill.Message(waybill.Job("bench.default", "bench", f"bench.{job.module_path}"), data, priority=100)
    default_task_backend._app.client.publish_many([copy] * (items - 1))
    return drain(["waybill", "worker", "waybill.django:app"], items)
