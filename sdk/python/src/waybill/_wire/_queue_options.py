# Code generated from pkg/protocol/option_definitions.go by `make generate`. DO NOT EDIT.

"""The types and the definitions of the queue options."""

from typing import Literal, NamedTuple, TypedDict

from waybill._wire._errors import Duration


class ListenerQueueOptions(TypedDict, total=False):
    """The queue options of a listener."""

    type: Literal["concurrent", "standard", "fifo"]
    """Selects concurrent delivery, or `fifo` to deliver each message group in order, one message at a time. A route
    is ordered within each execution. `standard` is a synonym for `concurrent`. Values: `concurrent`, `standard`,
    `fifo`. Default: `concurrent`."""
    on_dead_letter: Literal["continue", "block", "divert"]
    """Selects how a FIFO group proceeds after one of its messages is dead-lettered. `continue` delivers the next
    message, `block` waits until the dead letter is handled or discarded, and `divert` dead-letters the group's
    queued messages too. Values: `continue`, `block`, `divert`. Default: `continue`."""
    max_priority: int
    """Enables priorities up to this value. Messages with a higher priority are delivered first, and priorities above
    the value count as the value. A FIFO queue ignores priorities. A definition cannot change the value of a named
    queue. Values: 1 to 255. Default: no priorities."""
    timeout: Duration
    """Limits the duration of one attempt. It is measured from the start of the handler. When it expires, the handler
    is cancelled and the attempt fails. A subscriber's value applies only to its own deliveries. Values: 1ms to
    365d, and at most 30m for an observer. Default: 30m, or 30s for an observer or a webhook. A number gives
    seconds."""


class JobQueueOptions(ListenerQueueOptions, total=False):
    """The options of `App.queue`."""

    group_field: str
    """Takes each message's group from this field of its JSON payload. The value must be a non-empty string or a
    number. Groups take turns. In the CLI and the SDKs, the option enables FIFO order unless `type` is
    `concurrent`. Only for routes, named queues and observers."""
    serial: bool
    """Selects whether a FIFO queue treats all messages as one group (true) or uses the publishers' groups (false). A
    named FIFO queue needs this option or `group_field`. In the CLI and the SDKs, either value enables FIFO order.
    Only for routes, named queues and observers. Default: true for an observer and false for a route."""
    priority_field: str
    """Takes each message's priority from this field of its JSON payload. It has no effect without `max_priority`.
    Only for routes and named queues."""
    queue_concurrency: int
    """Limits the deliveries in flight across all workers. For a stage or a route in all executions, it limits all
    executions together, and `run_concurrency` limits each of them. Each worker has its own limit too. Only for
    routes, named queues and observers. Values: 1 to 65,536. Default: no limit, or 10 for a named queue that no
    application declares."""
    group_concurrency: int
    """Limits the deliveries in flight of each message group across all workers. For a stage or a route in all
    executions, a group's limit spans all executions. The messages without a group form one group. A FIFO group
    has one delivery at a time in each queue. Only for routes, named queues and observers. Values: 1 to 65,536.
    Default: no limit."""
    rate_limit: str
    """Limits the deliveries, including retries, that start in any period across all workers. They are spread evenly,
    but with `100/1m,burst=20`, 20 of them can start at once. For a stage or a route in all executions, it limits
    all executions together, which take turns. A limit of one execution's route applies in addition. Only for
    routes, named queues and observers. Values: a rate such as `10/s` or `100/5m`, or `none`. Default: `none`."""
    group_rate_limit: str
    """Limits the delivery rate of each message group, as `rate_limit` does for the queue. For a stage or a route in
    all executions, a group's limit spans all executions. The messages without a group form one group. Only for
    routes, named queues and observers. Values: a rate such as `10/s` or `100/5m`, or `none`. Default: `none`."""
    delay: Duration
    """Sets the minimum time between a publish and its first delivery. Only for routes, named queues and observers.
    Values: 0s to 365d. Default: no delay. A number gives seconds."""
    max_retries: int
    """Sets the number of failed attempts, including the first, after which a message is dead-lettered. Without this
    option, a webhook is retried for a day. Only for routes, named queues and observers. Values: 1 to 1,000,000.
    Default: 3, unless the broker's configuration has another."""
    backoff: Duration
    """Sets the delay before the second attempt. `backoff_type`, `backoff_max` and `backoff_jitter` determine the
    later delays. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1s. A number gives
    seconds."""
    backoff_type: Literal["exponential", "linear", "fixed"]
    """Selects how the retry delay grows from `backoff`. Only for routes, named queues and observers. Values:
    `exponential`, `linear`, `fixed`. Default: `exponential`, which doubles the delay with each attempt."""
    backoff_max: Duration
    """Caps the retry delay. It must be at least `backoff`, and does not shorten a delay that a handler requests.
    Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1h, or `backoff` if that is longer.
    A number gives seconds."""
    backoff_jitter: Literal["none", "equal", "full"]
    """Shortens each retry delay at random: `equal` by up to a half, and `full` by up to seven eighths. Only for
    routes, named queues and observers. Values: `none`, `equal`, `full`. Default: `none`, or `equal` for a webhook
    without `max_retries`."""
    incompatible_grace: Duration
    """Limits how long a message waits for a worker that can decode it, before it is dead-lettered. The period starts
    when the first worker hands the message back. Only for routes, named queues and observers. Values: 1ms to
    365d. Default: 1h. A number gives seconds."""
    result_ttl: Duration
    """Keeps the result or error of each finished message for this long. Waiting for a result requires this option.
    Only for routes and named queues. Values: 1ms to 365d. Default: no results are kept. A number gives seconds."""
    result_max_bytes: int
    """Limits the total size of the kept results. Each result counts 200 extra bytes, and the results that expire
    first are evicted. It requires `result_ttl`. Only for routes and named queues. Values: 1MiB to 1PiB. Default:
    no limit."""


