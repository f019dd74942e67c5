package protocol

import (
	"cmp"
	"encoding/json"
	"iter"
	"math"
	"strings"
	"time"
)

// MaxDurationMs is one year, the limit for durations that have no tighter one.
const MaxDurationMs = int64(365 * 24 * time.Hour / time.Millisecond)

// QueueOptions configures a queue: a route of an execution, a named queue, or the queue of an observer or consumer
// group. A zero field is unset. It keeps the value that the queue has stored, or else the default, which the
// configuration of the queue's broker can change. docs/reference/queue-options.md describes each option.
type QueueOptions struct { //nolint:recvcheck // a value type, of which only Set changes the receiver
	// Type is TypeConcurrent (the default) or TypeFIFO.
	Type QueueType `json:"type,omitempty"`
	// GroupField names the field of a JSON payload that holds the message's group. The value must be a non-empty
	// string or a number. Without one, a named FIFO queue refuses the job, and other queues use the publisher's group.
	GroupField string `json:"group_field,omitempty"`
	// Serial applies to a FIFO queue without a GroupField. If it is true, all messages form one group. If it is
	// false, the publishers' groups apply. The default is true for an observer and false for a route; a named
	// queue has no default.
	Serial Optional[bool] `json:"serial,omitzero"`
	// OnDeadLetter sets how a FIFO group proceeds after a dead letter. The default is DeadLetterContinue.
	OnDeadLetter OnDeadLetter `json:"on_dead_letter,omitempty"`
	// MaxPriority enables priorities up to this value. FIFO queues ignore priorities.
	MaxPriority uint8 `json:"max_priority,omitempty"`
	// PriorityField names the field of a JSON payload that holds the message's priority. Observers cannot have
	// it, because all subscribers of a topic share a message's priority.
	PriorityField string `json:"priority_field,omitempty"`
	// OnceField names the top-level field of a JSON payload that holds the once key of a message that has none: a
	// string or an integer. Of the messages with one key, a route stores only the first in each execution. It refuses a
	// message without a key. Only routes can have the option.
	OnceField string `json:"once_field,omitempty"`

	// QueueConcurrency limits the deliveries in flight across all workers, for a route in each execution separately. Each
	// worker has its own limit too. The default is no limit, or DefaultConcurrency for a named queue that no application
	// declares.
	QueueConcurrency int `json:"queue_concurrency,omitempty"`
	// GroupConcurrency limits the deliveries in flight of each message group across all workers, for a route in each
	// execution separately. The messages without a group form one group. The default is no limit. A FIFO group always has
	// one delivery at a time.
	GroupConcurrency int `json:"group_concurrency,omitempty"`
	// RateLimit limits the deliveries that start across all workers. Set for a stage or for */ROUTE, it limits all
	// executions together, which take turns. Set for the route of one execution, it applies in addition to that limit.
	RateLimit RateLimit `json:"rate_limit,omitempty"`
	// GroupRateLimit is like RateLimit for each message group. The messages without a group form one group.
	GroupRateLimit RateLimit `json:"group_rate_limit,omitempty"`
	// Backpressure pauses a route's deliveries while a route that it feeds has a large backlog in the same execution.
	// The default is true for the stage of an application, and otherwise false. Only routes can have the option.
	Backpressure Optional[bool] `json:"backpressure,omitzero"`
	// MaxFailed is a route's failure budget: the number of its items that each execution may skip without an operator. The
	// execution skips them once it has all of its input and nothing else to run, provided that every failing route has had
	// a success and fits its budget. The default is 0. Only routes can have the option.
	MaxFailed Optional[int64] `json:"max_failed,omitzero"`
	// DelayMs is the minimum time between a publish and its first delivery.
	DelayMs Optional[int64] `json:"delay_ms,omitzero"`
	// TimeoutMs limits one attempt. The default is the mesh's activation_timeout_ms for an observer, and otherwise
	// DefaultTimeoutMs. A subscriber's value applies only to its own deliveries.
	TimeoutMs int64 `json:"timeout_ms,omitempty"`

	// MaxRetries is the number of failed attempts, including the first, after which a message is dead-lettered.
	// The default is DefaultMaxRetries.
	MaxRetries int `json:"max_retries,omitempty"`
	// BackoffMs is the delay before the second attempt. The default is DefaultBackoffMs.
	BackoffMs int64 `json:"backoff_ms,omitempty"`
	// BackoffType sets how the delay grows. The default is BackoffExponential.
	BackoffType BackoffType `json:"backoff_type,omitempty"`
	// BackoffMaxMs caps the delay. The default is the larger of one hour and BackoffMs.
	BackoffMaxMs int64 `json:"backoff_max_ms,omitempty"`
	// BackoffJitter shortens each delay at random. The default is JitterNone.
	BackoffJitter Jitter `json:"backoff_jitter,omitempty"`
	// IncompatibleGraceMs is how long after its first outcome Incompatible a message waits for a worker that can decode
	// it, before it is dead-lettered. The default is one hour.
	IncompatibleGraceMs int64 `json:"incompatible_grace_ms,omitempty"`

	// ResultTTLMs is how long the result or error of a finished message is kept. By default, none is kept.
	ResultTTLMs int64 `json:"result_ttl_ms,omitempty"`
	// ResultMaxBytes limits the total size of the kept results. The default is no limit, and the minimum 1 MiB.
	ResultMaxBytes int64 `json:"result_max_bytes,omitempty"`

	// Retention is how long an offline observer's queue keeps receiving its topic. The default is RetentionForever for a
	// consumer group or a chosen observer id, and the mesh's subscriber_retention_ms for a generated id.
	Retention Retention `json:"retention,omitempty"`
}

