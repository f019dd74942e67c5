"""The options of clients, subscriptions and queues, and their wire form."""

import json
import math
import re
import uuid
from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import Any, Literal, TypedDict

from opentelemetry.trace import TracerProvider

from waybill._wire import _names, _typed
from waybill._wire._auth import Auth
from waybill._wire._errors import Code, Duration, WaybillError, invalid, milliseconds
from waybill._wire._queue_options import (
    DEFINITIONS,
    JobQueueOptions,
    ListenerQueueOptions,
    QueueOptions,
    RouteQueueOptions,
)

DEFAULT_CONCURRENCY = 10
MAX_CONCURRENCY = 65536

_SURROUNDING_SPACE = re.compile(r"^[^\S\x1c-\x1f]|[^\S\x1c-\x1f]\Z")  # unlike Python, the mesh has no space in 1C to 1F


class AppOptions(TypedDict, total=False):
    """The connection options that `App` and `connect` have in common."""

    drain_timeout: Duration
    """Seconds for which `close` and `stop` wait for running handlers before they cancel them. The default is 25."""
    liveness_timeout: Duration
    """Seconds for which the process may be blocked or disconnected before the mesh redelivers its messages, from 15 to
    the mesh's `max_liveness_timeout_ms`. If a handler holds the GIL, use its longest run plus 10 s. After a crash, the
    messages wait this long. By default a worker is lost after 15 s. It then raises its own timeout once
    it has been blocked for 10 s, so that a repeated run can finish."""
    auth: Auth
    """The credentials and TLS settings. The default is no credentials."""
    user: str
    """The Waybill user to act as. The default is the user that the key file names."""
    tracer_provider: TracerProvider
    """The provider of the client's spans. The default is OpenTelemetry's global provider."""


class ConnectOptions(AppOptions, total=False):
    """The options of `connect` and `connect_sync`."""

    namespace: str
    """Qualifies `name`, and is the namespace of the functions in `enqueue`. The default is `default`."""
    name: str
    """The worker name. The default is `<host>/<program>`. A worker reclaims the observer ids of an earlier worker with
    the same name and namespace, so set a stable name in a container. Message histories show it as the publisher."""


class _SubscriptionOptions(TypedDict, total=False):
    name: str
    """The name in listings. The default is the route or topic."""
    concurrency: int
    """The most handlers that this worker runs at once, up to 65,536. The default is 10, and 0 pauses delivery."""


class _TopicOptions(_SubscriptionOptions, ListenerQueueOptions, total=False):
    execution: str
    """An execution under which the subscription is listed. It does not affect which messages arrive."""


class ListenOptions(_TopicOptions, total=False):
    """The options of `listen`."""

    max_retries: Literal[1]
    """A listener attempts each message once, with or without this option. For retries, use `observe`."""


class WorkOptions(_SubscriptionOptions, QueueOptions, total=False):
    """The options of `work`."""


class CronOptions(TypedDict, total=False):
    """Defines when a schedule ticks. None has the same effect as omitting an option."""

    cron: str | None
    """A cron expression with five fields, such as `30 2 * * mon-fri`, or six of which the first is the second. It may
    also be `@hourly`, `@daily`, `@weekly`, `@monthly` or `@yearly`. On a job or stage, it declares a schedule with the
    same name and without arguments; see `App.schedule`."""
    time_zone: str | None
    """The IANA name of the zone in which `cron` is evaluated. The default is UTC."""
    skip_if_pending: bool | None
    """Skip a tick while the previous job or run is unfinished. For a job, it needs the builtin broker."""


class HandlerOptions(JobQueueOptions, CronOptions, total=False):
    """The options of `App.job` and `App.stage`. An omitted queue option has its default."""

    concurrency: int
    """The most runs of this handler at once in one worker. All handlers also share the worker's `--concurrency`."""


class StageOptions(HandlerOptions, RouteQueueOptions, total=False):
    """The options of `App.stage`."""


class ObserveOptions(WorkOptions, _TopicOptions, total=False):
    """The options of `observe`."""

    observer_id: str
    """Names the durable queue. The default is a random id, which leaves an orphaned queue when the observer stops."""
    consumer_group: str
    """Shares one durable queue among all observers of the topic that use this name."""
    filter: Mapping[str, object]
    """Delivers only matching messages, such as `{"input.total": {"$gte": 100}}`. See docs/reference/filters.md."""


def known_options(options: Collection[str], queue_kind: str) -> frozenset[str]:
    """Return `options` without the queue options that a kind of queue refuses."""
    return frozenset(name for name in options if name not in DEFINITIONS or queue_kind in DEFINITIONS[name].queues)


_OPTIONS_OF_KIND = {
    "work": known_options(WorkOptions.__optional_keys__, "route"),
    "listen": ListenOptions.__optional_keys__,
    "observe": known_options(ObserveOptions.__optional_keys__, "observer"),
}


def check_known(operation: str, options: Mapping[str, object], known: Collection[str]) -> None:
    for option in options:
        if option not in known:
            raise invalid(f"{option!r} is not an option of {operation}: use {', '.join(sorted(known))}")


