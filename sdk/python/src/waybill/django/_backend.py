"""The backend, which enqueues and follows tasks, and the application that serves them."""

from __future__ import annotations  # Task and TaskResult are generic only in django-stubs

import dataclasses
import importlib
import logging
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskResult
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils.module_loading import autodiscover_modules
from django.utils.timezone import make_aware

from waybill._application._app import TEST_URLS, App
from waybill._application._blobs import BlobInvalid, BlobMissing
from waybill._application._codec import encode_exactly
from waybill._client._core import BlockingWaiter
from waybill._client._handle import Handle, MessageStatus
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import Code, WaybillError
from waybill._wire._message import PublishOptions
from waybill.django._arguments import Arguments, Signature
from waybill.django._handler import PAYLOAD, TaskHandler
from waybill.django._outbox import CommitHooks, Outbox
from waybill.django._project import Project
from waybill.django._results import Reference, digest

# Django creates a backend for each thread, and a task is declared only once, so both are kept per process.
_projects: dict[tuple[str, str], Project] = {}
_tasks: dict[str, Task[..., Any]] = {}  # by digest
_signatures: dict[tuple[object, bool], Signature] = {}  # by function and `takes_context`


class _InvalidArguments(WaybillError, TypeError, ValueError):
    """Django's other backends raise TypeError or ValueError for arguments that they cannot store."""


class Backend(BaseTaskBackend):
    """Stores each task as the job `APPLICATION.MODULE_PATH` in the queue `APPLICATION.QUEUE`.

    Every task names its queue, which is `default` unless it sets `queue_name`. The tasks of a queue share its options.

    `OPTIONS` takes these keys and the options of `waybill.App` except `codec`. Others raise `ImproperlyConfigured`.

    - `application`: the application's name. The default is the package of the settings module or else of the URLconf,
      followed by `-ALIAS` unless the alias is `default`. A worker refuses a default that many projects have, such as
      `config`.
    - `queue_options`: the `waybill.JobQueueOptions` of each queue. `result_ttl` defaults to one day, and `max_priority`
      to 200 unless the queue is FIFO. None removes such a default. The task priority 0 is half of `max_priority`.
    - `outbox`: the alias of a PostgreSQL database. `enqueue` then inserts the task in the current transaction. The
      site needs `INSERT`, `SELECT` and, for `cancel`, `UPDATE` on the table `waybill_outbox`.
    - `imports`: modules that declare tasks, besides each app's `tasks` module and those that the URLconf imports.

    An empty `QUEUES` permits any queue. A name has at most 31 characters, because it is a part of each result's id.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        key = alias, repr((sorted(self.queues), self.options))
        try:
            self._project = _projects.get(key) or _projects.setdefault(key, Project(alias, self.queues, self.options))
        except WaybillError as error:
            raise ImproperlyConfigured(f"invalid TASKS[{alias!r}]: {error.message}") from None
        self._app = self._project.app

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Return a warning for `manage.py check` if a worker would refuse the application's default name."""
        fault = self._project.name_fault
        return [checks.Warning(f"invalid TASKS[{self.alias!r}]: {fault}", id="waybill.W001")] if fault else []

    def validate_task(self, task: Task[..., Any]) -> None:
        """Raise `InvalidTask` unless the mesh accepts the task's path, queue and priority."""
        super().validate_task(task)
        try:
            self._app._qualify(task.module_path)
            self._project.full_name(task.queue_name)
            self._project.priority_of(task)
        except WaybillError as error:
            raise InvalidTask(error.message) from None
        _tasks.setdefault(digest(task), task)

    def enqueue(self, task: Task[..., Any], args: Any, kwargs: Any) -> TaskResult[Any, Any]:
        """Store a task. Raises the errors of `Client.publish`.

        Arguments are converted by Django's `normalize_json`, so a tuple arrives as a list. Raises INVALID_ARGS, which
        is also a TypeError, if they do not fit the task's parameters or JSON would change one, such as a numeric key.
        """
        self.validate_task(task)
        arguments, data = self._encode(task, list(args), dict(kwargs))
        options = PublishOptions(priority=self._project.priority_of(task))
        if due := task.run_after:
            options["deliver_at"] = due if due.utcoffset() is not None else make_aware(due)
        to = self._app._job_destination(self._project.declare(task.queue_name), self._app._qualify(task.module_path))
        if outbox := self._outbox():
            if not self._is_declared_by_workers(task.queue_name):  # the relay would wait for the queue forever
                run_inline(self._app.client._wrapped._declare(to))
            handle = outbox.insert(to, data, options)
        else:
            handle = self._app.client.publish(to, data, **options).handle.id
        result = Reference(self.alias, task, task.queue_name, handle.rpartition(".")[2]).new_result(arguments)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[Any, Any]:
        """Return the current state of a task. Raises `TaskResultDoesNotExist` after `result_ttl`.

        `started_at` describes the latest attempt. `errors` has an entry for each failed attempt, of which only the
        latest has a whole traceback. `args` and `kwargs` are None if the task was cancelled or is waiting inside a
        remote broker, and if they do not fit into 256 KiB with the return value and there is no blob store.
        `return_value` raises ValueError if it was not kept.
        """
        reference, _ = self._resolve(result_id)
        status, blobs = self._status(result_id, payload=True), self._app._blobs
        result = run_inline(blobs.resolve(status.result, BlockingWaiter()))
        try:
            payload = run_inline(blobs.resolve(status.payload or b"", BlockingWaiter()))
        except BlobMissing, BlobInvalid:  # the task then fails, and its result has the reason
            payload = None
        return reference.result_of(dataclasses.replace(status, result=result, payload=payload))

    def get_progress(self, result_id: str) -> Any:
        """Return a running task's latest value for `Delivery.set_progress`, or None. Errors are as in `get_result`."""
        return self._status(result_id, payload=False).progress

    async def aget_progress(self, result_id: str) -> Any:
        """The awaitable form of `get_progress`."""
        return await sync_to_async(self.get_progress)(result_id)

    def cancel(self, result_id: str) -> None:
        """Cancel a waiting or running task. Its result becomes FAILED, with the error `waybill.MessageCancelled`.

        For a task that is still in the outbox, the cancellation is a part of the current transaction. Raises
        `TaskResultDoesNotExist` for an unknown id, and the other errors of `Handle.cancel`, such as CONFLICT.
        """
        _, handle = self._resolve(result_id)
        outbox = self._outbox()
        is_in_outbox = outbox is not None and outbox.cancel(handle.id)
        try:
            handle.cancel()  # a row also stays in the outbox if the relay has missed the reply to its publish
        except WaybillError as error:
            if is_in_outbox and error.code in (Code.NOT_FOUND, Code.UNSUPPORTED):
                return
            if error.code is Code.NOT_FOUND:
                raise TaskResultDoesNotExist(result_id) from None
            raise

    async def acancel(self, result_id: str) -> None:
        """The awaitable form of `cancel`."""
        await sync_to_async(self.cancel)(result_id)

    def _encode(self, task: Task[..., Any], args: list[Any], kwargs: dict[str, Any]) -> tuple[Arguments, bytes]:
        try:
            key = task.func, task.takes_context
            signature = _signatures.get(key) or _signatures.setdefault(key, Signature(task))
            arguments = signature.bind(args, kwargs, self._project.options_of(task.queue_name).get("group_field"))
            arguments.queue, arguments.priority = task.queue_name, int(task.priority)
            return arguments, encode_exactly(self._app._codec, arguments.to_payload(), PAYLOAD)
        except (TypeError, ValueError) as error:
            text = f"invalid arguments for the task {task.module_path}; nothing was sent: {error}"
            raise _InvalidArguments(Code.INVALID_ARGS, text) from error

    def _is_declared_by_workers(self, queue: str) -> bool:
        own_queues = (task.queue_name for task in list(_tasks.values()) if task.backend == self.alias)
        return queue in self._project.configured_queues or queue in own_queues

    def _outbox(self) -> Outbox | CommitHooks | None:
        if not (database := self.options.get("outbox")):
            return None
        return CommitHooks(database, self._app) if TEST_URLS else Outbox(database)

    def _resolve(self, result_id: str) -> tuple[Reference, Handle[bytes]]:
        if not (reference := Reference.parse(self.alias, result_id, _tasks)):
            self._discover()
            reference = Reference.parse(self.alias, result_id, _tasks)
        if not reference or (self.queues and reference.queue not in self.queues):
            raise TaskResultDoesNotExist(result_id)
        try:
            queue = self._project.full_name(reference.queue)
        except WaybillError:
            raise TaskResultDoesNotExist(result_id) from None
        return reference, self._app.client.message(f"job.{queue}.{reference.message_id}")

    def _status(self, result_id: str, *, payload: bool) -> MessageStatus:
        _, handle = self._resolve(result_id)

        def find() -> MessageStatus | None:
            try:
                return handle.status(payload=payload)
            except WaybillError as error:
                if error.code is Code.NOT_FOUND:
                    return None
                raise

        status = find()
        if (not status or status.state in ("pending", "unknown")) and (outbox := self._outbox()):
            status = outbox.status(handle.id) or status or find()  # the relay may have published it meanwhile
        if not status:
            raise TaskResultDoesNotExist(result_id)
        return status

    def _discover(self) -> None:
        autodiscover_modules("tasks")
        for module in (getattr(settings, "ROOT_URLCONF", None), *self.options.get("imports", ())):
            if module:
                importlib.import_module(module)


