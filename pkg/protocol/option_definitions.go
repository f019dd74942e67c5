package protocol

import (
	"fmt"
	"math"
	"strconv"
)

// optionDefinitions is the only definition of the queue options. After a change, run `make generate`.
//
// The order is that of the fields of QueueOptions, and therefore of its JSON form.
var optionDefinitions = []OptionDefinition{
	{
		Name: "type", Type: choiceType(TypeConcurrent, TypeStandard, TypeFIFO), Queues: allQueues, Scope: perQueue,
		Summary: "Selects concurrent delivery, or `fifo` to deliver each message group in order, one message at a time.",
		Details: "A route is ordered within each execution. `standard` is a synonym for `concurrent`.",
		Default: "`concurrent`",
	},
	{
		Name: "group_field", Type: payloadFieldType, Queues: durableQueues, Scope: perMessage,
		Summary: "Takes each message's group from this field of its JSON payload.",
		Details: "The value must be a non-empty string or a number. Groups take turns. In the CLI and the SDKs, the option enables FIFO order unless `type` is `concurrent`.",
	},
	{
		Name: "serial", Type: booleanType, Queues: durableQueues, Scope: perQueue,
		Summary: "Selects whether a FIFO queue treats all messages as one group (true) or uses the publishers' groups (false).",
		Details: "A named FIFO queue needs this option or `group_field`. In the CLI and the SDKs, either value enables FIFO order.",
		Default: "true for an observer and false for a route",
	},
	{
		Name: "on_dead_letter", Type: choiceType(DeadLetterContinue, DeadLetterBlock, DeadLetterDivert), Queues: allQueues, Scope: perGroup,
		Summary: "Selects how a FIFO group proceeds after one of its messages is dead-lettered.",
		Details: "`continue` delivers the next message, `block` waits until the dead letter is handled or discarded, and `divert` dead-letters the group's queued messages too.",
		Default: "`continue`",
	},
	{
		Name: "max_priority", Type: boundedType[uint8](FormInteger, 1, math.MaxUint8), Queues: allQueues, Scope: perQueue,
		Summary: "Enables priorities up to this value.",
		Details: "Messages with a higher priority are delivered first, and priorities above the value count as the value. A FIFO queue ignores priorities. A definition cannot change the value of a named queue.",
		Default: "no priorities",
	},
	{
		Name: "priority_field", Type: payloadFieldType, Queues: workQueues, Scope: perMessage,
		Summary: "Takes each message's priority from this field of its JSON payload.",
		Details: "It has no effect without `max_priority`.",
		remedy:  "set the priority when publishing",
	},
	{
		Name: "once_field", Type: payloadFieldType, Queues: routeQueues, Scope: perQueue,
		Summary: "Stores only the first message of an execution for each value of this top-level field of its JSON payload.",
		Details: "The value must be a string or an integer, unless the message has a once key of its own.",
		remedy:  "publish with a deduplication id, or enqueue with a unique key",
	},
	{
		Name: "queue_concurrency", Type: boundedType[int](FormInteger, 1, MaxConcurrency), Queues: durableQueues, Scope: perQueue + ", or a route in all executions",
		Summary: "Limits the deliveries in flight across all workers.",
		Details: "For a stage or a route in all executions, it limits all executions together, and `run_concurrency` limits each of them. Each worker has its own limit too.",
		Default: fmt.Sprintf("no limit, or %d for a named queue that no application declares", DefaultConcurrency),
	},
	{
		Name: "group_concurrency", Type: boundedType[int](FormInteger, 1, MaxConcurrency), Queues: durableQueues, Scope: perGroup + ", or of a route in all executions",
		Summary: "Limits the deliveries in flight of each message group across all workers.",
		Details: "For a stage or a route in all executions, a group's limit spans all executions. The messages without a group form one group. A FIFO group has one delivery at a time in each queue.",
		Default: "no limit",
	},
	{
		Name: "run_concurrency", Type: boundedType[int](FormInteger, 1, MaxConcurrency), Queues: routeQueues, Scope: perQueue,
		Summary: "Limits a route's deliveries in flight in each execution, across all workers.",
		Details: "It keeps one run from taking all workers, or all of `queue_concurrency`.",
		Default: "no limit",
		remedy:  "use queue_concurrency",
	},
	{
		Name: "rate_limit", Type: rateType, Queues: durableQueues, Scope: perQueue + ", or a route in all executions",
		Summary: "Limits the deliveries, including retries, that start in any period across all workers.",
		Details: "They are spread evenly, but with `100/1m,burst=20`, 20 of them can start at once. For a stage or a route in all executions, it limits all executions together, which take turns. A limit of one execution's route applies in addition.",
		Default: "`none`",
	},
	{
		Name: "group_rate_limit", Type: rateType, Queues: durableQueues, Scope: perGroup + ", or of a route in all executions",
		Summary: "Limits the delivery rate of each message group, as `rate_limit` does for the queue.",
		Details: "For a stage or a route in all executions, a group's limit spans all executions. The messages without a group form one group.",
		Default: "`none`",
	},
	{
		Name: "backpressure", Type: booleanType, Queues: routeQueues, Scope: perQueue,
		Summary: "Pauses a route's deliveries while a route that it feeds has a large backlog in the same execution.",
		Default: "true for the stage of an application, and otherwise false",
	},
	{
		Name: "max_failed", Type: boundedType[Optional[int64]](FormInteger, 0, math.MaxInt32), Queues: routeQueues, Scope: perQueue,
		Summary: "Sets the failure budget: the number of a route's failed items that each execution may skip without an operator.",
		Details: "An execution skips them once it has all of its input and nothing else to run. It fails instead, and skips no item, if a failing route exceeds its budget or has had no success.",
		Default: "0",
	},
	{
		Name: "delay_ms", Type: boundedType[Optional[int64]](FormDuration, 0, MaxDurationMs), Queues: durableQueues, Scope: perMessage,
		Summary: "Sets the minimum time between a publish and its first delivery.",
		Default: "no delay",
	},
	{
		Name: "timeout_ms", Type: durationType, ObserverMax: MaxObserverTimeoutMs, Queues: allQueues, Scope: perMessage,
		Summary: "Limits the duration of one attempt.",
		Details: "It is measured from the start of the handler. When it expires, the handler is cancelled and the attempt fails. A subscriber's value applies only to its own deliveries.",
		Default: fmt.Sprintf("%s, or %s for an observer or a webhook", formatMs(DefaultTimeoutMs), formatMs(DefaultObserverTimeoutMs)),
	},
	{
		Name: "max_retries", Type: boundedType[int](FormInteger, 1, MaxMaxRetries), Queues: durableQueues, Scope: perMessage,
		Summary: "Sets the number of failed attempts, including the first, after which a message is dead-lettered.",
		Details: "Without this option, a webhook is retried for a day.",
		Default: strconv.Itoa(DefaultMaxRetries) + ", unless the broker's configuration has another",
	},
	{
		Name: "backoff_ms", Type: durationType, Queues: durableQueues, Scope: perMessage,
		Summary: "Sets the delay before the second attempt.",
		Details: "`backoff_type`, `backoff_max_ms` and `backoff_jitter` determine the later delays.",
		Default: formatMs(DefaultBackoffMs),
	},
	{
		Name: "backoff_type", Type: choiceType(BackoffExponential, BackoffLinear, BackoffFixed), Queues: durableQueues, Scope: perMessage,
		Summary: "Selects how the retry delay grows from `backoff_ms`.",
		Default: "`exponential`, which doubles the delay with each attempt",
	},
	{
		Name: "backoff_max_ms", Type: durationType, Queues: durableQueues, Scope: perMessage,
		Summary: "Caps the retry delay.",
		Details: "It must be at least `backoff_ms`, and does not shorten a delay that a handler requests.",
		Default: "1h, or `backoff_ms` if that is longer",
	},
	{
		Name: "backoff_jitter", Type: choiceType(JitterNone, JitterEqual, JitterFull), Queues: durableQueues, Scope: perMessage,
		Summary: "Shortens each retry delay at random: `equal` by up to a half, and `full` by up to seven eighths.",
		Default: "`none`, or `equal` for a webhook without `max_retries`",
	},
	{
		Name: "incompatible_grace_ms", Type: durationType, Queues: durableQueues, Scope: perMessage,
		Summary: "Limits how long a message waits for a worker that can decode it, before it is dead-lettered.",
		Details: "The period starts when the first worker hands the message back.",
		Default: formatMs(DefaultIncompatibleGraceMs),
	},
	{
		Name: "result_ttl_ms", Type: durationType, Queues: workQueues, Scope: perMessage,
		Summary: "Keeps the result or error of each finished message for this long.",
		Details: "Waiting for a result requires this option.",
		Default: "no results are kept",
	},
	{
		Name: "result_max_bytes", Type: boundedType[int64](FormSize, minResultMaxBytes, 1<<50), Queues: workQueues, Scope: perQueue,
		Summary: "Limits the total size of the kept results.",
		Details: "Each result counts 200 extra bytes, and the results that expire first are evicted. It requires `result_ttl_ms`.",
		Default: "no limit",
	},
	{
		Name: "retention", Type: boundedType[Retention](FormRetention, 0, MaxDurationMs), Queues: []QueueKind{QueueKindObserver}, Scope: perQueue,
		Summary: "Sets how long an observer's queue keeps receiving its topic without a subscriber.",
		Default: "forever with an observer id, a consumer group or a webhook, and otherwise the mesh's `subscriber_retention_ms` (30s)",
	},
}

// The values of OptionDefinition.Queues that several options have.
var (
	routeQueues   = []QueueKind{QueueKindRoute}
	workQueues    = []QueueKind{QueueKindRoute, QueueKindNamed}
	durableQueues = []QueueKind{QueueKindRoute, QueueKindNamed, QueueKindObserver}
	allQueues     = []QueueKind{QueueKindRoute, QueueKindNamed, QueueKindObserver, QueueKindListener}
)

// The values of OptionDefinition.Scope.
const (
	perQueue   = "Queue"
	perGroup   = "Group of a queue"
	perMessage = "Message"
)
