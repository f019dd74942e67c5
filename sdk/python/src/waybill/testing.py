"""Tools for testing an application: a temporary mesh, and a way to call a handler without one."""

import asyncio
import contextlib
import contextvars
import dataclasses
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Self, Unpack

from waybill._application import _app, _background, _setup
from waybill._application._app import App
from waybill._application._blobs import Blobs
from waybill._application._declared import Declared, Owner
from waybill._application._results import Results
from waybill._application._setup import override_setup
from waybill._application._stage import StageHandler
from waybill._client import _execution
from waybill._client._client import connect_sync
from waybill._client._consumer import Unencodable
from waybill._client._execution import ExecutionCounts, ExecutionStatus
from waybill._client._recording import RECORDER
from waybill._client._transaction import new_message_id
from waybill._wire import _typed
from waybill._wire._delivery import Delivery
from waybill._wire._errors import Code, WaybillError, invalid
from waybill._wire._message import Confirmation, Job, Message, PublishOptions, Queue, Signal, Topic
from waybill._worker import _groups, _logging

__all__ = ["Mesh", "Recorded", "RecordedStart", "Recording", "call", "call_async", "override_setup"]


_START_TIMEOUT = 120
_POLL_INTERVAL = 0.02
_NO_BLOBS = Blobs(None)


class Mesh:
    """A real, empty mesh for the duration of a `with` block. The pytest fixture `waybill_mesh` provides one.

    Meanwhile, every `App` of this process uses it, and WAYBILL_NATS names it for child processes. The variables with
    another mesh's credentials are unset. It runs the program that WAYBILL_PROGRAM names, or else `waybill` from PATH,
    and raises UNAVAILABLE if that fails.
    """

    url: str
    """The NATS URL."""
    http_url: str
    """The URL of the console and the HTTP API."""

    def __enter__(self) -> Self:
        if not (program := shutil.which(_typed.environment("WAYBILL_PROGRAM") or "waybill")):
            raise WaybillError(Code.UNAVAILABLE, "waybill was not found: add it to PATH or set WAYBILL_PROGRAM")
        with contextlib.ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="waybill-")))
            flags = [f"--data={directory / 'data'}", "--listen=127.0.0.1:0", "--http=127.0.0.1:0", "--sync=2m"]
            environment = {k: v for k, v in os.environ.items() if not k.startswith(("WAYBILL_", "NATS_"))}
            with (log := directory / "log").open("wb") as output:
                process = subprocess.Popen([program, "up", *flags], stdout=output, stderr=output, env=environment)
            stack.callback(process.wait)
            stack.callback(process.kill)
            deadline = time.monotonic() + _START_TIMEOUT
            while not (urls := re.search(r"NATS (nats://\S+), HTTP (http://\S+),", text := log.read_text("utf-8"))):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise WaybillError(Code.UNAVAILABLE, f"failed to start a temporary mesh: {text}")
                time.sleep(_POLL_INTERVAL)
            self.url, self.http_url = urls[1], urls[2]
            names = [k for k in os.environ if k.startswith("NATS_") or k in ("WAYBILL_NATS", "WAYBILL_USER")]
            stack.callback(self._leave, {name: os.environ.pop(name) for name in names})
            os.environ["WAYBILL_NATS"] = self.url
            _app.TEST_URLS.append(self.url)
            _disconnect_apps()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        self._stack.close()

    def serve(self, app: App) -> None:
        """Run the handlers of an application in this process until the mesh ends, so that mocks apply to them.

        It first runs their set-up hooks, and raises UNAVAILABLE if one fails.
        """
        _logging.add_fields()
        client = self._stack.enter_context(connect_sync(self.url, namespace=app.name, drain_timeout=1))
        handlers = _groups.select(app)
        _groups.serve(app, client, [_groups.Local(handlers, _groups.default_local_size(handlers))])

    def _leave(self, previous: dict[str, str]) -> None:
        _app.TEST_URLS.remove(self.url)
        os.environ.pop("WAYBILL_NATS", None)
        os.environ.update(previous)
        _disconnect_apps()