class RouteQueueOptions(TypedDict, total=False):
    """The options of a stage that a job lacks, except `once_field`, which is a parameter of `App.stage`."""

    run_concurrency: int
    """Limits a route's deliveries in flight in each execution, across all workers. It keeps one run from taking all
    workers, or all of `queue_concurrency`. Only for routes. Values: 1 to 65,536. Default: no limit."""
    backpressure: bool
    """Pauses a route's deliveries while a route that it feeds has a large backlog in the same execution. Only for
    routes. Default: true for the stage of an application, and otherwise false."""
    max_failed: int
    """Sets the failure budget: the number of a route's failed items that each execution may skip without an
    operator. An execution skips them once it has all of its input and nothing else to run. It fails instead, and
    skips no item, if a failing route exceeds its budget or has had no success. Only for routes. Values: 0 to
    2,147,483,647. Default: 0."""


class QueueOptions(JobQueueOptions, RouteQueueOptions, total=False):
    """The options of any kind of queue, for `define`, `work` and `observe`. See docs/reference/queue-options.md.

    An omitted option keeps the value that the queue has stored.
    """

    once_field: str
    """Stores only the first message of an execution for each value of this top-level field of its JSON payload. The
    value must be a string or an integer, unless the message has a once key of its own. Only for routes."""
    retention: Duration | Literal["forever"]
    """Sets how long an observer's queue keeps receiving its topic without a subscriber. Only for observers. Values:
    a duration from 0s to 365d, or forever. Default: forever with an observer id, a consumer group or a webhook,
    and otherwise the mesh's `subscriber_retention_ms` (30s). A number gives seconds."""


class Definition(NamedTuple):
    """The valid values of an option. The bounds are in the units of the wire: milliseconds or bytes."""

    wire_name: str
    form: Literal["boolean", "integer", "duration", "size", "choice", "field", "rate", "retention"]
    queues: set[str]
    minimum: int = 0
    maximum: int = 0
    observer_maximum: int = 0
    choices: tuple[str, ...] = ()


