"""A Django site in one file. It connects at import time, which with `--preload` is before the fork."""

import json
import os

import django
from django.conf import settings

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "waybill.django.Backend", "QUEUES": ["web"]}},
)
django.setup()

import jobs
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.tasks import task
from django.urls import path

import waybill

client = waybill.connect_sync(os.environ["WAYBILL_NATS"])
jobs.app.client.publish(waybill.Topic("started"), "")


@task(queue_name="web")
def unserved():
    pass


def query():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")


def blocking(request):
    query()
    response = publishing(request)
    query()
    return response


def publishing(request):
    client.publish(waybill.Queue("web", "requests"), "")
    status = unserved.get_result(unserved.enqueue().id).status
    return HttpResponse(json.dumps([status, jobs.pid.enqueue().result(170)]))


async def awaiting(request):
    await client.aio.publish(waybill.Queue("web", "requests"), "")
    status = (await unserved.aget_result((await unserved.aenqueue()).id)).status
    return HttpResponse(json.dumps([status, await (await jobs.pid.enqueue_async()).result_async(170)]))


urlpatterns = [path(view.__name__, view) for view in (blocking, publishing, awaiting)]
wsgi, asgi = get_wsgi_application(), get_asgi_application()