// fields describes each field of o.
func (o *QueueOptions) fields() []optionField {
	return []optionField{
		enumField("type", &o.Type, TypeConcurrent, TypeStandard, TypeFIFO),
		payloadField("group_field", &o.GroupField),
		{"serial", &o.Serial, "true or false", func() bool { return true }},
		enumField("on_dead_letter", &o.OnDeadLetter, DeadLetterContinue, DeadLetterBlock, DeadLetterDivert),
		numberField("max_priority", &o.MaxPriority, 1, math.MaxUint8),
		payloadField("priority_field", &o.PriorityField),
		payloadField("once_field", &o.OnceField),
		numberField("queue_concurrency", &o.QueueConcurrency, 1, MaxConcurrency),
		numberField("group_concurrency", &o.GroupConcurrency, 1, MaxConcurrency),
		rateField("rate_limit", &o.RateLimit),
		rateField("group_rate_limit", &o.GroupRateLimit),
		{"backpressure", &o.Backpressure, "true or false", func() bool { return true }},
		numberField("max_failed", &o.MaxFailed.Value, 0, math.MaxInt32).storedIn(&o.MaxFailed),
		numberField("delay_ms", &o.DelayMs.Value, 0, MaxDurationMs).storedIn(&o.DelayMs),
		numberField("timeout_ms", &o.TimeoutMs, 1, MaxDurationMs),
		numberField("max_retries", &o.MaxRetries, 1, MaxMaxRetries),
		numberField("backoff_ms", &o.BackoffMs, 1, MaxDurationMs),
		enumField("backoff_type", &o.BackoffType, BackoffExponential, BackoffLinear, BackoffFixed),
		numberField("backoff_max_ms", &o.BackoffMaxMs, 1, MaxDurationMs),
		enumField("backoff_jitter", &o.BackoffJitter, JitterNone, JitterEqual, JitterFull),
		numberField("incompatible_grace_ms", &o.IncompatibleGraceMs, 1, MaxDurationMs),
		numberField("result_ttl_ms", &o.ResultTTLMs, 1, MaxDurationMs),
		numberField("result_max_bytes", &o.ResultMaxBytes, minResultMaxBytes, 1<<50),
		{"retention", &o.Retention, `a duration from 0s to 8760h, or "forever"`, func() bool { return o.Retention.isValid() }},
	}
}