DEFINITIONS = {
    "type": Definition(
        "type",
        "choice",
        queues={"route", "named queue", "observer", "listener"},
        choices=("concurrent", "standard", "fifo"),
    ),
    "group_field": Definition(
        "group_field",
        "field",
        queues={"route", "named queue", "observer"},
        minimum=1,
        maximum=256,
    ),
    "serial": Definition(
        "serial",
        "boolean",
        queues={"route", "named queue", "observer"},
    ),
    "on_dead_letter": Definition(
        "on_dead_letter",
        "choice",
        queues={"route", "named queue", "observer", "listener"},
        choices=("continue", "block", "divert"),
    ),
    "max_priority": Definition(
        "max_priority",
        "integer",
        queues={"route", "named queue", "observer", "listener"},
        minimum=1,
        maximum=255,
    ),
    "priority_field": Definition(
        "priority_field",
        "field",
        queues={"route", "named queue"},
        minimum=1,
        maximum=256,
    ),
    "once_field": Definition(
        "once_field",
        "field",
        queues={"route"},
        minimum=1,
        maximum=256,
    ),
    "queue_concurrency": Definition(
        "queue_concurrency",
        "integer",
        queues={"route", "named queue", "observer"},
        minimum=1,
        maximum=65536,
    ),
    "group_concurrency": Definition(
        "group_concurrency",
        "integer",
        queues={"route", "named queue", "observer"},
        minimum=1,
        maximum=65536,
    ),
    "run_concurrency": Definition(
        "run_concurrency",
        "integer",
        queues={"route"},
        minimum=1,
        maximum=65536,
    ),
    "rate_limit": Definition(
        "rate_limit",
        "rate",
        queues={"route", "named queue", "observer"},
    ),
    "group_rate_limit": Definition(
        "group_rate_limit",
        "rate",
        queues={"route", "named queue", "observer"},
    ),
    "backpressure": Definition(
        "backpressure",
        "boolean",
        queues={"route"},
    ),
    "max_failed": Definition(
        "max_failed",
        "integer",
        queues={"route"},
        minimum=0,
        maximum=2147483647,
    ),
    "delay": Definition(
        "delay_ms",
        "duration",
        queues={"route", "named queue", "observer"},
        minimum=0,
        maximum=31536000000,
    ),
    "timeout": Definition(
        "timeout_ms",
        "duration",
        queues={"route", "named queue", "observer", "listener"},
        minimum=1,
        maximum=31536000000,
        observer_maximum=1800000,
    ),
    "max_retries": Definition(
        "max_retries",
        "integer",
        queues={"route", "named queue", "observer"},
        minimum=1,
        maximum=1000000,
    ),
    "backoff": Definition(
        "backoff_ms",
        "duration",
        queues={"route", "named queue", "observer"},
        minimum=1,
        maximum=31536000000,
    ),
    "backoff_type": Definition(
        "backoff_type",
        "choice",
        queues={"route", "named queue", "observer"},
        choices=("exponential", "linear", "fixed"),
    ),
    "backoff_max": Definition(
        "backoff_max_ms",
        "duration",
        queues={"route", "named queue", "observer"},
        minimum=1,
        maximum=31536000000,
    ),
    "backoff_jitter": Definition(
        "backoff_jitter",
        "choice",
        queues={"route", "named queue", "observer"},
        choices=("none", "equal", "full"),
    ),
    "incompatible_grace": Definition(
        "incompatible_grace_ms",
        "duration",
        queues={"route", "named queue", "observer"},
        minimum=1,
        maximum=31536000000,
    ),
    "result_ttl": Definition(
        "result_ttl_ms",
        "duration",
        queues={"route", "named queue"},
        minimum=1,
        maximum=31536000000,
    ),
    "result_max_bytes": Definition(
        "result_max_bytes",
        "size",
        queues={"route", "named queue"},
        minimum=1048576,
        maximum=1125899906842624,
    ),
    "retention": Definition(
        "retention",
        "retention",
        queues={"observer"},
        minimum=0,
        maximum=31536000000,
    ),
}
