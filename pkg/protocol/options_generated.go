// Code generated from pkg/protocol/option_definitions.go by `make generate`. DO NOT EDIT.

package protocol

import "cmp"

// QueueOptions configures a queue: a route of an execution, a named queue, or the queue of an observer or consumer
// group. A zero field is unset. It keeps the value that the queue has stored, or else the default, which the
// configuration of the queue's broker can change. docs/reference/queue-options.md describes each option.
type QueueOptions struct {
	// Type selects concurrent delivery, or "fifo" to deliver each message group in order, one message at a time. A
	// route is ordered within each execution. "standard" is a synonym for "concurrent". Values: "concurrent",
	// "standard", "fifo". Default: "concurrent".
	Type QueueType `json:"type,omitempty"`
	// GroupField takes each message's group from this field of its JSON payload. The value must be a non-empty
	// string or a number. Groups take turns. In the CLI and the SDKs, the option enables FIFO order unless Type is
	// "concurrent". Only for routes, named queues and observers.
	GroupField string `json:"group_field,omitempty"`
	// Serial selects whether a FIFO queue treats all messages as one group (true) or uses the publishers' groups
	// (false). A named FIFO queue needs this option or GroupField. In the CLI and the SDKs, either value enables
	// FIFO order. Only for routes, named queues and observers. Default: true for an observer and false for a route.
	Serial Optional[bool] `json:"serial,omitzero"`
	// OnDeadLetter selects how a FIFO group proceeds after one of its messages is dead-lettered. "continue" delivers
	// the next message, "block" waits until the dead letter is handled or discarded, and "divert" dead-letters the
	// group's queued messages too. Values: "continue", "block", "divert". Default: "continue".
	OnDeadLetter OnDeadLetter `json:"on_dead_letter,omitempty"`
	// MaxPriority enables priorities up to this value. Messages with a higher priority are delivered first, and
	// priorities above the value count as the value. A FIFO queue ignores priorities. A definition cannot change the
	// value of a named queue. Values: 1 to 255. Default: no priorities.
	MaxPriority uint8 `json:"max_priority,omitempty"`
	// PriorityField takes each message's priority from this field of its JSON payload. It has no effect without
	// MaxPriority. Only for routes and named queues.
	PriorityField string `json:"priority_field,omitempty"`
	// OnceField stores only the first message of an execution for each value of this top-level field of its JSON
	// payload. The value must be a string or an integer, unless the message has a once key of its own. Only for
	// routes.
	OnceField string `json:"once_field,omitempty"`
	// QueueConcurrency limits the deliveries in flight across all workers. For a stage or a route in all executions,
	// it limits all executions together, and RunConcurrency limits each of them. Each worker has its own limit too.
	// Only for routes, named queues and observers. Values: 1 to 65,536. Default: no limit, or 10 for a named queue
	// that no application declares.
	QueueConcurrency int `json:"queue_concurrency,omitempty"`
	// GroupConcurrency limits the deliveries in flight of each message group across all workers. For a stage or a
	// route in all executions, a group's limit spans all executions. The messages without a group form one group. A
	// FIFO group has one delivery at a time in each queue. Only for routes, named queues and observers. Values: 1 to
	// 65,536. Default: no limit.
	GroupConcurrency int `json:"group_concurrency,omitempty"`
	// RunConcurrency limits a route's deliveries in flight in each execution, across all workers. It keeps one run
	// from taking all workers, or all of QueueConcurrency. Only for routes. Values: 1 to 65,536. Default: no limit.
	RunConcurrency int `json:"run_concurrency,omitempty"`
	// RateLimit limits the deliveries, including retries, that start in any period across all workers. They are
	// spread evenly, but with "100/1m,burst=20", 20 of them can start at once. For a stage or a route in all
	// executions, it limits all executions together, which take turns. A limit of one execution's route applies in
	// addition. Only for routes, named queues and observers. Values: a rate such as "10/s" or "100/5m", or "none".
	// Default: "none".
	RateLimit RateLimit `json:"rate_limit,omitempty"`
	// GroupRateLimit limits the delivery rate of each message group, as RateLimit does for the queue. For a stage or
	// a route in all executions, a group's limit spans all executions. The messages without a group form one group.
	// Only for routes, named queues and observers. Values: a rate such as "10/s" or "100/5m", or "none". Default:
	// "none".
	GroupRateLimit RateLimit `json:"group_rate_limit,omitempty"`
	// Backpressure pauses a route's deliveries while a route that it feeds has a large backlog in the same
	// execution. Only for routes. Default: true for the stage of an application, and otherwise false.
	Backpressure Optional[bool] `json:"backpressure,omitzero"`
	// MaxFailed sets the failure budget: the number of a route's failed items that each execution may skip without
	// an operator. An execution skips them once it has all of its input and nothing else to run. It fails instead,
	// and skips no item, if a failing route exceeds its budget or has had no success. Only for routes. Values: 0 to
	// 2,147,483,647. Default: 0.
	MaxFailed Optional[int64] `json:"max_failed,omitzero"`
	// DelayMs sets the minimum time between a publish and its first delivery. Only for routes, named queues and
	// observers. Values: 0s to 365d. Default: no delay.
	DelayMs Optional[int64] `json:"delay_ms,omitzero"`
	// TimeoutMs limits the duration of one attempt. It is measured from the start of the handler. When it expires,
	// the handler is cancelled and the attempt fails. A subscriber's value applies only to its own deliveries.
	// Values: 1ms to 365d, and at most 30m for an observer. Default: 30m, or 30s for an observer or a webhook.
	TimeoutMs int64 `json:"timeout_ms,omitempty"`
	// MaxRetries sets the number of failed attempts, including the first, after which a message is dead-lettered.
	// Without this option, a webhook is retried for a day. Only for routes, named queues and observers. Values: 1 to
	// 1,000,000. Default: 3, unless the broker's configuration has another.
	MaxRetries int `json:"max_retries,omitempty"`
	// BackoffMs sets the delay before the second attempt. BackoffType, BackoffMaxMs and BackoffJitter determine the
	// later delays. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1s.
	BackoffMs int64 `json:"backoff_ms,omitempty"`
	// BackoffType selects how the retry delay grows from BackoffMs. Only for routes, named queues and observers.
	// Values: "exponential", "linear", "fixed". Default: "exponential", which doubles the delay with each attempt.
	BackoffType BackoffType `json:"backoff_type,omitempty"`
	// BackoffMaxMs caps the retry delay. It must be at least BackoffMs, and does not shorten a delay that a handler
	// requests. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1h, or BackoffMs if that
	// is longer.
	BackoffMaxMs int64 `json:"backoff_max_ms,omitempty"`
	// BackoffJitter shortens each retry delay at random: "equal" by up to a half, and "full" by up to seven eighths.
	// Only for routes, named queues and observers. Values: "none", "equal", "full". Default: "none", or "equal" for
	// a webhook without MaxRetries.
	BackoffJitter Jitter `json:"backoff_jitter,omitempty"`
	// IncompatibleGraceMs limits how long a message waits for a worker that can decode it, before it is
	// dead-lettered. The period starts when the first worker hands the message back. Only for routes, named queues
	// and observers. Values: 1ms to 365d. Default: 1h.
	IncompatibleGraceMs int64 `json:"incompatible_grace_ms,omitempty"`
	// ResultTTLMs keeps the result or error of each finished message for this long. Waiting for a result requires
	// this option. Only for routes and named queues. Values: 1ms to 365d. Default: no results are kept.
	ResultTTLMs int64 `json:"result_ttl_ms,omitempty"`
	// ResultMaxBytes limits the total size of the kept results. Each result counts 200 extra bytes, and the results
	// that expire first are evicted. It requires ResultTTLMs. Only for routes and named queues. Values: 1MiB to
	// 1PiB. Default: no limit.
	ResultMaxBytes int64 `json:"result_max_bytes,omitempty"`
	// Retention sets how long an observer's queue keeps receiving its topic without a subscriber. Only for
	// observers. Values: a duration from 0s to 365d, or forever. Default: forever with an observer id, a consumer
	// group or a webhook, and otherwise the mesh's "subscriber_retention_ms" (30s).
	Retention Retention `json:"retention,omitempty"`
}

