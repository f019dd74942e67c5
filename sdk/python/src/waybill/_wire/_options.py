"""The options of clients, subscriptions and queues, and their wire form."""

import json
import uuid
from collections.abc import Collection, Mapping
from typing import Any, Literal, TypedDict

from opentelemetry.trace import TracerProvider

from waybill._wire import _names, _typed
from waybill._wire._auth import Auth
from waybill._wire._errors import Code, Duration, WaybillError, invalid, milliseconds

DEFAULT_CONCURRENCY = 10
MAX_CONCURRENCY = 65536

OnDeadLetter = Literal["continue", "block", "divert"]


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


class _DeliveryOptions(TypedDict, total=False):
    type: Literal["concurrent", "fifo"]
    """`fifo` delivers each message group in order, one at a time, and for a stage or route within each run. The
    default is `concurrent`."""
    on_dead_letter: OnDeadLetter
    """What happens to the rest of a FIFO group after a dead letter. The default is `continue`."""
    max_priority: int
    """1 to 255 enables priorities. A named queue cannot change it later."""
    timeout: Duration
    """The seconds allowed for one attempt. The default is 1,800, or 30 for an observer. A subscription's value applies
    only to its own deliveries."""


class JobQueueOptions(_DeliveryOptions, total=False):
    """The options of `App.queue`, which every other kind of queue has too."""

    group_field: str
    """Takes each message's group from this field of its JSON payload. Groups take turns. It enables FIFO order unless
    `type` is `concurrent`."""
    serial: bool
    """Enables FIFO order. True treats all messages as one group, which is the default of a FIFO observer. False uses
    the publishers' groups."""
    priority_field: str
    """Takes each message's priority from this field of its JSON payload. Observers cannot have it."""
    queue_concurrency: int
    """The most deliveries in flight across all workers, for a stage or route in each run. The default is no limit, or
    10 for a named queue that no application declares."""
    group_concurrency: int
    """Like `queue_concurrency`, for each message group, and so for a stage in each run. The default is no limit."""
    rate_limit: str
    """The most deliveries, including retries, that start in any period across all workers, such as `10/s` or
    `100/5m`. With `100/1m,burst=20`, 20 of them can start at once. `none` removes the limit. On a stage or `*/ROUTE` it
    applies to all runs together, which take turns."""
    group_rate_limit: str
    """Like `rate_limit`, for each message group. On a stage or `*/ROUTE`, a group's limit spans all runs."""
    delay: Duration
    """The seconds between a publish and its first delivery. The default is 0."""
    max_retries: int
    """The number of failed attempts, including the first, after which a message is dead-lettered. The default is 3."""
    backoff: Duration
    """The seconds before the second attempt. The default is 1."""
    backoff_type: Literal["exponential", "linear", "fixed"]
    """How the retry delay grows. The default is `exponential`, which doubles it with each attempt."""
    backoff_max: Duration
    """The maximum retry delay in seconds, at least `backoff`. The default is 3,600, or `backoff` if that is longer."""
    backoff_jitter: Literal["none", "equal", "full"]
    """Shortens each delay at random: `equal` by up to a half, `full` by up to seven eighths. The default is `none`."""
    incompatible_grace: Duration
    """The seconds for which a message waits for a worker that can decode its arguments, from the first time that one
    hands it back. It is then dead-lettered. The default is 3,600."""
    result_ttl: Duration
    """The seconds for which the result or error of a finished message is kept, which `Handle.result` requires. By
    default, none is kept. Observers cannot have it."""
    result_max_bytes: int
    """Limits the total size of the kept results, from 1 MiB. The default is no limit. It requires `result_ttl`."""


class _RouteOptions(TypedDict, total=False):
    backpressure: bool
    """Pauses a route's deliveries while a route that it feeds has a large backlog in the same execution. The default is
    True for the stage of an `App`, and otherwise False. Only routes can have it."""
    max_failed: int
    """The failure budget: how many of this route's failed items each run may skip without an operator. A run skips them
    once it has all of its input and nothing else to run, if every failing route has had a success and fits its budget.
    Otherwise the run fails and skips nothing. The default is 0. Only routes can have it."""


class QueueOptions(JobQueueOptions, _RouteOptions, total=False):
    """The options of any kind of queue, for `define`, `work` and `observe`. See docs/reference/queue-options.md.

    An omitted option keeps the value that the queue has stored.
    """

    once_field: str
    """Takes each message's `once_key` from this field of its JSON payload. Only routes can have it."""
    retention: Duration | Literal["forever"]
    """The seconds for which an observer's queue keeps receiving its topic without a subscriber. The default is
    `"forever"` with an `observer_id` or a `consumer_group`, and otherwise 30."""


class _SubscriptionOptions(TypedDict, total=False):
    name: str
    """The name in listings. The default is the route or topic."""
    concurrency: int
    """The most handlers that this worker runs at once, up to 65,536. The default is 10, and 0 pauses delivery."""


class ListenOptions(_SubscriptionOptions, _DeliveryOptions, total=False):
    """The options of `listen`."""

    execution: str
    """An execution under which the subscription is listed. It does not affect which messages arrive."""


class WorkOptions(_SubscriptionOptions, QueueOptions, total=False):
    """The options of `work`."""