def _disconnect_apps() -> None:
    for app in list(_app.APPS):
        if core := app._connector.detach():
            core.begin_close()
            core.closed.result()


@dataclasses.dataclass
class Recorded:
    """A message or a signal that a handler has sent."""

    name: str
    """The name of the job, stage, topic or signal. It includes the application's name if that is another one."""
    value: Any
    """The decoded arguments, the signal's value, or the bytes of a message for which no `App` declares a handler."""
    execution: str = ""
    """The run of a signal, or of a message from `StageHandler.enqueue`."""
    options: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The options that were set, such as `delay`."""


@dataclasses.dataclass
class RecordedStart:
    """A run that a handler has started."""

    execution: str
    inputs: list[Recorded]
    final: Recorded | None = None
    options: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The `RunOptions` that were set, except `execution`."""


@dataclasses.dataclass
class Recording[R]:
    """What a handler has done, in order."""

    result: R
    emitted: list[tuple[Any, ...]]
    """The stage's name and the decoded arguments of each follow-up, or the route and the bytes if it is not a stage.
    The message of an `after` block has a third element, which lists the follow-ups of the block in the same way.
    For a message that waits for a signal, the third element is the tuple `(name, timeout)`, followed by True
    if it peeks."""
    progress: list[Any]
    enqueued: list[Recorded] = dataclasses.field(default_factory=list)
    """The messages for jobs and stages."""
    started: list[RecordedStart] = dataclasses.field(default_factory=list)
    signals: list[Recorded] = dataclasses.field(default_factory=list)
    published: list[Recorded] = dataclasses.field(default_factory=list)
    """The messages for topics."""
    state: Any = None
    """The latest value of `set_state`."""


class _Recorder:
    """Adds what a handler would send to a recording, and replies in place of the mesh."""

    def __init__(self, app: Owner) -> None:
        self.recording: Recording[Any] = Recording(None, [], [])
        self._app = app

    def publish(self, message: Message) -> Confirmation:
        recorded, to = self._describe(message), message.to
        recorded.execution = to._shard_key if isinstance(to, Queue) else ""
        (self.recording.published if isinstance(to, Topic) else self.recording.enqueued).append(recorded)
        return Confirmation(new_message_id(), duplicate=False, listeners=0, broker="", durability="none")

    def signal(self, execution: str, request: Mapping[str, object]) -> ExecutionStatus:
        fields = json.loads(json.dumps(request))
        self.recording.signals.append(Recorded(fields.pop("name"), fields.pop("value"), execution, fields))
        status = {"execution": execution, "state": "running", "finished": False}
        counts = {field.name: 0 for field in dataclasses.fields(ExecutionCounts)}
        return _execution._decode({**counts, **status, "started_at": datetime.now(UTC).isoformat()})

    def start(
        self, execution: str, inputs: Sequence[Message], final: Message | None, options: Mapping[str, object]
    ) -> None:
        messages, last = [self._describe(message) for message in inputs], self._describe(final) if final else None
        self.recording.started.append(RecordedStart(execution, messages, last, _set({**options, "execution": None})))

    def _describe(self, message: Message) -> Recorded:
        to, value = message.to, message.data
        name = to._function or to.name.rpartition("/")[2]
        kind = {Job: "job", Queue: "stage"}.get(type(to))
        for app in self._app, *_app.APPS:
            key = f"{kind} {name.removeprefix(f'{app.name}.')}"
            if (handler := (app._handlers | app._external).get(key)) and handler._full_name == name:
                name, value = handler.name if app.name == self._app.name else name, handler._decode(message.data)
                break
        return Recorded(name, value, options=_set(message._options))


def _set(options: Mapping[str, object]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value is not None}


@contextlib.contextmanager
def _record(app: Owner) -> Iterator[Recording[Any]]:
    _background.install()  # passes the recorder on to threads
    recorder = _Recorder(app)
    with RECORDER.set(recorder):
        yield recorder.recording


