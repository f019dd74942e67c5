"""The queues of an application, and the declarations with which workers and producers send their options."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from waybill._wire import _options
from waybill._wire._errors import invalid
from waybill._wire._message import Declaration


class Queues:
    """Collects the options that a program declares. A queue is named `APP.QUEUE`, or `*/APP.STAGE` for a stage."""

    def __init__(self, application: str) -> None:
        self._application = application
        self.options: dict[str, dict[str, Any]] = {}
        self._encoded: dict[str, dict[str, Any]] = {}

    def declare(self, queue: str, options: Mapping[str, object]) -> None:
        """Add options to a queue. Raises INVALID_ARGS if one is invalid or contradicts an earlier value."""
        known = self.options.get(queue, {})
        for option, value in options.items():
            if known.get(option, value) != value:
                raise invalid(f"the queue {queue} has both {option}={known[option]!r} and {value!r}: use one value")
        merged = {**known, **options}
        encoded = _options.option_patch(merged, ())
        if "/" in queue and "rate_limit" in encoded:  # on the wire, a route's rate_limit applies to each run
            encoded["route_rate_limit"] = encoded.pop("rate_limit")
        self._encoded[queue] = encoded
        self.options[queue] = merged

    def for_producer(self, queue: str) -> Declaration | None:
        """Return the declaration that creates a queue, or None for a stage without options, which needs none."""
        options = self._encoded.get(queue, {})
        return Declaration(self._application, queue, options) if options or "/" not in queue else None

    def for_worker(self, unserved: Iterable[str]) -> dict[str, Any]:
        """Return the `application` of a registration. It has all stages, and all named queues except `unserved`."""
        omitted = {queue for queue in unserved if "/" not in queue}
        queues = {queue: options for queue, options in self._encoded.items() if queue not in omitted}
        return {"name": self._application, "queues": queues}
