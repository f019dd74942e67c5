"""Django's results and their ids, derived from the status of a message."""

from __future__ import annotations  # Task and TaskResult are generic only in django-stubs

import base64
import builtins
import contextlib
import dataclasses
import functools
import hashlib
import json
import re
import uuid
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.tasks import TaskResultStatus
from django.tasks.base import Task, TaskError, TaskResult
from django.tasks.exceptions import InvalidTask
from django.utils.timezone import make_naive

from waybill._client._handle import MessageStatus
from waybill._wire._errors import check_returned
from waybill.django._arguments import Arguments

MAX_QUEUE_NAME = 31
"""Django requires the id of a result to be shorter than 64 characters."""

_RESULT_ID = re.compile(r"(?P<message>[\w-]{22})(?P<task>[0-9a-f]{9})\.(?P<queue>.+)", re.ASCII)
_EXCEPTION_LINE = re.compile(r"^([A-Za-z_][\w.]*)(?::|$)", re.MULTILINE)
_STATUSES = {
    "running": TaskResultStatus.RUNNING,
    "succeeded": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
}


class Result(TaskResult):  # type: ignore[type-arg]  # generic only in the stubs
    """A result whose `return_value` raises ValueError if the value was not kept."""

    __slots__ = ()

    def __post_init__(self) -> None:
        """Skip Django's conversion of the arguments, which already consist of JSON's own types."""

    @property
    def return_value(self) -> Any:
        return check_returned(super().return_value)

    def _update(self, **fields: object) -> None:
        for name, value in fields.items():
            object.__setattr__(self, name, value)


def digest(task: Task[..., Any]) -> str:
    """Return the part of a result's id that identifies its task."""
    return _digest_of(task.module_path)


@functools.cache
def _digest_of(path: str) -> str:
    return hashlib.sha256(path.encode()).hexdigest()[:9]


@dataclasses.dataclass(frozen=True)
class Reference:
    """Identifies an enqueued task. `queue` is Django's name, without that of the application."""

    backend: str
    task: Task[..., Any]
    queue: str
    message_id: str

    @classmethod
    def parse(cls, backend: str, result_id: str, tasks: Mapping[str, Task[..., Any]]) -> Reference | None:
        """Return None if the id is malformed, or `tasks` lacks the digest in it."""
        parts = _RESULT_ID.fullmatch(str(result_id))
        if not parts or parts["task"] not in tasks:
            return None
        message_id = uuid.UUID(bytes=base64.urlsafe_b64decode(parts["message"] + "=="))
        return cls(backend, tasks[parts["task"]], parts["queue"], str(message_id))

    def new_result(self, arguments: Arguments | None, attempts: int = 0, started_at: datetime | None = None) -> Result:
        """Return a result with the status READY."""
        task, message_id = self.task, uuid.UUID(self.message_id)
        priority = arguments.priority if arguments else None
        if (task.backend, task.queue_name) != (self.backend, self.queue) or priority not in (None, task.priority):
            with contextlib.suppress(InvalidTask):  # the producer's version may have had other queues
                task = task.using(backend=self.backend, queue_name=self.queue, priority=priority)
        call: dict[str, Any] = {"args": arguments and arguments.args, "kwargs": arguments and arguments.kwargs}
        return Result(
            task=task,
            id=f"{base64.urlsafe_b64encode(message_id.bytes)[:22].decode()}{digest(task)}.{self.queue}",
            status=TaskResultStatus.READY,
            enqueued_at=_local(_time_of(message_id)),
            started_at=started_at,
            last_attempted_at=started_at,
            finished_at=None,
            backend=self.backend,
            errors=[],
            worker_ids=["waybill"] * attempts,
            **call,
        )

    def result_of(self, status: MessageStatus) -> Result:
        """Return the result that corresponds to a status."""
        output = json.loads(status.result or b"{}")
        payload = json.loads(status.payload) if status.payload else output.get("arguments")
        arguments = Arguments.from_payload(payload) if isinstance(payload, dict) else None
        has_run = status.state in ("running", "succeeded", "dead") and status.reason != "incompatible"
        result = self.new_result(
            arguments, status.attempt if has_run else status.attempt - 1, _local(status.started_at)
        )
        result._update(
            status=_STATUSES.get(status.state, TaskResultStatus.READY),
            finished_at=_local(status.finished_at),
            errors=_errors_of(status),
            _return_value=output.get("return_value"),
        )
        if status.result_error:
            result._update(_return_value=ValueError(f"Task succeeded, but {status.result_error}"))
        return result


def _errors_of(status: MessageStatus) -> list[TaskError]:
    """Return the error of each failed attempt. Only the latest error of a delayed or dead message has a stack."""
    if status.state == "cancelled":
        return [TaskError(exception_class_path="waybill.MessageCancelled", traceback="")]
    earlier, latest = list(status.failed_attempts), []
    if status.error or status.state == "dead":
        latest = [_error_of(status.error, status.stack)]
        if earlier and status.error.startswith(earlier[-1].error):  # a lost worker, for example, is no failed attempt
            del earlier[-1]
    return [_error_of(failed.error or failed.outcome, "") for failed in earlier] + latest


def _error_of(text: str, stack: str) -> TaskError:
    _, is_traceback, frames = stack.rpartition("Traceback (most recent call last):")
    if is_traceback and (line := _EXCEPTION_LINE.search(frames)):
        return TaskError(exception_class_path=_class_path(line[1]), traceback=stack)
    line = _EXCEPTION_LINE.match(text)
    return TaskError(exception_class_path=_class_path(line[1] if line else ""), traceback=f"{text}\n{stack}".strip())


def _class_path(name: str) -> str:
    """Return the path of a class that an error names. A timeout or a crash names none."""
    if "." in name:
        return name
    return f"builtins.{name}" if isinstance(getattr(builtins, name, None), type) else "waybill.MessageDead"


def _time_of(message_id: uuid.UUID) -> datetime | None:
    if message_id.version != 7:
        return None
    milliseconds = int.from_bytes(message_id.bytes[:6], "big")
    try:
        return datetime.fromtimestamp(milliseconds / 1000, UTC)
    except ValueError:  # a visitor can make up an id
        return None


def _local(time: datetime | None) -> datetime | None:
    return time if time is None or settings.USE_TZ else make_naive(time)
