"""Runs a task as a job of the application, with Django's signals and database connections."""

from __future__ import annotations  # Task and TaskResult are generic only in django-stubs

import codecs
import contextlib
import functools
import inspect
import logging
import traceback
import weakref
from collections.abc import Iterator
from typing import Any, Self

from asgiref.sync import sync_to_async
from django import db
from django.tasks import TaskResultStatus, signals, task_backends
from django.tasks.base import Task, TaskContext, TaskError
from django.tasks.signals import task_finished, task_started
from django.utils.timezone import now

from waybill._application._app import TEST_URLS, App
from waybill._application._declared import Invocation
from waybill._application._job import JobHandler
from waybill._application._scope import current_delivery
from waybill._client._consumer import MAX_RESULT_BYTES, Unencodable
from waybill._wire._errors import CLASS_PATH, IS_FINAL, Reject, Snooze, check_returned
from waybill.django._arguments import Arguments, Signature, json_forms
from waybill.django._results import Reference, Result

PAYLOAD = dict[str, Any]
"""The annotation of every payload and result. Django permits only JSON values, whatever a task's annotations are."""

_LOGGER = logging.getLogger("django.tasks")


def _registrations(signal: Any, receiver: str) -> list[object]:
    """Return the entries of one of Django's own receivers, or none if this version of Django stores them otherwise."""
    reference = weakref.ref(getattr(signals, receiver, _registrations))
    return [entry for entry in signal.receivers if isinstance(entry, tuple) and reference in entry]


_LOG_RECEIVERS = _registrations(task_started, "log_task_started"), _registrations(task_finished, "log_task_finished")


def _is_observed() -> bool:
    """Report whether the signals of a successful attempt have any effect. They cost more than a short task."""
    return (task_started.receivers, task_finished.receivers) != _LOG_RECEIVERS or _LOGGER.isEnabledFor(logging.INFO)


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
        arguments = Arguments.from_payload(payload := super()._decode(data))
        if payload:  # a schedule can have no data
            arguments.payload = data.removeprefix(codecs.BOM_UTF8)
        return {"arguments": self._parameters.match(arguments)}

    def _encode_result(self, result: Any) -> bytes | Unencodable:
        """Copy the payload into the result, because the mesh deletes the payload of a task that has succeeded."""
        if not isinstance(result, dict) or not isinstance(arguments := result.get("arguments"), Arguments):
            return super()._encode_result(result)  # middleware has replaced it
        value = result.get("return_value")
        data = b'{"return_value":null}' if value is None else super()._encode_result({"return_value": value})
        if isinstance(data, Unencodable):
            return data
        whole = b'%b,"arguments":%b}' % (data[:-1], arguments.payload)
        return whole if len(whole) <= MAX_RESULT_BYTES or self._app._blobs.has_store else data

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
        self._backend = backend
        self._sender = sender
        self._task = task
        self._arguments = arguments
        self._delivery = current_delivery()
        self._started_at = now()
        self._return_value = None

    @functools.cached_property
    def _result(self) -> Result:
        task, arguments, delivery = self._task, self._arguments, self._delivery
        reference = Reference(self._backend, task, arguments.queue or task.queue_name, delivery.id)
        result = reference.new_result(arguments, delivery.attempt, self._started_at)
        result._update(status=TaskResultStatus.RUNNING)
        return result

    def call(self) -> Any:
        context: list[Any] = [TaskContext(task_result=self._result)] if self._task.takes_context else []
        return self._task.func(*context, *self._arguments.args, **self._arguments.kwargs)

    def record(self, value: object) -> PAYLOAD:
        """Store the task's return value, and return the job's result."""
        if inspect.iscoroutine(value):
            value.close()
            raise Reject("the task has returned a coroutine: declare it, or its decorator, with async def")
        value = check_returned(value)
        try:
            self._return_value, plain = json_forms(value)
        except (TypeError, ValueError) as error:
            error.add_note("The task has returned a value that Django cannot store: return only JSON's own types.")
            vars(error)[IS_FINAL] = True  # another attempt would repeat the task's effects, and fail again
            raise
        return {"return_value": plain, "arguments": self._arguments}

    def __enter__(self) -> Self:
        if _is_observed():
            task_started.send(self._sender, task_result=self._result)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        if isinstance(error, Snooze) or not (kind or self._task.takes_context or _is_observed()):
            return
        if kind and error is not None:
            path, text = f"{kind.__module__}.{kind.__qualname__}", "".join(traceback.format_exception(error))
            if not isinstance(error, Reject):  # the mesh keeps only the text of an earlier attempt's error
                vars(error)[CLASS_PATH] = path.removeprefix("builtins.")
            self._result.errors.append(TaskError(exception_class_path=path, traceback=text))
        status = TaskResultStatus.FAILED if kind else TaskResultStatus.SUCCESSFUL
        self._result._update(status=status, finished_at=now(), _return_value=self._return_value)
        task_finished.send_robust(self._sender, task_result=self._result)  # a receiver's error must not repeat the task

    async def __aenter__(self) -> Self:
        def enter() -> None:
            _check_connections()
            self.__enter__()

        await sync_to_async(enter)()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        def leave() -> None:
            self.__exit__(kind, error, trace)
            _release_connections()

        await sync_to_async(leave)()