def get_app(alias: str = DEFAULT_TASK_BACKEND_ALIAS) -> App:
    """Set up Django, and return an application with all tasks, for a worker of the backend `TASKS[alias]`.

    It imports the `tasks` module of each installed app, the URLconf and the modules in the option `imports`. Raises
    `ImproperlyConfigured` if no task has the parameter that a `group_field` names, or if the application has a default
    name that many projects share.
    """
    if not apps.ready:
        django.setup()
    if not isinstance(backend := task_backends[alias], Backend):
        raise ImproperlyConfigured(f"TASKS[{alias!r}] has another backend: set it to waybill.django.Backend")
    if backend._project.name_fault and not TEST_URLS:  # no other project uses a temporary mesh
        raise ImproperlyConfigured(f"invalid TASKS[{alias!r}]: {backend._project.name_fault}")
    backend._discover()
    _omit_unrequested_logs()
    project, tasks = backend._project, list(_tasks.values())
    for queue in project.configured_queues:
        field = project.options_of(queue).get("group_field")
        if field and not any(Signature(task).accepts(field) for task in tasks):
            raise ImproperlyConfigured(f"invalid group_field {field!r} of the queue {queue!r}: name a task's parameter")
    for task in tasks:  # `using` can move a task from another alias to this one
        if task.backend == alias:
            project.declare(task.queue_name)
        handler = TaskHandler(project.app, alias, task, project.full_name(task.queue_name))
        project.app._handlers.setdefault(handler._key, handler)
    return project.app


def _omit_unrequested_logs() -> None:
    """Drop Django's two INFO records for each attempt, unless the project has configured logging or is in DEBUG.

    Django would discard them. The worker's default handler would print them, which takes longer than a short task.
    """
    logger = logging.getLogger("django.tasks")
    if not (settings.LOGGING or settings.DEBUG or logger.level or logger.handlers or logging.getLogger().handlers):
        logger.setLevel(logging.WARNING)
