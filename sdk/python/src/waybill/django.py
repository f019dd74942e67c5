"""A backend for `django.tasks`, which needs Django 6. See docs/how-to/django.md.

Set `"BACKEND": "waybill.django.Backend"` in `TASKS`, and run `waybill-worker waybill.django:app`.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import importlib
import inspect
import json
import re
import traceback
import uuid
from collections.abc import Iterator
from datetime import datetime, timezone
from typing import Any

import django
from django import db
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, TaskResultStatus, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TASK_MAX_PRIORITY, TASK_MIN_PRIORITY, Task, TaskContext, TaskError, TaskResult
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules
from django.utils.timezone import make_aware, make_naive, now

from waybill._application._app import App, Invocation, JobHandler, current_delivery
from waybill._client._consumer import MAX_RESULT_BYTES
from waybill._client._core import BlockingWaiter
from waybill._client._handle import MessageStatus
from waybill._client._transaction import publish_tx
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import Code, Reject, Snooze, WaybillError, check_returned, invalid
from waybill._wire._message import Job, PublishOptions
from waybill._wire._options import ConnectOptions, check_known

__all__ = ["Backend", "close_connections", "get_app"]

_OPTIONS = ConnectOptions.__optional_keys__ | {"url", "outbox", "imports", "queue_options"}
_PRIORITIES = TASK_MAX_PRIORITY - TASK_MIN_PRIORITY
_DEFAULT_RESULT_TTL = 24 * 3600
_MAX_QUEUE_NAME = 31  # Django requires the id of a result to be shorter than 64 characters
_RESULT_ID = re.compile(r"([\w-]{22})([0-9a-f]{9})\.(.+)", re.ASCII)
_EXCEPTION_LINE = re.compile(r"^([A-Za-z_][\w.]*)(?::|$)", re.MULTILINE)
_STATUSES = {
    "running": TaskResultStatus.RUNNING,
    "succeeded": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
}

# Django creates a backend for each thread, and a task is declared only once, so both are kept per process.
_apps: dict[tuple[str, str], App] = {}
_tasks: dict[str, Task[..., Any]] = {}  # by _digest


@contextlib.contextmanager
def close_connections(invocation: Invocation) -> Iterator[None]:
    """Treat a `def` handler like a request: discard the database connections that are broken or too old.

    The backend does this for its tasks. Pass it to `App.use` if another application uses Django's models.
    """
    db.reset_queries()
    db.close_old_connections()
    for connection in db.connections.all(initialized_only=True):
        # A persistent connection that the server has dropped would cost a healthy message an attempt.
        if connection.connection is not None and not connection.is_usable():
            connection.close()
    try:
        yield
    finally:
        db.close_old_connections()


class _Result(TaskResult):  # type: ignore[type-arg]  # generic only in the stubs
    __slots__ = ()

    @property
    def return_value(self) -> Any:
        return check_returned(super().return_value)  # raises if the value was not kept


class Backend(BaseTaskBackend):
    """Stores each task as a job whose function id is the task's module path.

    `OPTIONS` takes `url`, the `waybill.ConnectOptions` and these keys. Anything else raises `ImproperlyConfigured`.

    - `queue_options`: the `waybill.QueueOptions` of each queue. `result_ttl` defaults to one day. Task priorities need
      `max_priority` 200, which the queue `default` cannot have.
    - `outbox`: the alias of a PostgreSQL database. `enqueue` then inserts the task in the current transaction. The
      site needs `INSERT` and `SELECT` on the table `waybill_outbox`.
    - `imports`: modules that declare tasks, besides each app's `tasks` module and those that the URLconf imports.

    `QUEUES` must list every queue. A name has at most 31 characters, because it is a part of each result's id.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        key = alias, repr((sorted(self.queues), self.options))
        try:
            self._app = _apps.get(key) or _apps.setdefault(key, self._new_app())
        except WaybillError as error:
            raise ImproperlyConfigured(f"invalid TASKS[{alias!r}]: {error.message}") from None

    def _new_app(self) -> App:
        check_known("the Waybill backend", self.options, _OPTIONS)
        own = self.options.get("queue_options", {})
        if not self.queues or not self.queues >= own.keys() or max(map(len, self.queues)) > _MAX_QUEUE_NAME:
            raise invalid(f"list every queue in QUEUES, with at most {_MAX_QUEUE_NAME} characters")
        connect_options = {name: self.options[name] for name in ConnectOptions.__optional_keys__ & self.options.keys()}
        app = App(self.options.get("url"), **connect_options)
        app.use(close_connections)
        for queue in self.queues:
            app._declare_queue(queue, {"result_ttl": _DEFAULT_RESULT_TTL, **own.get(queue, {})})
        return app

    def validate_task(self, task: Task[..., Any]) -> None:
        super().validate_task(task)
        if not task.module_path.isascii():
            raise InvalidTask(f"The path {task.module_path!r} is not a valid function id: use only ASCII letters.")
        if task.priority and not self._has_priorities(task):
            raise InvalidTask(f"Queue {task.queue_name!r} has no priorities: set its max_priority to {_PRIORITIES}.")
        _tasks.setdefault(_digest(task), task)

    def _has_priorities(self, task: Task[..., Any]) -> bool:
        return bool(self._app._queues[task.queue_name].get("max_priority", 0) >= _PRIORITIES)

    def enqueue(self, task: Task[..., Any], args: Any, kwargs: Any) -> TaskResult[Any, Any]:
        self.validate_task(task)
        args, kwargs, options = normalize_json(args), normalize_json(kwargs), PublishOptions()
        if due := task.run_after:
            options["deliver_at"] = due if due.utcoffset() is not None else make_aware(due)
        if self._has_priorities(task):
            options["priority"] = int(task.priority) - TASK_MIN_PRIORITY
        to = Job(task.queue_name, self._app._namespace, task.module_path)
        data = self._app._codec.encode({"args": args, "kwargs": kwargs, "queue": task.queue_name}, Any)
        if database := self.options.get("outbox"):
            with db.connections[database].cursor() as cursor:
                handle = publish_tx(cursor, to, data, **options)
        else:
            handle = run_inline(self._app._publish(BlockingWaiter(), task.queue_name, to, data, options))
        result = self._result(task, handle.rpartition(".")[2], TaskResultStatus.READY, args=args, kwargs=kwargs)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[Any, Any]:
        """Return the current state of a task. Raises `TaskResultDoesNotExist` after `result_ttl`.

        The mesh does not return payloads to producers. `args` and `kwargs` are therefore None unless the task is still
        in the outbox, or has succeeded and they fit into its result of 256 KiB. `errors` has only the last attempt's
        error, and `started_at` is set only while it runs. `return_value` raises ValueError if it was not kept.
        """
        parts = _RESULT_ID.fullmatch(str(result_id))
        if parts and parts[2] not in _tasks:
            self._discover()
        if not parts or parts[2] not in _tasks or parts[3] not in self.queues:
            raise TaskResultDoesNotExist(result_id)
        message_id = uuid.UUID(bytes=base64.urlsafe_b64decode(parts[1] + "=="))
        task, handle = self._moved(_tasks[parts[2]], parts[3]), f"job.{parts[3]}.{message_id}"
        status = self._status(handle)
        if not status and (database := self.options.get("outbox")):
            if result := self._from_outbox(database, task, str(message_id)):
                return result
            status = self._status(handle)  # the relay may have moved it meanwhile
        if not status:
            raise TaskResultDoesNotExist(result_id)
        return self._from_status(task, status)

    def _status(self, handle: str) -> MessageStatus | None:
        try:
            return self._app.client.message(handle).status()
        except WaybillError as error:
            if error.code is Code.NOT_FOUND:
                return None
            raise

    def _from_outbox(self, database: str, task: Task[..., Any], message_id: str) -> _Result | None:
        with db.connections[database].cursor() as cursor:
            query = "SELECT payload, error FROM waybill_outbox WHERE destination = %s AND dedup_id = %s"
            cursor.execute(query, (f"/jobs/{task.queue_name}", f"waybill-id:{message_id}"))
            if not (row := cursor.fetchone()):
                return None
        call, state = json.loads(bytes(row[0])), TaskResultStatus.FAILED if row[1] else TaskResultStatus.READY
        result = self._result(task, message_id, state, args=call["args"], kwargs=call["kwargs"])
        if row[1]:
            result.errors.append(TaskError(exception_class_path="waybill.WaybillError", traceback=row[1]))
        return result

    def _moved(self, task: Task[..., Any], queue: str) -> Task[..., Any]:
        """Return a task as it was enqueued. The priority of a task in another queue than its own is not known."""
        if (task.backend, task.queue_name) == (self.alias, queue):
            return task
        return task.using(queue_name=queue, backend=self.alias, priority=0)

    def _from_status(self, task: Task[..., Any], status: MessageStatus) -> TaskResult[Any, Any]:
        state = _STATUSES.get(status.state, TaskResultStatus.READY)
        has_run = status.state in ("running", "succeeded", "dead")
        output = json.loads(status.result or b"{}")
        result = self._result(
            task,
            status.message_id,
            state,
            status.attempt if has_run else status.attempt - 1,
            args=output.get("args"),
            kwargs=output.get("kwargs"),
            started_at=_local(status.started_at),
            last_attempted_at=_local(status.started_at),
            finished_at=_local(status.finished_at),
        )
        if status.state == "cancelled":
            result.errors.append(TaskError(exception_class_path="waybill.MessageCancelled", traceback=status.reason))
        elif status.error or status.state == "dead":
            line = _EXCEPTION_LINE.search(status.stack.rpartition("Traceback (most recent call last):")[2])
            name = line[1] if line else "waybill.MessageDead"
            path = name if "." in name else f"builtins.{name}"
            result.errors.append(TaskError(exception_class_path=path, traceback=status.stack or status.error))
        if status.result_error:
            object.__setattr__(result, "_return_value", ValueError(f"Task succeeded, but {status.result_error}"))
        else:
            object.__setattr__(result, "_return_value", output.get("return_value"))
        return result

    def _result(
        self, task: Task[..., Any], message_id: str, status: TaskResultStatus, attempts: int = 0, **known: Any
    ) -> _Result:
        raw = uuid.UUID(message_id).bytes
        fields: dict[str, Any] = {"started_at": None, "last_attempted_at": None, "finished_at": None, **known}
        milliseconds = int.from_bytes(raw[:6], "big")  # a message id starts with its time
        return _Result(
            task=task,
            id=f"{base64.urlsafe_b64encode(raw)[:22].decode()}{_digest(task)}.{task.queue_name}",
            status=status,
            enqueued_at=_local(datetime.fromtimestamp(milliseconds / 1000, timezone.utc)) if raw[6] >> 4 == 7 else None,
            backend=self.alias,
            errors=[],
            worker_ids=["waybill"] * attempts,
            **fields,
        )

    def _discover(self) -> None:
        autodiscover_modules("tasks")
        for module in (getattr(settings, "ROOT_URLCONF", None), *self.options.get("imports", ())):
            if module:
                importlib.import_module(module)

    def _declare(self, task: Task[..., Any]) -> None:
        def run(args: list[Any] = [], kwargs: dict[str, Any] = {}, queue: str = task.queue_name) -> Any:
            return self._run(self._moved(task, queue), args, kwargs)

        handler: JobHandler[..., Any, Any] = JobHandler(self._app, run, task.module_path, next(iter(self.queues)), {})
        self._app._handlers.setdefault(handler._key, handler)

    def _run(self, task: Task[..., Any], args: list[Any], kwargs: dict[str, Any]) -> Any:
        delivery, started = current_delivery(), now()
        result = self._result(
            task,
            delivery.id,
            TaskResultStatus.RUNNING,
            delivery.attempt,
            args=args,
            kwargs=kwargs,
            started_at=started,
            last_attempted_at=started,
        )

        def finish(status: TaskResultStatus) -> None:
            object.__setattr__(result, "status", status)
            object.__setattr__(result, "finished_at", now())
            task_finished.send_robust(type(self), task_result=result)  # a receiver's error must not repeat the task

        task_started.send(type(self), task_result=result)
        context: list[Any] = [TaskContext(task_result=result)] if task.takes_context else []
        try:
            _check_arguments(task, [*context, *result.args], result.kwargs)
            value = check_returned(task.call(*context, *result.args, **result.kwargs))
        except Snooze:
            raise
        except BaseException as error:
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            result.errors.append(TaskError(exception_class_path=path, traceback=traceback.format_exc()))
            finish(TaskResultStatus.FAILED)
            raise
        with contextlib.suppress(TypeError, ValueError):  # the codec reports a value that it cannot encode either
            value = normalize_json(value)
        object.__setattr__(result, "_return_value", value)
        finish(TaskResultStatus.SUCCESSFUL)
        output = {"return_value": value, "args": args, "kwargs": kwargs}
        with contextlib.suppress(TypeError, ValueError):
            if len(self._app._codec.encode(output, Any)) <= MAX_RESULT_BYTES:
                return output
        return {"return_value": value}


