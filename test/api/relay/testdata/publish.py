"""Runs the transactions that sdk_test.go describes. Arguments: DRIVER URL TRACEPARENT."""

import asyncio
import contextlib
import json
import sys
from urllib.parse import urlsplit

from opentelemetry import context, propagate

import waybill

driver, url, traceparent = sys.argv[1:]
context.attach(propagate.extract({"traceparent": traceparent}))
JOB, QUEUE = waybill.Job("default", "shop", "mail::send"), waybill.Queue("e", "r")


class Rollback(Exception):
    pass


async def expect(code, publishing):
    try:
        await publishing
    except waybill.WaybillError as error:
        assert error.code == code, error
    else:
        raise AssertionError(f"got no error, want {code}")


async def publish_sync(*arguments, **options):
    return waybill.publish_tx(*arguments, **options)


async def scenario(transaction, publish):
    async with transaction(autocommit=True) as outside:
        await expect("INVALID_ARGS", publish(outside, QUEUE, "outside a transaction"))
    with contextlib.suppress(Rollback):
        async with transaction() as tx:
            await publish(tx, QUEUE, "rolled back")
            raise Rollback
    async with transaction() as tx:
        await expect("INVALID_ARGS", publish(tx, JOB, "NaN"))
        await expect("RESERVED_HEADER", publish(tx, JOB, "", headers={"Nats-X": "1"}))
        if publish is not publish_sync:
            await expect("INVALID_ARGS", publish_sync(tx, QUEUE, "not awaited"))
        print(await publish(tx, JOB, json.dumps(driver), receipt="r-1", unique_key=driver, replace=True))
        await publish(tx, QUEUE, b"\0\xff\\", group="g", priority=7, headers={"note": "ü\"'%s"}, delay=0.001, ttl=3600)
        await publish(tx, waybill.Topic("orders.created"), "", dedup_id=driver)


@contextlib.asynccontextmanager
async def dbapi(autocommit=False):
    connection = __import__(driver).connect(url)
    connection.autocommit = autocommit
    with contextlib.closing(connection) if autocommit else connection, connection.cursor() as cursor:
        yield cursor


@contextlib.asynccontextmanager
async def django(autocommit=False):
    from django.db import connection, transaction

    with contextlib.nullcontext() if autocommit else transaction.atomic(), connection.cursor() as cursor:
        yield cursor


@contextlib.asynccontextmanager
async def psycopg_async(autocommit=False):
    import psycopg

    async with await psycopg.AsyncConnection.connect(url, autocommit=autocommit) as connection:
        yield connection


@contextlib.asynccontextmanager
async def asyncpg(autocommit=False):
    import asyncpg

    async with (
        asyncpg.create_pool(url, min_size=1, max_size=2) as pool,
        pool.acquire() as connection,
        connection.transaction(),
    ):
        yield pool if autocommit else connection


if driver == "django":
    from django.conf import settings

    u = urlsplit(url)
    database = {"NAME": u.path[1:], "USER": u.username, "PASSWORD": u.password, "HOST": u.hostname, "PORT": u.port}
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}})

if driver in ("psycopg-async", "asyncpg"):
    asyncio.run(scenario(asyncpg if driver == "asyncpg" else psycopg_async, waybill.publish_tx_async))
else:
    # The scenario never suspends with these drivers, so it runs without an event loop, which Django would refuse.
    with contextlib.suppress(StopIteration):
        scenario(django if driver == "django" else dbapi, publish_sync).send(None)
