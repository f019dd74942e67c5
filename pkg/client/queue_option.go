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
