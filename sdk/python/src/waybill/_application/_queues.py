"""The queues of an application, and the declarations with which workers and producers send their options."""

import dataclasses
from collections.abc import Container, Mapping
from typing import Any

from waybill._client._control import QueueControl
from waybill._wire import _options
from waybill._wire._errors import invalid
from waybill._wire._message import Declaration


@dataclasses.dataclass(frozen=True)
class JobQueue(QueueControl):
    """A queue that several jobs share, from `App.queue`. Pass it to `App.job`."""

    _owner: Queues = dataclasses.field(repr=False)


class Queues:
    """Collects the options that a program declares. A queue is named `APP.QUEUE`, or `*/APP.STAGE` for a stage."""

    def __init__(self, application: str) -> None:
        self._application = application
        self.options: dict[str, dict[str, Any]] = {}
        self._encoded: dict[str, dict[str, Any]] = {}

    def declare(self, queue: str, options: Mapping[str, object]) -> None:
        """Add a queue. Raises INVALID_ARGS if an option is invalid or the name is taken."""
        if queue in self.options:
            raise invalid(f"the queue {queue} is declared twice: give each job and each queue a name of its own")
        self._encoded[queue] = _options.option_patch(options, ())
        self.options[queue] = dict(options)

    def for_producer(self, queue: str) -> Declaration | None:
        """Return the declaration that creates a named queue, or None for a stage, which only workers declare."""
        return None if "/" in queue else Declaration(self._application, queue, self._encoded.get(queue, {}))

    def for_worker(self, omitted: Container[str]) -> dict[str, Any]:
        """Return the `queues` of a registration."""
        return {queue: options for queue, options in self._encoded.items() if queue not in omitted}