// mergeFields returns o with each field that other sets. It avoids reflection, because routers merge options while
// they handle a publish.
func (o QueueOptions) mergeFields(other QueueOptions) QueueOptions {
	o.Type = cmp.Or(other.Type, o.Type)
	o.GroupField = cmp.Or(other.GroupField, o.GroupField)
	o.Serial = cmp.Or(other.Serial, o.Serial)
	o.OnDeadLetter = cmp.Or(other.OnDeadLetter, o.OnDeadLetter)
	o.MaxPriority = cmp.Or(other.MaxPriority, o.MaxPriority)
	o.PriorityField = cmp.Or(other.PriorityField, o.PriorityField)
	o.OnceField = cmp.Or(other.OnceField, o.OnceField)
	o.QueueConcurrency = cmp.Or(other.QueueConcurrency, o.QueueConcurrency)
	o.GroupConcurrency = cmp.Or(other.GroupConcurrency, o.GroupConcurrency)
	o.RunConcurrency = cmp.Or(other.RunConcurrency, o.RunConcurrency)
	o.RateLimit = cmp.Or(other.RateLimit, o.RateLimit)
	o.GroupRateLimit = cmp.Or(other.GroupRateLimit, o.GroupRateLimit)
	o.Backpressure = cmp.Or(other.Backpressure, o.Backpressure)
	o.MaxFailed = cmp.Or(other.MaxFailed, o.MaxFailed)
	o.DelayMs = cmp.Or(other.DelayMs, o.DelayMs)
	o.TimeoutMs = cmp.Or(other.TimeoutMs, o.TimeoutMs)
	o.MaxRetries = cmp.Or(other.MaxRetries, o.MaxRetries)
	o.BackoffMs = cmp.Or(other.BackoffMs, o.BackoffMs)
	o.BackoffType = cmp.Or(other.BackoffType, o.BackoffType)
	o.BackoffMaxMs = cmp.Or(other.BackoffMaxMs, o.BackoffMaxMs)
	o.BackoffJitter = cmp.Or(other.BackoffJitter, o.BackoffJitter)
	o.IncompatibleGraceMs = cmp.Or(other.IncompatibleGraceMs, o.IncompatibleGraceMs)
	o.ResultTTLMs = cmp.Or(other.ResultTTLMs, o.ResultTTLMs)
	o.ResultMaxBytes = cmp.Or(other.ResultMaxBytes, o.ResultMaxBytes)
	o.Retention = cmp.Or(other.Retention, o.Retention)
	return o
}