def _check_arguments(task: Task[..., Any], args: list[Any], kwargs: dict[str, Any]) -> None:
    """Raise `Reject` if the arguments do not fit the task's parameters, because a retry would fail too."""
    try:
        inspect.signature(task.func, follow_wrapped=False).bind(*args, **kwargs)  # a decorator can add arguments
    except TypeError as error:
        raise Reject(f"invalid arguments for the task {task.module_path}: {error}") from None


def _digest(task: Task[..., Any]) -> str:
    return hashlib.sha256(task.module_path.encode()).hexdigest()[:9]


def _local(time: datetime | None) -> datetime | None:
    return time if time is None or settings.USE_TZ else make_naive(time)


def get_app(alias: str = DEFAULT_TASK_BACKEND_ALIAS) -> App:
    """Set up Django, and return an application with all tasks, for a worker of the backend `TASKS[alias]`.

    It imports the `tasks` module of each installed app, the URLconf and the modules in the option `imports`.
    """
    if not apps.ready:
        django.setup()
    if not isinstance(backend := task_backends[alias], Backend):
        raise ImproperlyConfigured(f"TASKS[{alias!r}] has another backend: set it to waybill.django.Backend")
    backend._discover()
    for task in list(_tasks.values()):
        backend._declare(task)
    return backend._app


def __getattr__(name: str) -> App:
    if name == "app":
        return get_app()
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
