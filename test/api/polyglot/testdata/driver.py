"""The driver of the Python SDK. See README.md.

By default it uses `Client` and `async def` handlers. With the argument `sync` it uses `SyncClient` and `def` handlers,
and each command's coroutine runs on a thread of its own, without an event loop.
"""

import asyncio
import ctypes
import inspect
import json
import os
import signal
import sys
import threading
import time
from datetime import UTC, datetime

from opentelemetry import context, trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

import waybill

IS_SYNC = sys.argv[1:] == ["sync"]
POLL_SECONDS = 0.01

client = None
workers = {}
output_lock = threading.Lock()
releases = {}


def emit(event, **fields):
    with output_lock:
        print(json.dumps({"event": event, **fields}), flush=True)


def released(name):
    return releases.setdefault(name, threading.Event())


async def resolved(value):
    return await value if inspect.isawaitable(value) else value


def run_without_loop(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise RuntimeError("a blocking call has suspended")


def pick(fields, *names):
    """Return the named fields as options, with durations in seconds."""
    options = {name: fields[name] for name in names if name in fields}
    return {k.removesuffix("_ms"): v / 1000 if k.endswith("_ms") else v for k, v in options.items()}


def subscription_options(command):
    options = pick(command["options"], *command["options"])
    return options | {"retention": "forever"} if options.get("retention", 0) < 0 else options


def publish_options(message):
    options = pick(message, "headers", "dedup_id", "delay_ms", "ttl_ms", "group", "priority", "receipt")
    options |= pick(message, "unique_key", "replace")
    for name, seconds in pick(message, "deliver_at_ms", "expires_at_ms").items():
        options[name] = datetime.fromtimestamp(seconds, UTC)
    return options


def destination(to):
    if "route" in to:
        return waybill.Queue(**to)
    return waybill.Topic(to["topic"]) if "topic" in to else waybill.Job(**to)


def message_of(fields):
    return waybill.Message(destination(fields["to"]), fields.get("data", ""), **publish_options(fields))


def reply_of(result):
    if isinstance(result, waybill.WaybillError):
        return {"code": result.code, "error": str(result)}
    return result._asdict()


def print_spans():
    from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

    class Printer(SpanProcessor):
        def on_end(self, span):
            emit(
                "span",
                name=span.name,
                kind=span.kind.name.lower(),
                trace_id=f"{span.context.trace_id:032x}",
                span_id=f"{span.context.span_id:016x}",
                parent_id=f"{span.parent.span_id:016x}" if span.parent else "",
                links=[f"{link.context.span_id:016x}" for link in span.links],
                failed=not span.status.is_ok,
                attributes=dict(span.attributes),
            )

    provider = TracerProvider()
    provider.add_span_processor(Printer())
    trace.set_tracer_provider(provider)


async def connect(command):
    global client
    if command.get("tracing"):
        print_spans()
    options = pick(command, "name", "namespace", "drain_timeout_ms", "liveness_timeout_ms")
    auth = waybill.Auth(**pick(command, "nkey", "ca"))
    open_client = waybill.connect_sync if IS_SYNC else waybill.connect
    client = await resolved(open_client(command["url"], auth=auth, **options))


async def publish(command):
    to, data, options = command["to"], command["data"], publish_options(command)
    if "name" in to:
        return reply_of(await resolved(client.scoped(to["execution"]).publish(to["name"], data, **options)))
    return reply_of(await resolved(client.publish(destination(to), data, **options)))


async def publish_many(command):
    messages = []  # an invalid message cannot be constructed, so its error takes its place
    for message in command["messages"]:
        try:
            messages.append(message_of(message))
        except waybill.WaybillError as error:
            messages.append(error)
    try:
        results = iter(await resolved(client.publish_many(m for m in messages if isinstance(m, waybill.Message))))
    except waybill.BatchError as error:
        results = iter(error.results)
    return {"results": [reply_of(next(results) if isinstance(m, waybill.Message) else m) for m in messages]}


async def subscribe(command):
    handler, options = make_handler(command["ref"]), subscription_options(command)
    match command["kind"]:
        case "work":
            worker = client.work(command["execution"], command["route"], handler, **options)
        case "work_all":
            worker = client.work_all(command["route"], handler, **options)
        case "observe" | "listen" as kind:
            worker = getattr(client, kind)(command["topic"], handler, **options)
        case "observe_function":
            worker = client.observe_function(command["topic"], command["namespace"], command["function"], **options)
        case "scoped":
            scoped = client.scoped(command["execution"])
            worker = scoped.subscribe(command["name"], command["subscriber"], handler, **options)
    workers[command["ref"]] = await resolved(worker)


async def handle(command):
    handler, options = make_handler(command["ref"]), pick(command, "concurrency")
    worker = client.handle(command["namespace"], command["function"], handler, **options)
    workers[command["ref"]] = await resolved(worker)


async def stop(command):
    await resolved(workers[command["ref"]].stop())


async def define(command):
    return {"changed": await resolved(client.define(command["queue"], **subscription_options(command)))}


async def status_reply(pending):
    status = await resolved(pending)
    routes = {name: [r.published, r.acknowledged, r.dead] for name, r in status.routes.items()}
    return {"state": status.state, "routes": routes}


async def status(command):
    return await status_reply(client.execution_status(command["execution"]))


async def wait(command):
    return await status_reply(client.wait_execution(command["execution"], **pick(command, "timeout_ms")))


async def close(command):
    options = {name: message_of(fields) for name, fields in pick(command, "final", "on_end").items()}
    return await status_reply(client.close_execution(command["execution"], **options))


async def cancel(command):
    return await status_reply(client.cancel_execution(command["execution"]))


async def call(command):
    output = client.call(command["namespace"], command["function"], command["input"], **pick(command, "timeout_ms"))
    return {"output": (await resolved(output)).decode()}


COMMANDS = {f.__name__: f for f in (connect, publish, publish_many, subscribe, handle, stop, define, call)}
COMMANDS |= {f.__name__: f for f in (status, wait, close, cancel)}


async def run(command):
    if "traceparent" in command:
        context.attach(TraceContextTextMapPropagator().extract(command))
    try:
        return await COMMANDS[command["op"]](command) or {}
    except waybill.WaybillError as error:
        return reply_of(error)
    except Exception as error:
        return {"code": "INTERNAL", "error": repr(error)}


async def wait_for_release(name, argument):
    while not released(name).is_set():
        if IS_SYNC:
            argument.wait_cancelled(POLL_SECONDS)
            argument.raise_if_cancelled()
        else:
            await asyncio.sleep(POLL_SECONDS)


async def obey(ref, argument):
    instruction = argument.json()
    if "outcome" in instruction:
        instruction = {"do": "ok", "name": "{id}/{outcome}/{sequence}".format(**instruction)}
    name, fields = instruction["name"], {"ref": ref, "name": instruction["name"]}
    if (span := trace.get_current_span().get_span_context()).is_valid:
        fields["trace_id"] = f"{span.trace_id:032x}"
    if delivery := argument.job if isinstance(argument, waybill.Call) else argument:
        for key in "id", "execution", "attempt", "max_retries", "group", "priority", "receipt":
            fields[key] = getattr(delivery, key)
        fields["header"] = delivery.headers.get("x-test", "")
    attempt = fields.get("attempt", 0)
    emit("start", **fields)
    try:
        for message in instruction.get("emit", ()):
            for _ in range(message.get("copies", 1)):
                delivery.emit(message["route"], message["data"] * message.get("repeat", 1), **publish_options(message))
    except waybill.WaybillError as error:
        fields["result"] = reply_of(error)
    if instruction["do"].startswith("compute"):
        ctypes.PyDLL(None).usleep(instruction["delay_ms"] * 1000)  # keeps the GIL
    match instruction["do"]:
        case "sleep":
            await resolved((time if IS_SYNC else asyncio).sleep(instruction["delay_ms"] / 1000))
        case "fail" if attempt <= instruction.get("times", 0):
            raise OSError("no luck")
        case "reject":
            raise waybill.Reject("never")
        case "retry_after" if attempt == 1:
            raise waybill.RetryAfter(instruction["delay_ms"] / 1000, "no luck")
        case "snooze" if not released(name).is_set():
            raise waybill.Snooze(instruction["delay_ms"] / 1000)
        case "hold" | "compute_hold":
            try:
                await wait_for_release(name, argument)
            except (asyncio.CancelledError, waybill.Cancelled):
                emit("cancelled", **fields)
                raise
        case "late" if attempt == 1 and not IS_SYNC:
            try:
                await wait_for_release(name, argument)
            except asyncio.CancelledError:
                await wait_for_release(name, argument)
        case "late" | "block" if attempt == 1:
            released(name).wait()
        case "command":
            fields["result"] = await run(instruction["command"])
    emit("end", **fields)
    return argument.data


def make_handler(ref):
    async def async_handler(argument):
        return await obey(ref, argument)

    def sync_handler(argument):
        return run_without_loop(obey(ref, argument))

    return sync_handler if IS_SYNC else async_handler


async def answer(command):
    emit("reply", seq=command["seq"], **await run(command))


def read_commands(start):
    """Read on a thread, so that `release` works while a handler blocks the event loop."""
    for line in open(0, "rb", closefd=False):
        command = json.loads(line)
        if command["op"] == "release":
            released(command["name"]).set()
            emit("reply", seq=command["seq"])
        else:
            start(answer(command))
    os.kill(os.getpid(), signal.SIGTERM)


async def main():
    loop, terminated = asyncio.get_running_loop(), asyncio.Event()
    loop.add_signal_handler(signal.SIGTERM, terminated.set)

    def start(coroutine):
        if IS_SYNC:
            threading.Thread(target=run_without_loop, args=[coroutine], daemon=True).start()
        else:
            asyncio.run_coroutine_threadsafe(coroutine, loop)

    threading.Thread(target=read_commands, args=[start], daemon=True).start()
    await terminated.wait()
    if client:
        await resolved(client.close())


asyncio.run(main())
