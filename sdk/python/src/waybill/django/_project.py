"""The application and the queues that one entry of `TASKS` describes."""

from __future__ import annotations  # Task and TaskResult are generic only in django-stubs

import os
from typing import Any

from django.conf import ENVIRONMENT_VARIABLE, settings
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS
from django.tasks.base import TASK_MAX_PRIORITY, TASK_MIN_PRIORITY, Task

from waybill._application._app import App
from waybill._wire import _names
from waybill._wire._errors import invalid
from waybill._wire._options import AppOptions, check_known, known_options, option_patch
from waybill.django._handler import close_connections
from waybill.django._results import MAX_QUEUE_NAME

_APP_OPTIONS = AppOptions.__optional_keys__ | {"url", "blobs", "worker_name"}
_OPTIONS = _APP_OPTIONS | {"application", "outbox", "imports", "queue_options"}
_DEFAULT_RESULT_TTL = 24 * 3600
# The settings packages of project templates and tutorials, and other names that describe no particular project.
_COMMON_PACKAGES = frozenset(
    "api app application apps backend base conf config configs configuration core django_app django_project "  # noqa: SIM905
    "djangoproject main myproject mysite proj project server settings src web webapp website".split()
)


class Project:
    """Translates Django's queues and priorities. It raises `WaybillError` for an invalid option, name or priority."""

    def __init__(self, alias: str, queues: set[str], options: dict[str, Any]) -> None:
        check_known("the Waybill backend", options, _OPTIONS)
        self._queue_options = options.get("queue_options", {})
        self._resolved_options: dict[str, dict[str, Any]] = {}  # of the configured queues, and under "" of all others
        if queues and (unlisted := self._queue_options.keys() - queues):
            raise invalid(f"queue_options has the unknown queue {min(unlisted)!r}: add it to QUEUES")
        if "outbox" in options and options["outbox"] not in (None, *settings.DATABASES):
            raise invalid(f"invalid outbox {options['outbox']!r}: use a key of DATABASES")
        name = options["application"] if "application" in options else _default_name(alias)
        self.app = App(name, **{key: options[key] for key in _APP_OPTIONS & options.keys()})
        self.name_fault = ""
        """Why no worker may use the application's name, or an empty string."""
        if "application" not in options and name.partition("-")[0].lower() in _COMMON_PACKAGES:
            self.name_fault = (
                f"projects with the default application name {name!r} would run each other's tasks: set the option "
                f"'application' to a name of this project's own, or to {name!r} to keep the tasks that it has enqueued"
            )
        self.app.use(close_connections)
        self.configured_queues = queues | self._queue_options.keys()
        for queue in self.configured_queues:
            self.declare(queue)

    def full_name(self, queue: str) -> str:
        """Return the name that a queue has in the mesh."""
        if len(queue) > MAX_QUEUE_NAME:
            raise invalid(f"the queue name {queue!r} does not fit a result's id: use up to {MAX_QUEUE_NAME} characters")
        return self.app._qualify(queue, _names.QUEUE)

    def declare(self, queue: str) -> str:
        """Add a queue to the application, and return its full name."""
        if (name := self.full_name(queue)) not in self.app._queues.options:
            self.app._queues.declare(name, self.options_of(queue))
        return name

    def options_of(self, queue: str) -> dict[str, Any]:
        """Return the options of a queue with the backend's defaults, which the value None removes."""
        key = queue if queue in self._queue_options else ""
        if key not in self._resolved_options:
            self._resolved_options[key] = self._resolve_options(queue)
        return self._resolved_options[key]

    def _resolve_options(self, queue: str) -> dict[str, Any]:
        own = self._queue_options.get(queue, {})
        if refused := _without_none(own).keys() - known_options(own, "named queue"):
            raise invalid(f"the queue {queue!r} has {min(refused)}, which does not apply to tasks: remove it")
        if "priority_field" in own:
            raise invalid(f"the queue {queue!r} has a priority_field: use task.using(priority=...) instead")
        defaults = {"result_ttl": _DEFAULT_RESULT_TTL}
        if option_patch(_without_none(own), ()).get("type") != "fifo":
            defaults["max_priority"] = TASK_MAX_PRIORITY - TASK_MIN_PRIORITY
        elif own.get("max_priority"):
            raise invalid(f"the FIFO queue {queue!r} has a max_priority: remove it, or set the type 'concurrent'")
        return _without_none(defaults | own)

    def priority_of(self, task: Task[..., Any]) -> int:
        """Return the priority of a task's message. Django's priority 0 is the middle of the queue's range."""
        highest: int = self.options_of(task.queue_name).get("max_priority", 0)
        priority = int(task.priority) + highest // 2
        if not 0 <= priority <= highest:
            remedy = f"give it the type 'concurrent' and a max_priority of at least {2 * abs(task.priority)}"
            raise invalid(f"the queue {task.queue_name!r} does not have the priority {task.priority}: {remedy}")
        return priority


def _without_none(options: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value is not None}


def _default_name(alias: str) -> str:
    """Return the project's package, which is the same on every host. Other aliases are separate applications."""
    candidates = os.environ.get(ENVIRONMENT_VARIABLE), getattr(settings, "ROOT_URLCONF", None)
    modules = [module for module in candidates if isinstance(module, str) and module not in ("", "__main__")]
    if not modules:
        raise invalid("the project has no settings module that could name it: set the option 'application'")
    package = next((module for module in modules if "." in module), modules[0]).partition(".")[0]
    return package if alias == DEFAULT_TASK_BACKEND_ALIAS else f"{package}-{alias}"