def integer(option: str, value: object, minimum: int, maximum: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
        raise invalid(f"invalid {option} {value!r}: must be an integer from {minimum} to {maximum}")
    return value


def text(option: str, value: object) -> str:
    if not isinstance(value, str) or not value:
        raise invalid(f"invalid {option} {value!r:.80}: must be a non-empty string")
    return value


def milliseconds_in_year(option: str, duration: object, minimum: float = 0.001) -> int:
    """Convert a `Duration` that may not exceed one year."""
    return milliseconds(option, duration, minimum, years=1)


def _boolean(option: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise invalid(f"invalid {option} {value!r:.80}: must be True or False")
    return value


def _payload_field(option: str, value: object, maximum: int) -> str:
    name = text(option, value)
    if len(name.encode(errors="surrogatepass")) > maximum or _SURROUNDING_SPACE.search(name):
        raise invalid(f"invalid {option} {name!r:.80}: must have at most {maximum} bytes and no surrounding space")
    return name


def _bounded_milliseconds(option: str, value: object, minimum_ms: int, maximum_ms: int) -> int:
    """Validate a `Duration`, and round it up to milliseconds."""
    seconds = value.total_seconds() if isinstance(value, timedelta) else value
    low, high = minimum_ms / 1000, maximum_ms / 1000
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not low <= seconds <= high:
        limits = f"from {low:.15g} to {high:.15g}"
        raise invalid(f"invalid {option} {value!r:.80}: must be a number of seconds {limits}, or such a timedelta")
    return math.ceil(round(seconds * 1000, 6))


def _queue_value(option: str, value: object, *, is_observer: bool) -> object:
    """Validate the value of a queue option, and return its wire form."""
    definition = DEFINITIONS[option]
    minimum, maximum = definition.minimum, (is_observer and definition.observer_maximum) or definition.maximum
    match definition.form:
        case "boolean":
            return _boolean(option, value)
        case "integer" | "size":
            return integer(option, value, minimum, maximum)
        case "duration":
            return _bounded_milliseconds(option, value, minimum, maximum)
        case "choice":
            return _typed.parse(option, value, _typed.choice(*definition.choices))
        case "field":
            return _payload_field(option, value, maximum)
        case "rate":
            return _typed.parse(option, value, _typed.rate)
        case "retention":
            if isinstance(value, str) and value.strip().lower() == "forever":
                return "forever"
            return f"{_bounded_milliseconds(option, value, minimum, maximum)}ms"


def _filter(value: object) -> object:
    """Return a copy of a filter. The registry validates its operators."""
    if not isinstance(value, Mapping):
        raise WaybillError(Code.INVALID_FILTER, f"invalid filter {value!r:.80}: must be a dict")
    try:
        return json.loads(json.dumps(dict(value), allow_nan=False))
    except (TypeError, ValueError) as error:
        raise WaybillError(Code.INVALID_FILTER, f"the filter cannot be encoded as JSON: {error}") from None


def _encode(options: Mapping[str, object], *, is_observer: bool = False) -> dict[str, Any]:
    """Convert options to wire fields."""
    fields: dict[str, Any] = {}
    for option, value in options.items():
        match option:
            case _ if option in DEFINITIONS:
                fields[DEFINITIONS[option].wire_name] = _queue_value(option, value, is_observer=is_observer)
            case "name":
                fields[option] = text(option, value)
            case "concurrency":
                fields[option] = integer(option, value, 0, MAX_CONCURRENCY)
            case "execution":
                fields[option] = _names.EXECUTION.check(value)
            case "observer_id":
                fields[option] = _names.OBSERVER.check(value)
            case "consumer_group":
                fields["group"] = _names.GROUP.check(value)
            case "filter" if filters := _filter(value):
                fields["filters"] = filters
    if "serial" in fields or "group_field" in fields:
        fields.setdefault("type", "fifo")
    if "serial" in fields and fields["type"] != "fifo":
        raise invalid(f"type {fields['type']} contradicts serial, which enables FIFO order: remove one of them")
    return fields


def subscription_spec(kind: str, options: Mapping[str, object], **source: object) -> dict[str, Any]:
    """Return a subscription's entry in a registration. `source` has the fields that name its queue or topic."""
    check_known(kind, options, _OPTIONS_OF_KIND[kind])
    spec = {"kind": kind, **source, **_encode(options, is_observer=kind == "observe")}
    if kind == "listen" and spec.get("max_retries", 1) != 1:
        raise invalid(f"invalid max_retries {spec['max_retries']}: must be 1 for a listener; use observe for retries")
    if "observer_id" in spec:
        spec["ref"] = ":stable"  # ends the subscription's ref; otherwise the mesh would let a UUID expire
    elif kind == "observe" and "group" not in spec:
        spec["observer_id"] = str(uuid.uuid4())
    return spec


def option_patch(options: Mapping[str, object], reset: Collection[str]) -> dict[str, Any]:
    """Return the `options` of a request that defines a queue."""
    check_known("define", {**options, **dict.fromkeys(reset)}, QueueOptions.__optional_keys__)
    return {DEFINITIONS[option].wire_name: None for option in reset} | _encode(options)