class HandlerOptions(JobQueueOptions, total=False):
    """The options of `App.job` and `App.stage`. An omitted queue option has its default."""

    concurrency: int
    """The most runs of this handler at once in one worker. All handlers also share the worker's `--concurrency`."""


class StageOptions(HandlerOptions, _RouteOptions, total=False):
    """The options of `App.stage`."""


class ObserveOptions(WorkOptions, ListenOptions, total=False):
    """The options of `observe`."""

    observer_id: str
    """Names the durable queue. The default is a random id, which leaves an orphaned queue when the observer stops."""
    consumer_group: str
    """Shares one durable queue among all observers of the topic that use this name."""
    filter: Mapping[str, object]
    """Delivers only matching messages, such as `{"input.total": {"$gte": 100}}`. See docs/reference/filters.md."""


_OPTIONS_OF_KIND = {
    "work": WorkOptions.__optional_keys__ - {"retention"},
    "listen": ListenOptions.__optional_keys__,
    "observe": ObserveOptions.__optional_keys__,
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


def _choice(option: str, value: object, *choices: str) -> str:
    return _typed.parse(option, value, _typed.choice(*choices))


def _filter(value: object) -> object:
    """Return a copy of a filter. The registry validates its operators."""
    if not isinstance(value, Mapping):
        raise WaybillError(Code.INVALID_FILTER, f"invalid filter {value!r:.80}: must be a dict")
    try:
        return json.loads(json.dumps(dict(value), allow_nan=False))
    except (TypeError, ValueError) as error:
        raise WaybillError(Code.INVALID_FILTER, f"the filter cannot be encoded as JSON: {error}") from None


def _encode(options: Mapping[str, object]) -> dict[str, Any]:  # noqa: C901, PLR0912 - one case per option
    """Convert options to wire fields."""
    fields: dict[str, Any] = {}
    for option, value in options.items():
        match option:
            case "name" | "priority_field" | "group_field" | "once_field":
                fields[option] = text(option, value)
            case "concurrency":
                fields[option] = integer(option, value, 0, MAX_CONCURRENCY)
            case "queue_concurrency" | "group_concurrency":
                fields[option] = integer(option, value, 1, MAX_CONCURRENCY)
            case "max_retries":
                fields[option] = integer(option, value, 1, 1_000_000)
            case "max_failed":
                fields[option] = integer(option, value, 0, (1 << 31) - 1)
            case "result_max_bytes":
                fields[option] = integer(option, value, 1 << 20, (1 << 53) - 1)
            case "max_priority":
                fields[option] = integer(option, value, 1, 255)
            case "backoff" | "backoff_max" | "timeout" | "result_ttl" | "incompatible_grace":
                fields[f"{option}_ms"] = milliseconds(option, value)
            case "on_dead_letter":
                fields[option] = _choice(option, value, "continue", "block", "divert")
            case "rate_limit" | "group_rate_limit":
                fields[option] = _typed.parse(option, value, _typed.rate)
            case "execution":
                fields[option] = _names.EXECUTION.check(value)
            case "observer_id":
                fields[option] = _names.OBSERVER.check(value)
            case "consumer_group":
                fields["group"] = _names.GROUP.check(value)
            case "filter" if filters := _filter(value):
                fields["filters"] = filters
            case "retention" if isinstance(value, str) and value.strip().lower() == "forever":
                fields[option] = "forever"
            case "retention":
                fields[option] = f"{milliseconds(option, value, minimum=0)}ms"
            case "type":
                fields[option] = _choice(option, value, "concurrent", "fifo")
            case "serial" | "backpressure":
                fields[option] = _boolean(option, value)
            case "backoff_type":
                fields[option] = _choice(option, value, "exponential", "linear", "fixed")
            case "backoff_jitter":
                fields[option] = _choice(option, value, "none", "equal", "full")
            case "delay":
                fields["delay_ms"] = milliseconds(option, value, minimum=0)
    if "serial" in fields or "group_field" in fields:
        fields.setdefault("type", "fifo")
    if "serial" in fields and fields["type"] != "fifo":
        raise invalid("type concurrent contradicts serial, which enables FIFO order: remove one of them")
    return fields


def subscription_spec(kind: str, options: Mapping[str, object], **source: object) -> dict[str, Any]:
    """Return a subscription's entry in a registration. `source` has the fields that name its queue or topic."""
    check_known(kind, options, _OPTIONS_OF_KIND[kind])
    spec = {"kind": kind, **source, **_encode(options)}
    if "observer_id" in spec:
        spec["ref"] = ":stable"  # ends the subscription's ref; otherwise the mesh would let a UUID expire
    elif kind == "observe" and "group" not in spec:
        spec["observer_id"] = str(uuid.uuid4())
    return spec


def option_patch(options: Mapping[str, object], reset: Collection[str]) -> dict[str, Any]:
    """Return the `options` of a request that defines a queue."""
    check_known("define", {**options, **dict.fromkeys(reset)}, QueueOptions.__optional_keys__)
    durations = "backoff", "backoff_max", "timeout", "delay", "result_ttl", "incompatible_grace"
    return {f"{option}_ms" if option in durations else option: None for option in reset} | _encode(options)
