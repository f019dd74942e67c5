// Code generated from pkg/protocol/option_definitions.go by `make generate`. DO NOT EDIT.

package client

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// OnDeadLetter selects how a FIFO group proceeds after one of its messages is dead-lettered. "continue" delivers
// the next message, "block" waits until the dead letter is handled or discarded, and "divert" dead-letters the
// group's queued messages too. Values: "continue", "block", "divert". Default: "continue".
func OnDeadLetter(value protocol.OnDeadLetter) QueueOption { return option("on_dead_letter", value) }

// MaxPriority enables priorities up to this value. Messages with a higher priority are delivered first, and
// priorities above the value count as the value. A FIFO queue ignores priorities. A definition cannot change the
// value of a named queue. Values: 1 to 255. Default: no priorities.
func MaxPriority(n int) QueueOption { return option("max_priority", n) }

// PriorityField takes each message's priority from this field of its JSON payload. It has no effect without
// MaxPriority. Only for routes and named queues.
func PriorityField(value string) QueueOption { return option("priority_field", value) }

// OnceField stores only the first message of an execution for each value of this top-level field of its JSON
// payload. The value must be a string or an integer, unless the message has a once key of its own. Only for
// routes.
func OnceField(value string) QueueOption { return option("once_field", value) }

// QueueConcurrency limits the deliveries in flight across all workers. For a stage or a route in all executions,
// it limits all executions together, and RunConcurrency limits each of them. Each worker has its own limit too.
// Only for routes, named queues and observers. Values: 1 to 65,536. Default: no limit, or 10 for a named queue
// that no application declares.
func QueueConcurrency(n int) QueueOption { return option("queue_concurrency", n) }

// GroupConcurrency limits the deliveries in flight of each message group across all workers. For a stage or a
// route in all executions, a group's limit spans all executions. The messages without a group form one group. A
// FIFO group has one delivery at a time in each queue. Only for routes, named queues and observers. Values: 1 to
// 65,536. Default: no limit.
func GroupConcurrency(n int) QueueOption { return option("group_concurrency", n) }

// RunConcurrency limits a route's deliveries in flight in each execution, across all workers. It keeps one run
// from taking all workers, or all of QueueConcurrency. Only for routes. Values: 1 to 65,536. Default: no limit.
func RunConcurrency(n int) QueueOption { return option("run_concurrency", n) }

// RateLimit limits the deliveries, including retries, that start in any period across all workers. They are
// spread evenly, but with "100/1m,burst=20", 20 of them can start at once. For a stage or a route in all
// executions, it limits all executions together, which take turns. A limit of one execution's route applies in
// addition. Only for routes, named queues and observers. Values: a rate such as "10/s" or "100/5m", or "none".
// Default: "none".
func RateLimit(value protocol.RateLimit) QueueOption { return option("rate_limit", value) }

// GroupRateLimit limits the delivery rate of each message group, as RateLimit does for the queue. For a stage or
// a route in all executions, a group's limit spans all executions. The messages without a group form one group.
// Only for routes, named queues and observers. Values: a rate such as "10/s" or "100/5m", or "none". Default:
// "none".
func GroupRateLimit(value protocol.RateLimit) QueueOption { return option("group_rate_limit", value) }

// Backpressure pauses a route's deliveries while a route that it feeds has a large backlog in the same
// execution. Only for routes. Default: true for the stage of an application, and otherwise false.
func Backpressure(enabled bool) QueueOption { return option("backpressure", enabled) }

// MaxFailed sets the failure budget: the number of a route's failed items that each execution may skip without
// an operator. An execution skips them once it has all of its input and nothing else to run. It fails instead,
// and skips no item, if a failing route exceeds its budget or has had no success. Only for routes. Values: 0 to
// 2,147,483,647. Default: 0.
func MaxFailed(n int) QueueOption { return option("max_failed", n) }

// Timeout limits the duration of one attempt. It is measured from the start of the handler. When it expires, the
// handler is cancelled and the attempt fails. A subscriber's value applies only to its own deliveries. Values:
// 1ms to 365d, and at most 30m for an observer. Default: 30m, or 30s for an observer or a webhook.
//
// The resolution is one millisecond.
func Timeout(d time.Duration) QueueOption { return option("timeout_ms", d.Milliseconds()) }

// MaxRetries sets the number of failed attempts, including the first, after which a message is dead-lettered.
// Without this option, a webhook is retried for a day. Only for routes, named queues and observers. Values: 1 to
// 1,000,000. Default: 3, unless the broker's configuration has another.
func MaxRetries(n int) QueueOption { return option("max_retries", n) }

// Backoff sets the delay before the second attempt. BackoffType, BackoffMax and BackoffJitter determine the
// later delays. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1s.
//
// The resolution is one millisecond.
func Backoff(d time.Duration) QueueOption { return option("backoff_ms", d.Milliseconds()) }

// BackoffType selects how the retry delay grows from Backoff. Only for routes, named queues and observers.
// Values: "exponential", "linear", "fixed". Default: "exponential", which doubles the delay with each attempt.
func BackoffType(value protocol.BackoffType) QueueOption { return option("backoff_type", value) }

// BackoffMax caps the retry delay. It must be at least Backoff, and does not shorten a delay that a handler
// requests. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1h, or Backoff if that is
// longer.
//
// The resolution is one millisecond.
func BackoffMax(d time.Duration) QueueOption { return option("backoff_max_ms", d.Milliseconds()) }

// BackoffJitter shortens each retry delay at random: "equal" by up to a half, and "full" by up to seven eighths.
// Only for routes, named queues and observers. Values: "none", "equal", "full". Default: "none", or "equal" for
// a webhook without MaxRetries.
func BackoffJitter(value protocol.Jitter) QueueOption { return option("backoff_jitter", value) }

// IncompatibleGrace limits how long a message waits for a worker that can decode it, before it is dead-lettered.
// The period starts when the first worker hands the message back. Only for routes, named queues and observers.
// Values: 1ms to 365d. Default: 1h.
//
// The resolution is one millisecond.
func IncompatibleGrace(d time.Duration) QueueOption {
	return option("incompatible_grace_ms", d.Milliseconds())
}

// ResultTTL keeps the result or error of each finished message for this long. Waiting for a result requires this
// option. Only for routes and named queues. Values: 1ms to 365d. Default: no results are kept.
//
// The resolution is one millisecond.
func ResultTTL(d time.Duration) QueueOption { return option("result_ttl_ms", d.Milliseconds()) }

// ResultMaxBytes limits the total size of the kept results. Each result counts 200 extra bytes, and the results
// that expire first are evicted. It requires ResultTTL. Only for routes and named queues. Values: 1MiB to 1PiB.
// Default: no limit.
func ResultMaxBytes(n int64) QueueOption { return option("result_max_bytes", n) }
