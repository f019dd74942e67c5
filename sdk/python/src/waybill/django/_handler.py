"""Runs a task as a job of the application, with Django's signals and database connections."""

from __future__ import annotations  # Task and TaskResult are generic only in django-stubs

import contextlib
import inspect
import traceback
from collections.abc import Iterator
from typing import Any, Self

from asgiref.sync import sync_to_async
from django import db
from django.tasks import TaskResultStatus, task_backends
from django.tasks.base import Task, TaskContext, TaskError
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json
from django.utils.timezone import now

from waybill._application._app import TEST_URLS, App
from waybill._application._declared import Invocation
from waybill._application._job import JobHandler
from waybill._application._scope import current_delivery
from waybill._client._consumer import MAX_RESULT_BYTES, Unencodable
from waybill._wire._errors import CLASS_PATH, IS_FINAL, Reject, Snooze, check_returned
from waybill.django._arguments import Arguments, Signature, through_json
from waybill.django._results import Reference

PAYLOAD = dict[str, Any]
"""The annotation of every payload and result. Django permits only JSON values, whatever a task's annotations are."""


@contextlib.contextmanager
def close_connections(invocation: Invocation) -> Iterator[None]:
    """Treat a `def` handler like a request: discard the database connections that are broken or too old.

    The backend does this for its tasks. Pass it to `App.use` if another application uses Django's models.
    """
    _check_connections()
    try:
        yield
    finally:
        _release_connections()


def _check_connections() -> None:
    for connection in db.connections.all(initialized_only=True):
        connection.queries_log.clear()
        connection.close_if_unusable_or_obsolete()
        # A persistent connection that the server has dropped would cost a healthy message an attempt.
        if connection.connection is not None and not connection.is_usable():
            connection.close()


def _release_connections() -> None:
    for connection in db.connections.all(initialized_only=True):
        connection.close_if_unusable_or_obsolete()
        if TEST_URLS and connection.connection is not None:  # it would prevent dropping the test database
            connection.close()


class TaskHandler(JobHandler[..., Any, Any]):
    """The job of one task. Its result has the `return_value` and, if they fit, the `arguments`."""

    def __init__(self, app: App, backend: str, task: Task[..., Any], queue: str) -> None:
        function = self._call_async if inspect.iscoroutinefunction(task.func) else self._call
        super().__init__(app, function, task.module_path, queue, {})
        self._backend = backend
        self._sender = type(task_backends[backend])
        self._task = task
        self._parameters = Signature(task)

    def _annotations(self) -> tuple[Any, Any]:
        return PAYLOAD, PAYLOAD

    def _decode(self, data: bytes) -> Any:
        return {"arguments": self._parameters.match(Arguments.from_payload(super()._decode(data)))}

    def _encode_result(self, result: Any) -> bytes | Unencodable:
        data = super()._encode_result(result)
        if isinstance(data, bytes) and len(data) > MAX_RESULT_BYTES and not self._app._blobs.has_store:
            return super()._encode_result(result | {"arguments": None})
        return data

    def _call(self, arguments: Arguments) -> PAYLOAD:
        with _Attempt(self._backend, self._sender, self._task, arguments) as attempt:
            return attempt.record(attempt.call())

    async def _call_async(self, arguments: Arguments) -> PAYLOAD:
        async with _Attempt(self._backend, self._sender, self._task, arguments) as attempt:
            return attempt.record(await attempt.call())


class _Attempt:
    """Encloses one run of a task in Django's signals.

    For an `async def` task, the receivers and the care of connections run on the thread of Django's asynchronous ORM.
    """

    def __init__(self, backend: str, sender: type, task: Task[..., Any], arguments: Arguments) -> None:
        delivery = current_delivery()
        reference = Reference(backend, task, arguments.queue or task.queue_name, delivery.id)
        self._sender = sender
        self._arguments = arguments
        self._result = reference.new_result(arguments, delivery.attempt, now())

    def call(self) -> Any:
        result = self._result
        context: list[Any] = [TaskContext(task_result=result)] if result.task.takes_context else []
        return result.task.func(*context, *result.args, **result.kwargs)

    def record(self, value: object) -> PAYLOAD:
        """Store the task's return value, and return the job's result."""
        if inspect.iscoroutine(value):
            value.close()
            raise Reject("the task has returned a coroutine: declare it, or its decorator, with async def")
        value = check_returned(value)
        try:
            value = normalize_json(value)
        except (TypeError, ValueError) as error:
            error.add_note("The task has returned a value that Django cannot store: return only JSON's own types.")
            vars(error)[IS_FINAL] = True  # another attempt would repeat the task's effects, and fail again
            raise
        self._result._update(_return_value=value)
        return {"return_value": through_json(value), "arguments": self._arguments.to_payload()}

    def __enter__(self) -> Self:
        self._result._update(status=TaskResultStatus.RUNNING)
        task_started.send(self._sender, task_result=self._result)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        if isinstance(error, Snooze):
            return
        if kind and error is not None:
            path, text = f"{kind.__module__}.{kind.__qualname__}", "".join(traceback.format_exception(error))
            if not isinstance(error, Reject):  # the mesh keeps only the text of an earlier attempt's error
                vars(error)[CLASS_PATH] = path.removeprefix("builtins.")
            self._result.errors.append(TaskError(exception_class_path=path, traceback=text))
        self._result._update(status=TaskResultStatus.FAILED if kind else TaskResultStatus.SUCCESSFUL, finished_at=now())
        task_finished.send_robust(self._sender, task_result=self._result)  # a receiver's error must not repeat the task

    async def __aenter__(self) -> Self:
        await sync_to_async(_check_connections)()
        return await sync_to_async(self.__enter__)()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        await sync_to_async(self.__exit__)(kind, error, trace)
        await sync_to_async(_release_connections)()
