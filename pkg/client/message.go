package client

import (
	"cmp"
	"context"
	"maps"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Destination identifies where a message is published. Create one with Queue, Topic or Job.
type Destination struct {
	subject   string
	shardKey  string // selects the shard; the full name of a queue
	function  string // id of a job's function; empty for other messages
	namespace string // of function
	err       error
}

// Queue returns the destination for a route (a queue name) within an execution (one run of a
// pipeline). If a name is invalid, publishing to the destination returns INVALID_NAME.
func Queue(execution, route string) Destination {
	route, err := scope.Route(execution, route)
	if err != nil {
		return Destination{err: err}
	}
	return Destination{subject: clientwire.PublishQueueSubject(execution, route), shardKey: scope.ScopedName(execution, route)}
}

// Topic returns the destination for a topic. Every subscriber of the topic (see Listen and Observe)
// receives a copy of each message. If the name is invalid, publishing to the destination returns
// INVALID_NAME.
func Topic(name string) Destination {
	topic, err := scope.Topic(name)
	if err != nil {
		return Destination{err: err}
	}
	return Destination{subject: clientwire.PublishTopicSubject(topic), shardKey: topic + "::"}
}

// Message is a message to publish.
type Message struct {
	To   Destination
	Data []byte
	// Headers are delivered unchanged. Names that start with Nats- or Waybill-, and names that a
	// broker would interpret, are rejected with RESERVED_HEADER. Waybill-Once-Key is accepted, for a once key that
	// is already encoded, as in an outbox row.
	Headers map[string]string
	// DedupID makes publishing idempotent. A second publish with the same id to the same queue or
	// topic within two minutes is not stored and returns the receipt of the first.
	DedupID string
	// UniqueKey, at most protocol.MaxUniqueKey bytes, is held while the message is ready, delayed or in
	// flight. Another publish with the same key to the same queue, or for the same function in a named
	// queue, is not stored while the message is ready or delayed: its Receipt has Duplicate, KeyHeld and the
	// ID of that message. While the message is in flight, one publish is stored, and runs after it has finished.
	// A topic returns INVALID_ARGS, and a remote broker UNSUPPORTED.
	UniqueKey string
	// Replace stores the message even if its UniqueKey is held, and discards the pending message. If
	// that one is in flight, it finishes its attempt before this one starts, and is not retried.
	Replace bool
	// DeliverAt and Delay schedule the message for a time, or for a duration after the publish,
	// rounded up to milliseconds. Set at most one of them. The limit is ten years
	// (protocol.MaxSchedule).
	DeliverAt time.Time
	Delay     time.Duration
	// TTL and ExpiresAt discard the message unless its first attempt starts within TTL after it is due,
	// or by ExpiresAt. A message that has started keeps its retries. Set at most one of them. TTL is
	// rounded up to milliseconds, and the limit is ten years (protocol.MaxTTL).
	TTL       time.Duration
	ExpiresAt time.Time
	// Group is the ordering key, at most protocol.MaxGroup bytes. A FIFO queue delivers the
	// messages of a group in order, one at a time.
	Group string
	// Priority orders the messages of a priority queue (see MaxPriority). Higher values are
	// delivered first.
	Priority uint8
	// JobReceipt is a caller-defined identifier that is delivered with a job, at most
	// protocol.MaxReceipt bytes.
	JobReceipt string
	// Labels select the message among dead letters, and appear in its log records and spans. Those of an execution's
	// first message become the labels of the execution. See protocol.Labels for the limits.
	Labels map[string]string
	// OnEnd, which only a job can have, is a message to a Job of the same application. The mesh stores it when this job
	// succeeds, becomes a dead letter, expires or is cancelled. See Ending.OnEnd for its payload. It is limited to
	// protocol.MaxOnEndBytes.
	OnEnd *Message

	needsUniqueKey bool   // the UniqueKey option was used, so an empty key is an error
	onceKey        string // the value of clientwire.HeaderOnceKey
	late           string // the value of clientwire.HeaderLate
}

// PublishOption sets a field of the Message being published.
type PublishOption interface {
	// Apply sets the option in m.
	Apply(m *Message)
}

type publishOption func(m *Message)

func (f publishOption) Apply(m *Message) { f(m) }

func newMessage(to Destination, data []byte, opts []PublishOption) Message {
	m := Message{To: to, Data: data}
	for _, opt := range opts {
		opt.Apply(&m)
	}
	return m
}

// Header sets an entry of Message.Headers.
func Header(name, value string) PublishOption {
	return publishOption(func(m *Message) {
		if m.Headers == nil {
			m.Headers = make(map[string]string)
		}
		m.Headers[name] = value
	})
}

// DedupID sets Message.DedupID.
func DedupID(id string) PublishOption {
	return publishOption(func(m *Message) { m.DedupID = id })
}

// OnceKey stores the message only if it is the first with this key, which can be any text, for its route of the execution.
// The key lasts as long as the execution. A suppressed publish gets a Receipt with Duplicate. Jobs and topics
// refuse the option.
func OnceKey(key string) PublishOption {
	return publishOption(func(m *Message) { m.onceKey = clientwire.OnceKey(key) })
}

// DeliverAt sets Message.DeliverAt. A time in the past means immediate delivery.
func DeliverAt(t time.Time) PublishOption {
	return publishOption(func(m *Message) { m.DeliverAt = t })
}

// MessageGroup sets Message.Group, the ordering key in a FIFO queue.
func MessageGroup(group string) PublishOption {
	return publishOption(func(m *Message) { m.Group = group })
}

// Priority sets Message.Priority.
func Priority(n uint8) PublishOption {
	return publishOption(func(m *Message) { m.Priority = n })
}

// checkHeaders validates Message.Headers.
func checkHeaders(h nats.Header) error {
	key := h[clientwire.HeaderOnceKey]
	if key == nil {
		return protocol.CheckHeaders(h)
	}
	others := maps.Clone(h)
	delete(others, clientwire.HeaderOnceKey)
	return cmp.Or(protocol.CheckHeaders(others), protocol.CheckHeaderValue(clientwire.HeaderOnceKey, key[0]))
}

// encode validates m and converts it to a NATS message. It adds the trace context of ctx unless m
// already has one.
func (m *Message) encode(ctx context.Context) (*nats.Msg, error) {
	if m.To.err != nil {
		return nil, m.To.err
	}
	if m.To.subject == "" {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the message has no destination: set To, for example client.Queue(execution, route)")
	}
	msg := &nats.Msg{Subject: m.To.subject, Data: m.Data}
	if len(m.Headers) > 0 {
		msg.Header = make(nats.Header, len(m.Headers)+2)
		for name, value := range m.Headers {
			msg.Header[name] = []string{clientwire.CanonicalHeader(name, value)}
		}
		if err := checkHeaders(msg.Header); err != nil {
			return nil, err
		}
	}
	if m.DedupID != "" {
		if len(m.DedupID) > protocol.MaxDedupID {
			return nil, protocol.Errorf(protocol.CodeLimitExceeded, "the dedup id is %d bytes long, exceeding the limit of %d: use a hash of it", len(m.DedupID), protocol.MaxDedupID)
		}
		if err := setText(msg, protocol.HeaderDedup, m.DedupID); err != nil {
			return nil, err
		}
	}
	if err := m.setJobHeaders(msg); err != nil {
		return nil, err
	}
	if err := cmp.Or(m.setUniqueHeaders(msg), m.setLabelHeader(msg), m.setOnEndHeader(msg)); err != nil {
		return nil, err
	}
	if err := m.setScheduleHeaders(msg); err != nil {
		return nil, err
	}
	if err := m.setExpiryHeader(msg); err != nil {
		return nil, err
	}
	if m.Group != "" {
		if err := protocol.CheckGroup(m.Group); err != nil {
			return nil, err
		}
		if err := setText(msg, protocol.HeaderGroup, m.Group); err != nil {
			return nil, err
		}
	}
	m.setRunHeaders(msg)
	if m.Priority > 0 {
		setHeader(msg, protocol.HeaderPriority, strconv.Itoa(int(m.Priority)))
	}
	if !tracing.IsUnsampled(ctx) || hasBaggage(ctx) {
		injectTrace(ctx, msg)
	}
	return msg, nil
}

// setRunHeaders sets the headers that only a message of an execution has.
func (m *Message) setRunHeaders(msg *nats.Msg) {
	if m.onceKey != "" {
		setHeader(msg, clientwire.HeaderOnceKey, m.onceKey)
	}
	if m.late != "" {
		setHeader(msg, clientwire.HeaderLate, m.late)
	}
}

// setScheduleHeaders validates DeliverAt and Delay and sets the corresponding header.
func (m *Message) setScheduleHeaders(msg *nats.Msg) error {
	switch {
	case m.Delay < 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid delay %v: must not be negative", m.Delay)
	case m.Delay > 0 && !m.DeliverAt.IsZero():
		return protocol.Errorf(protocol.CodeInvalidArgs, "both Delay and DeliverAt are set: use only one")
	case m.Delay > protocol.MaxSchedule:
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid delay %v: must be at most ten years", m.Delay)
	case m.Delay > 0:
		setHeader(msg, protocol.HeaderDelayMs, strconv.FormatInt(ceilMilliseconds(m.Delay), 10))
	case !m.DeliverAt.IsZero():
		if _, err := protocol.CheckSchedule(m.DeliverAt, time.Now()); err != nil {
			return err
		}
		setHeader(msg, protocol.HeaderDeliverAt, m.DeliverAt.UTC().Format(time.RFC3339Nano))
	}
	return nil
}

// setText validates a caller-supplied header value and sets it.
func setText(msg *nats.Msg, name, value string) error {
	if err := protocol.CheckHeaderValue(name, value); err != nil {
		return err
	}
	setHeader(msg, name, value)
	return nil
}

func setHeader(msg *nats.Msg, name, value string) {
	if msg.Header == nil {
		msg.Header = make(nats.Header, 2)
	}
	msg.Header[name] = []string{value}
}