// Merge returns o with the options that other sets. Type, GroupField and Serial are replaced together.
func (o QueueOptions) Merge(other QueueOptions) QueueOptions {
	if other.Type != "" || other.GroupField != "" {
		o.Type, o.GroupField, o.Serial = cmp.Or(other.Type, o.Type), other.GroupField, other.Serial
	}
	o.OnDeadLetter = cmp.Or(other.OnDeadLetter, o.OnDeadLetter)
	o.MaxPriority = cmp.Or(other.MaxPriority, o.MaxPriority)
	o.PriorityField = cmp.Or(other.PriorityField, o.PriorityField)
	o.OnceField = cmp.Or(other.OnceField, o.OnceField)
	o.QueueConcurrency = cmp.Or(other.QueueConcurrency, o.QueueConcurrency)
	o.GroupConcurrency = cmp.Or(other.GroupConcurrency, o.GroupConcurrency)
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

// Set sets the option with the given JSON name to a JSON value, or unsets it if the value is null. It returns
// INVALID_ARGS, with the valid names or values, if either is invalid. o must not be used after an error.
func (o *QueueOptions) Set(name string, value json.RawMessage) error {
	var names []string
	for _, f := range o.fields() {
		if f.name == name {
			return f.set(value)
		}
		names = append(names, f.name)
	}
	return Errorf(CodeInvalidArgs, "unknown queue option %.64q: valid options are %s", name, strings.Join(names, ", "))
}

// Validate returns INVALID_ARGS, naming the option, unless o is valid for a queue that subscriptions of the given
// kind consume. Named queues count as KindWork.
func (o QueueOptions) Validate(kind Kind) error {
	for _, f := range o.fields() {
		if f.isSet() && !f.isValid() {
			return f.invalid(f.encode())
		}
	}
	listener := QueueOptions{Type: o.Type, OnDeadLetter: o.OnDeadLetter, MaxPriority: o.MaxPriority, TimeoutMs: o.TimeoutMs, MaxRetries: min(o.MaxRetries, 1)}
	switch fifo := o.Type == TypeFIFO; {
	case kind == KindListen && o != listener:
		return Errorf(CodeInvalidArgs, "a listener is not durable and has no retries, so it cannot have (%s): set only type, on_dead_letter, max_priority and timeout_ms, or use an observer", o.Describe())
	case kind != KindObserve && o.Retention != "":
		return Errorf(CodeInvalidArgs, "retention applies only to an observer of a topic: omit it")
	case kind == KindObserve && o.PriorityField != "":
		return Errorf(CodeInvalidArgs, "priority_field does not apply to an observer, because all subscribers of a topic share a message's priority: set the priority when publishing")
	case kind == KindObserve && o.OnceField != "":
		return Errorf(CodeInvalidArgs, "once_field does not apply to an observer, because a topic belongs to no execution: publish with a deduplication id instead")
	case kind == KindObserve && o.Backpressure.IsSet:
		return Errorf(CodeInvalidArgs, "backpressure does not apply to an observer, because a topic belongs to no execution: omit it")
	case kind == KindObserve && o.MaxFailed.IsSet:
		return Errorf(CodeInvalidArgs, "max_failed does not apply to an observer, because a topic belongs to no execution: omit it")
	case kind == KindObserve && o.ResultTTLMs != 0:
		return Errorf(CodeInvalidArgs, "result_ttl_ms does not apply to an observer, because a topic message has no single result: omit it")
	case o.ResultMaxBytes != 0 && o.ResultTTLMs == 0:
		return Errorf(CodeInvalidArgs, "result_max_bytes requires result_ttl_ms: set or reset both")
	case kind == KindObserve && o.TimeoutMs > MaxObserverTimeoutMs:
		return Errorf(CodeInvalidArgs, "invalid timeout_ms %d: must be from 1 to %d for an observer", o.TimeoutMs, MaxObserverTimeoutMs)
	case o.BackoffMaxMs != 0 && o.BackoffMaxMs < o.BackoffMs:
		return Errorf(CodeInvalidArgs, "invalid backoff_max_ms %d: must not be less than backoff_ms %d", o.BackoffMaxMs, o.BackoffMs)
	case o.Serial.IsSet && !fifo, o.Serial.Value && o.GroupField != "":
		return Errorf(CodeInvalidArgs, "serial requires type %s and no group_field (message_group_field)", TypeFIFO)
	case !fifo && o.OnDeadLetter != "" && o.OnDeadLetter != DeadLetterContinue:
		return Errorf(CodeInvalidArgs, "on_dead_letter %s requires type %s", o.OnDeadLetter, TypeFIFO)
	}
	return nil
}

// All yields the JSON name and the value, as text, of each option that is set.
func (o QueueOptions) All() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for _, f := range o.fields() {
			if f.isSet() && !yield(f.name, strings.Trim(string(f.encode()), `"`)) {
				return
			}
		}
	}
}

// Describe lists the options that are set, such as "type fifo, max_retries 5".
func (o QueueOptions) Describe() string {
	var parts []string
	for name, value := range o.All() {
		parts = append(parts, name+" "+value)
	}
	return strings.Join(parts, ", ")
}
