package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// QueueOption sets one of the protocol.QueueOptions. It has the same meaning in Define and as the WorkOption of a
// subscription. The queue stores the value, and an omitted option never changes the queue.
type QueueOption interface {
	WorkOption
	queue() queueOption
}

type queueOption struct {
	values      any  // encodes as a JSON object of options
	impliesFIFO bool // unless another option sets the type
}

func option(name string, value any) queueOption {
	return queueOption{values: map[string]any{name: value}}
}

func (q queueOption) queue() queueOption { return q }

func (q queueOption) work(o *workOptions) error {
	o.queue = append(o.queue, q)
	return nil
}

// DelayOption is the result of Delay. It is both a PublishOption and a QueueOption.
type DelayOption time.Duration

// Delay postpones the first delivery until d after the publish. As a PublishOption, it sets Message.Delay. As a
// QueueOption, it applies to each message of the queue, with a resolution of one millisecond. The default is 0.
func Delay(d time.Duration) DelayOption { return DelayOption(d) }

// Apply implements PublishOption.
func (d DelayOption) Apply(m *Message) { m.Delay = time.Duration(d) }

func (d DelayOption) queue() queueOption {
	return option("delay_ms", min(time.Duration(d).Milliseconds(), int64(d))) // a negative fraction must stay invalid
}

func (d DelayOption) work(o *workOptions) error { return d.queue().work(o) }

// encodeOptions returns the JSON value of each option. The last of several values applies, except for the type.
func encodeOptions(opts []QueueOption) (map[string]json.RawMessage, error) {
	values := map[string]json.RawMessage{}
	for _, opt := range opts {
		before := string(values["type"])
		encoded, err := json.Marshal(opt.queue().values)
		if err == nil {
			err = json.Unmarshal(encoded, &values)
		}
		if err != nil {
			return nil, protocol.AsError(err)
		}
		clientwire.CanonicalizeOptions(values)
		if before != "" && before != string(values["type"]) {
			return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the options request both concurrent and FIFO delivery: remove one of them")
		}
	}
	if values["type"] == nil && slices.ContainsFunc(opts, func(opt QueueOption) bool { return opt.queue().impliesFIFO }) {
		values["type"] = json.RawMessage(`"` + protocol.TypeFIFO + `"`)
	}
	return values, nil
}

// subscriptionOptions returns the valid options of a subscription of the given kind.
func subscriptionOptions(kind protocol.Kind, opts []QueueOption) (o protocol.QueueOptions, err error) {
	values, err := encodeOptions(opts)
	for name, value := range values {
		if string(value) == "null" {
			return o, protocol.Errorf(protocol.CodeInvalidArgs, "a subscription cannot reset %.64q: pass Reset to Define", name)
		}
		err = cmp.Or(err, o.Set(name, value))
	}
	return o, cmp.Or(err, o.Validate(kind))
}

// Define sets options of a queue and returns when they are stored and in effect. Other options keep their values.
// changed reports whether the queue had different options. queue is one of:
//
//   - NAME, a named queue, which Define creates if necessary
//   - EXECUTION/ROUTE, or */ROUTE for the route in all executions
//   - TOPIC::observer:ID or TOPIC::@GROUP
//
// On a secured mesh, a named queue requires the role worker. The other forms require an operator.
//
// Define returns INVALID_ARGS if an option is invalid, and UNSUPPORTED if the queue's broker lacks it. It returns
// CONFLICT if a registered worker has set another ordering, or if a named queue has another MaxPriority.
func (c *Client) Define(ctx context.Context, queue string, opts ...QueueOption) (changed bool, err error) {
	return c.define(ctx, protocol.DefineRequest{Queue: queue}, opts)
}

