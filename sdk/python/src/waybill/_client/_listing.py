"""Listings of an application's runs and dead letters. The services select and merge them."""

import base64
import dataclasses
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from datetime import datetime
from typing import Any, TypedDict

from waybill._client import _execution
from waybill._client._control import QueueControl, request
from waybill._client._core import BlockingWaiter, Connector, Waiter
from waybill._client._execution import ExecutionState, ExecutionStatus
from waybill._wire import _labels, _options
from waybill._wire._concurrency import run_inline
from waybill._wire._errors import Code, WaybillError, invalid

_PAGE_SIZE = 200


class RunFilter(TypedDict, total=False):
    """Selects runs. A run must match every filter that is not None."""

    state: ExecutionState | None
    prefix: str | None
    """Selects the runs whose ids start with it."""
    labels: Mapping[str, str] | None
    """Selects the runs that have all of them."""


class DeadLetterFilter(TypedDict, total=False):
    """Selects dead letters. A dead letter must match every filter that is not None."""

    queue: QueueControl | None
    """A queue, such as `job.queue`. It cannot be combined with `execution`."""
    execution: str | None
    """The id of a run."""
    error: str | None
    """Selects the dead letters whose error contains this text, ignoring case."""
    labels: Mapping[str, str] | None
    """Selects the dead letters that have all of them."""
    since: datetime | None
    """The earliest time of the last failure, with a time zone."""
    until: datetime | None
    """The time before which the last failure has occurred, with a time zone."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class DeadLetter:
    """A dead-lettered message and the cause of its failure."""

    message_id: str
    queue: str
    """The full name, such as `/jobs/shop.send`."""
    function: str = ""
    """The full name of a job, such as `shop.send`."""
    execution: str = ""
    """The run of a stage's message, whose full name is `route`."""
    route: str = ""
    reason: str
    error: str
    stack: str = ""
    attempts: int
    published_at: datetime
    first_failure: datetime
    last_failure: datetime
    headers: Mapping[str, str] = dataclasses.field(default_factory=dict)
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict)
    payload: bytes = b""
    """The encoded arguments, or a reference to their blob."""
    trace_id: str = ""
    skipped: bool = False
    """Whether the run has continued without this message, which cannot be redriven."""


@dataclasses.dataclass(frozen=True)
class Listing[T]:
    """Items that `for` or `async for` reads page by page. Each iteration starts again with the first page.

    An iteration raises UNAVAILABLE if a shard or broker does not respond, so one that ends is complete.
    """

    _connector: Connector
    _operation: str
    _action: str
    _body: Mapping[str, object]
    _decode: Callable[[dict[str, Any]], list[T]]

    def __iter__(self) -> Iterator[T]:
        after: str | None = ""
        while after is not None:
            items, after = run_inline(self._fetch(BlockingWaiter(), after))
            yield from items

    async def __aiter__(self) -> AsyncIterator[T]:
        after: str | None = ""
        while after is not None:
            items, after = await self._fetch(Waiter(), after)
            for item in items:
                yield item

    async def _fetch(self, waiter: Waiter, after: str) -> tuple[list[T], str | None]:
        body = {**self._body, "after": after, "limit": _PAGE_SIZE}
        page = await request(self._connector, waiter, self._operation, body, self._action)
        if brokers := page.get("unavailable_brokers"):
            raise WaybillError(Code.UNAVAILABLE, f"failed to {self._action}: {'; '.join(brokers)}")
        return self._decode(page), page.get("next")


def _queue(option: str, value: object) -> str:
    if not isinstance(value, QueueControl):
        raise invalid(f"invalid {option} {value!r:.80}: pass a queue of the application, such as job.queue")
    return value._full_name


def _label_filter(_option: str, value: object) -> dict[str, str]:
    return _labels.check(value)


def _time(option: str, value: object) -> str:
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise invalid(f"invalid {option} {value!r:.80}: pass a datetime with a time zone")
    return value.isoformat()


type _Encoders = Mapping[str, Callable[[str, object], object]]
"""Validates each filter and returns its wire form. A filter has the name of its field in the request."""

_RUN_FILTERS: _Encoders = {"state": _options.text, "prefix": _options.text, "labels": _label_filter}
_DEAD_LETTER_FILTERS: _Encoders = {
    "queue": _queue,
    "execution": _options.text,
    "error": _options.text,
    "labels": _label_filter,
    "since": _time,
    "until": _time,
}


def _select(what: str, application: str, filters: Mapping[str, object], encoders: _Encoders) -> dict[str, object]:
    _options.check_known(what, filters, encoders)
    selection = {name: encoders[name](name, value) for name, value in filters.items() if value is not None}
    return {**selection, "applications": [application]}


def _decode_runs(page: dict[str, Any]) -> list[ExecutionStatus]:
    return [_execution._decode(status) for status in page["executions"]]


def _decode_dead_letter(reply: dict[str, Any]) -> DeadLetter:
    fields = _execution._fields(DeadLetter, reply)
    fields |= {name: datetime.fromisoformat(reply[name]) for name in ("first_failure", "last_failure")}
    fields["headers"] = {name: values[0] for name, values in reply.get("headers", {}).items()}
    fields["payload"] = base64.b64decode(reply.get("payload", ""))
    return DeadLetter(**fields)


def _decode_dead_letters(page: dict[str, Any]) -> list[DeadLetter]:
    return [_decode_dead_letter(letter) for letter in page["dead_letters"] or ()]


def runs(connector: Connector, application: str, filters: RunFilter) -> Listing[ExecutionStatus]:
    body = {**_select("runs", application, filters, _RUN_FILTERS), "newest": True}
    return Listing(connector, "registry.executions", f"list the runs of {application}", body, _decode_runs)


def dead_letters(connector: Connector, application: str, filters: DeadLetterFilter) -> Listing[DeadLetter]:
    body = {"selector": _select("dead_letters", application, filters, _DEAD_LETTER_FILTERS), "full": True}
    return Listing(connector, "dlq.search", f"list the dead letters of {application}", body, _decode_dead_letters)
