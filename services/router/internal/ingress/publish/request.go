// Package publish defines a validated publish and the replies that refuse one.
package publish

import (
	"errors"
	"math"
	"strconv"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Errors with which a router refuses a publish or a request to a shard.
var (
	ErrShardMoving = shardhost.ErrShardMoving
	ErrNoLease     = protocol.Errorf(protocol.CodeUnavailable, "the router's lease on the shard has expired; the message was not stored: publish again, and check JetStream if this persists")
	ErrDraining    = protocol.Errorf(protocol.CodeUnavailable, "this router is shutting down: publish again")
)

// Request is a validated publish.
type Request struct {
	Message message.Message
	Route   *Route
	Dedup   string          // deduplication id; empty if there is none
	Slot    ledger.DedupKey // see broker.Publish.Slot
	Unique  *Unique         // nil unless the publish has a unique key
	OnceKey string          // see clientwire.HeaderOnceKey; empty if there is none
	Due     int64           // Unix nanoseconds; 0 means immediately
	Parent  string          // see clientwire.HeaderParent
	Reply   string
	Size    int64      // bytes of headers and body
	Wait    *Wait      // nil unless the message of a join waits for a signal
	Late    *Late      // nil unless the publish has clientwire.HeaderLate
	Span    trace.Span // nil if the publisher supplied a span or tracing is off

	// Needs is a feature that the mesh's format level must allow, or "".
	Needs format.Feature
	// StateValue is set instead of a Route and a Message for a follow-up with clientwire.HeaderState.
	StateValue []byte

	// Sender is the user who publishes to an execution. It is nil for any other message, and if no user is named.
	Sender *wire.User

	// Definition is the definition of the named queue that decided a job's group. It is nil for other messages.
	Definition *protocol.QueueOptions

	Stamp     clientwire.PublishStamp // producer id and sequence number; zero unless sent directly to the shard
	Rejection error                   // set if the publish was already refused; the shard only records its sequence number

	InFrame   bool   // the publish arrived in a frame, so its receipt may be sent in one
	IsCall    bool   // the publish is a function call and needs a function reply
	ReceiptID string // the id that an enqueue call returns; if empty, the message id is used
}

// Unique holds the unique key of a publish, and the result of looking it up.
type Unique struct {
	Key     message.UniqueKey
	Replace bool

	IsHeld bool // a pending message held the key when the publish reached its shard
	Holder protocol.MessageID
}

// Route is the destination of a publish. All publishes to that destination that arrive on one NATS
// subscription share the same Route.
type Route struct {
	Queue      string // either Queue or Topic is set
	Topic      string
	NamedQueue string // short name of a named queue; Queue holds its full name

	spanDestination *tracing.Destination // created on first use
	latencies       *latency.Route       // looked up on first use
}

// fullName returns the full name of the route's queue or topic.
func (r *Route) fullName() string {
	if r.Topic != "" {
		return scope.TopicPrefix + r.Topic
	}
	return r.Queue
}

// Latencies returns the route's histograms in all, which count toward the user of its first message m.
// It must be called on the shard's goroutine.
func (r *Route) Latencies(all *latency.Recorder, m *message.Message) *latency.Route {
	if r.latencies == nil {
		r.latencies = all.Route(r.fullName(), m.Account())
	}
	return r.latencies
}

// Destination returns the route's destination for spans.
func (r *Route) Destination() *tracing.Destination {
	if r.spanDestination == nil {
		r.spanDestination = tracing.NewDestination(r.fullName())
	}
	return r.spanDestination
}

// ParsePriority parses a non-negative integer and caps it at 255. It returns 0 for any other input.
func ParsePriority(text string) uint8 {
	n, err := strconv.ParseFloat(text, 64)
	if errors.Is(err, strconv.ErrSyntax) || n < 0 || n != math.Trunc(n) {
		return 0
	}
	return uint8(min(n, math.MaxUint8))
}