func (c *Client) define(ctx context.Context, q protocol.DefineRequest, opts []QueueOption) (changed bool, err error) {
	if q.Options, err = encodeOptions(opts); err != nil {
		return false, err
	}
	var reply protocol.DefineReply
	if err := c.callRegistry(ctx, fmt.Sprintf("define the queue %.200q", q.Queue), clientwire.SubjectDefine, q, &reply); err != nil {
		return false, err
	}
	for _, warning := range reply.Warnings {
		c.log.Warn("registry warning", "queue", q.Queue, "warning", warning)
	}
	return reply.Changed, nil
}

// Options sets all options that o sets. It suits options that come from a configuration file.
func Options(o protocol.QueueOptions) QueueOption { return queueOption{values: o} }

// FIFO delivers the messages of each group (see MessageGroup) in order, one at a time. Messages
// without a group form a single group. A failed message blocks its group until it is retried, so
// later messages never overtake it. Different groups are handled concurrently, up to the
// Concurrency limit. An observer is serial unless it also has Serial(false) or GroupField. A route is ordered within
// each execution.
//
// A handler that runs past its Timeout blocks its group until it returns, so handlers should honor
// their context.
func FIFO() QueueOption { return option("type", protocol.TypeFIFO) }

// Serial is like FIFO, and sets how groups are formed. If enabled, all messages are delivered one at a time, regardless
// of their groups. Otherwise the publishers' groups apply, in every kind of queue.
func Serial(enabled bool) QueueOption {
	return queueOption{values: map[string]any{"type": protocol.TypeFIFO, "serial": enabled}}
}

// GroupField takes each message's group from the named field of its JSON payload. It implies FIFO unless Concurrent is
// also given. If the field is not a number or a non-empty string, a named FIFO queue refuses the job, and other queues
// use the publisher's group.
func GroupField(name string) QueueOption {
	return queueOption{values: map[string]any{"group_field": name}, impliesFIFO: true}
}

// Concurrent turns FIFO order off for the queue. Message groups still take turns. Merely omitting the FIFO option is
// not enough, because the queue remembers its ordering. Subscribing fails with CONFLICT while another registered
// subscriber has requested FIFO order.
func Concurrent() QueueOption { return option("type", protocol.TypeConcurrent) }

// OnDeadLetter sets how a FIFO queue treats the rest of a group after one of its messages is
// dead-lettered. The default is protocol.DeadLetterContinue.
func OnDeadLetter(policy protocol.OnDeadLetter) QueueOption { return option("on_dead_letter", policy) }

// MaxPriority enables priorities: messages with a higher Priority are delivered first, and
// priorities above n are treated as n. n must be 1 to 255. A FIFO queue ignores this option.
func MaxPriority(n int) QueueOption { return option("max_priority", n) }

// PriorityField takes each message's priority from the named field of its JSON payload, if it has that field. It
// needs MaxPriority, and does not apply to observers.
func PriorityField(name string) QueueOption { return option("priority_field", name) }

// OnceField makes a route store only the first message of an execution for each value of the named top-level field of
// its JSON payload. The value must be a string or an integer, unless the message has a once key of its own. Named
// queues and observers refuse the option.
func OnceField(name string) QueueOption { return option("once_field", name) }

// Backpressure sets whether a route's deliveries pause while a route that it feeds has a large backlog in the same
// execution. The default is true for the stage of an application, and otherwise false. Named queues and observers
// refuse the option.
func Backpressure(enabled bool) QueueOption { return option("backpressure", enabled) }

// MaxFailed sets a route's failure budget: the number of its items that each execution may skip without an operator. The
// execution skips them once it has all of its input and nothing else to run, provided that every failing route has had a
// success and fits its budget. The default is 0. Named queues and observers refuse the option.
func MaxFailed(n int) QueueOption { return option("max_failed", n) }

// QueueConcurrency limits the queue's deliveries in flight across all workers, whereas Concurrency limits one worker.
// For a route, it applies to each execution separately. A worker logs a warning if n is below its own limit. The default
// is no limit, or 10 for a named queue that no application declares.
func QueueConcurrency(n int) QueueOption { return option("queue_concurrency", n) }