class _RecordingDelivery(Delivery):
    def __init__(
        self,
        recording: Recording[Any],
        handler: Declared[..., Any, Any],
        args: tuple[object, ...],
        kwargs: dict[str, Any],
    ) -> None:
        self.results: Results[Any] | None = None
        if name := handler._types().results_parameter:
            args, kwargs = (), handler._signature.bind_partial(*args, **kwargs).arguments
            self.results = kwargs.pop(name, None)
            if not isinstance(self.results, Results):
                raise invalid(f"invalid argument {name} for the {handler._key}: pass waybill.Results([...])")
        super().__init__(handler._encode(args, kwargs))
        self.recording = recording
        self._block = contextvars.ContextVar("waybill.block", default=self.recording.emitted)
        self._handler = handler
        self._on_progress = lambda value: self.recording.progress.append(json.loads(value))
        if isinstance(handler, StageHandler):
            self.execution, self.route = "test", handler._full_name
        else:
            self._function = handler._full_name
        _logging.add_fields()

    def emit(self, route: str, data: bytes | str, **options: Unpack[PublishOptions]) -> None:
        self._block.get().append(self._describe(route, data, options))

    def _set_state(self, data: bytes) -> None:
        self.recording.state = json.loads(data)

    @contextlib.contextmanager
    def _join(self, route: str, data: bytes, options: PublishOptions, signal: Signal | None = None) -> Iterator[None]:
        members: list[tuple[Any, ...]] = []
        held, entered = self._describe(route, data, options), self._block.set(members)
        try:
            yield
        finally:
            self._block.reset(entered)
        self._block.get().append((*held, signal[: 3 if signal.peek else 2] if signal else members))

    def _describe(self, route: str, data: bytes | str, options: PublishOptions) -> tuple[str, Any]:
        if not self.route:
            super().emit(route, data, **options)  # raises for a job
        app, body = self._handler._app, Message(Queue(self.execution, route), data, **options).data
        stage = next((h for h in (app._handlers | app._external).values() if h._queue == f"*/{route}"), None)
        return (stage.name, stage._decode(body)) if stage else (route, body)

    def finish(self, output: bytes | Unencodable) -> Recording[Any]:
        if isinstance(output, Unencodable):
            raise invalid(f"the result of the {self._handler._key} cannot be encoded: {output.reason}")
        self.recording.result = self._handler._decode_result(output)
        return self.recording


def call[**P, R](handler: Declared[P, Any, R], /, *args: P.args, **kwargs: P.kwargs) -> Recording[R]:
    """Run a job or stage once without a mesh, through its codec and middleware. Its exception passes through.

    What the handler and its threads and tasks enqueue, start, signal or publish is validated and recorded instead of
    being sent. Any other request, such as `Handle.result`, raises UNSUPPORTED. The methods that end in `_tx` use their
    transaction as usual.

    A stage runs in the execution `test`. An `async def` handler gets a new event loop. A `def` set-up hook runs once
    per process, and an `async def` one again once its event loop has closed. `override_setup` replaces either.
    Pass `waybill.Results([...])` for such a parameter. The blob store is not used.
    """
    if handler._is_async:
        return asyncio.run(call_async(handler, *args, **kwargs))
    with _record(handler._app) as recording:
        if pending := _setup.begin(handler._hook):
            asyncio.run(pending)
        delivery = _RecordingDelivery(recording, handler, args, kwargs)
        return delivery.finish(handler._run(delivery, _NO_BLOBS, delivery.results))


async def call_async[**P, R](handler: Declared[P, Any, R], /, *args: P.args, **kwargs: P.kwargs) -> Recording[R]:
    """Like `call`, but an `async def` handler runs on the current event loop."""
    with _record(handler._app) as recording:
        if pending := _setup.begin(handler._hook):
            await pending
        delivery = _RecordingDelivery(recording, handler, args, kwargs)
        if handler._is_async:
            return delivery.finish(await handler._run_async(delivery, _NO_BLOBS, delivery.results))
        return delivery.finish(handler._run(delivery, _NO_BLOBS, delivery.results))