// GroupConcurrency limits the deliveries in flight of each message group to n, from 1 to 65,536, across all workers. For
// a route, it applies to each execution separately. A group that has reached its limit does not delay the others. The
// messages without a group form one group. The default is no limit. A FIFO group always has one delivery at a time.
func GroupConcurrency(n int) QueueOption { return option("group_concurrency", n) }

// RateLimit limits the deliveries of the queue across all of its workers. With "100/1m", at most 100
// deliveries, including retries, start in any minute, and they are spread evenly. With "100/1m,burst=20", 20 of
// them can start at once. The queue stores the limit, and protocol.RateLimitNone removes it. Listen does not accept this option.
//
// For a stage, for */ROUTE and in a subscription to all executions, it limits all executions together, which take turns.
// For the route of one execution, it applies in addition to that limit.
func RateLimit(limit protocol.RateLimit) QueueOption { return option("rate_limit", limit) }

// GroupRateLimit is like RateLimit and has the same scope, but limits each message group separately. A group that has
// reached its limit does not delay the others.
func GroupRateLimit(limit protocol.RateLimit) QueueOption { return option("group_rate_limit", limit) }

// Timeout limits the duration of an attempt, measured from the start of its handler. On
// expiry, the handler's context is canceled and the attempt fails. The resolution and minimum are
// one millisecond. The default is 30 s for an observer, and otherwise 30 minutes. A subscription's timeout
// applies only to its own deliveries.
func Timeout(d time.Duration) QueueOption { return option("timeout_ms", d.Milliseconds()) }

// MaxRetries sets the number of failed attempts after which a message is dead-lettered. It includes
// the first attempt, so n must be at least 1. The default is protocol.DefaultMaxRetries, unless the
// queue's broker is configured with another default.
func MaxRetries(n int) QueueOption { return option("max_retries", n) }

// Backoff sets the delay before the second attempt. BackoffType, BackoffMax and BackoffJitter
// determine the later delays, which double by default. The resolution and minimum are one
// millisecond. The default is protocol.DefaultBackoffMs.
func Backoff(d time.Duration) QueueOption { return option("backoff_ms", d.Milliseconds()) }

// BackoffType sets how the retry delay grows from the initial Backoff. The default is
// protocol.BackoffExponential.
func BackoffType(growth protocol.BackoffType) QueueOption { return option("backoff_type", growth) }

// BackoffMax caps the retry delay at d, which must be at least the Backoff. It does not shorten a delay
// that a handler requests with RetryAfter. The resolution and minimum are one millisecond. The default
// is one hour or the Backoff, whichever is longer.
func BackoffMax(d time.Duration) QueueOption { return option("backoff_max_ms", d.Milliseconds()) }

// BackoffJitter shortens each retry delay at random, so that messages that failed together are not
// retried together. The default is protocol.JitterNone.
func BackoffJitter(mode protocol.Jitter) QueueOption { return option("backoff_jitter", mode) }

// Retention sets how long an observer's queue keeps receiving its topic after its last subscriber
// goes offline, from 0 to one year. The observer misses messages published after that. The default
// is unlimited with an ObserverID or a ConsumerGroup, and otherwise the mesh's subscriber_retention_ms
// (30 s). On a broker that stores no messages, Observe returns UNSUPPORTED unless d is 0.
func Retention(d time.Duration) QueueOption { return option("retention", d.String()) }

// RetainForever keeps an offline observer's queue receiving its topic until an operator removes it.
// The backlog counts against the mesh's quotas. See also Retention.
func RetainForever() QueueOption { return option("retention", protocol.RetentionForever) }

// Reset makes Define restore the default of the option with the given JSON name, such as "queue_concurrency".
// Subscriptions do not accept it.
func Reset(name string) QueueOption { return option(name, nil) }

// IncompatibleGrace sets how long a message waits for a worker that can decode it, before it is dead-lettered. The
// period starts when the first worker hands it back. The resolution is one millisecond, and the default is one hour.
func IncompatibleGrace(d time.Duration) QueueOption {
	return option("incompatible_grace_ms", d.Milliseconds())
}
