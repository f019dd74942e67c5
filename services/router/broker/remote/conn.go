package remote

import (
	"context"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Conn is one shard's connection to a broker. Its goroutines call back into the store only through
// Sink and Outgoing.Done. Slow operations take a context.
type Conn interface {
	// Unavailable returns the reason the broker cannot be used now, or nil if it can.
	Unavailable() error
	// Epoch returns a number that changes whenever the broker may have lost queues or
	// bindings, such as on a reconnect. It is called for every publish and must not block.
	Epoch() uint64
	// Queue returns a handle for a queue, or an error if the name is invalid on the broker.
	Queue(queue string) (Queue, error)
	// Encode prepares w for Write. An error rejects the message.
	Encode(w *Outgoing) error
	// Write sends w after all earlier writes and calls w.Done once, from any goroutine.
	Write(w *Outgoing)
	// Backlog returns the number of bytes that are queued or unconfirmed.
	Backlog() int64
	// Consume starts a consumer for a queue. The consumer runs until ctx ends.
	Consume(ctx context.Context, handle Queue, sink Sink) Consumer
}

// Queue is a handle for a queue on the broker. Its methods are idempotent.
type Queue interface {
	// Name returns the queue's name on the broker.
	Name() string
	// Declare creates the queue and binds it to topic, if topic is not empty.
	Declare(ctx context.Context, spec QueueSpec, topic string) error
	// Verify reports whether the queue and its binding to topic, if not empty, still exist.
	// It may skip parts whose absence cannot make the broker drop a confirmed publish.
	Verify(ctx context.Context, topic string) (intact bool, err error)
	// DeclareDLQ creates the queue's dead-letter queue.
	DeclareDLQ(ctx context.Context) error
	Unbind(ctx context.Context, topic string) error
	// Remove deletes the queue, including its delayed messages and dead letters.
	Remove(ctx context.Context) error
}

// QueueSpec holds the properties that a queue is declared with.
type QueueSpec struct {
	Known       bool  `json:"known,omitempty"`
	FIFO        bool  `json:"fifo,omitempty"`         // never reset once true
	MaxPriority uint8 `json:"max_priority,omitempty"` // 0 disables priorities
}

// Kind selects the destination of an Outgoing message.
type Kind int

// The kinds of outgoing message.
const (
	KindPublish    Kind = iota // a new message for a queue or topic
	KindRetry                  // a retry copy, delivered from its queue at Meta.Due
	KindDeadLetter             // a copy for the dead-letter queue
)

// Outgoing is a message to be written to the broker.
type Outgoing struct {
	Kind          Kind
	Target        Queue     // the destination queue; nil for a topic publish
	Topic         string    // the destination topic
	To            []Queue   // for a topic, the bound queues
	Spec          QueueSpec // the specification of the destination queue
	Unprioritized bool      // for a topic, whether any bound queue lacks priorities
	Queue         string    // the ledger name of the queue
	Message       *broker.Message
	Meta          *broker.Meta
	Copy          uint32     // the number of this copy within the message's generation
	Segment       ledger.Key // for KindPublish, broker.Publish.Segment
	Delay         int64      // for KindRetry with HoldingQueues, the delay in milliseconds
	Failures      int        // the number of failed writes
	Resent        bool       // the broker may already have received this copy
	Epoch         uint64     // for KindPublish, Conn.Epoch before the queues were checked
	// Done is called with nil once the broker has confirmed the message, or with one of this
	// package's write errors.
	Done func(err error)
	// Encoded holds the driver's result of Conn.Encode.
	Encoded any
}

// Consumer consumes a queue and resumes after lost connections.
type Consumer interface {
	// SetPrefetch updates the shard's demand and the queue's specification.
	SetPrefetch(d broker.Demand, spec QueueSpec)
	// SetTopic sets the topic that the queue is bound to.
	SetTopic(topic string)
	// Stop stops the consumer. Wait blocks until it has stopped and the broker has requeued its
	// unsettled messages.
	Stop()
	Wait()
}

// Sink receives a consumer's deliveries. Its methods may be called from any goroutine.
type Sink interface {
	Arrived(x Session, batch []Delivery)
	// Lost reports that the broker has requeued the unsettled deliveries of x.
	Lost(x Session)
}

// Session is the scope in which deliveries can be settled: the lifetime of a connection, channel or
// subscription.
type Session interface {
	// Closed reports whether the session can no longer settle deliveries.
	Closed() bool
	// Settle acknowledges a delivery. If done is not nil, it is called once, from any goroutine,
	// and reports whether the acknowledgment was written.
	Settle(tag string, done func(confirmed bool))
	// Requeue returns a delivery to its queue.
	Requeue(tag string)
}

// Delivery is a message received from a broker.
type Delivery struct {
	Message     *broker.Message
	Meta        broker.Meta // Queue is not set
	Own         bool        // written by the mesh, not by an external producer
	Copy        uint32      // see Outgoing.Copy
	Segment     ledger.Key  // see Outgoing.Segment
	Redelivered bool        // the message may have been delivered before
	Tag         string      // identifies the delivery to its Session
	// BrokerID identifies the message within its queue across redeliveries. It is empty if the
	// broker provides no such ID.
	BrokerID string
	// Fingerprint identifies an external message without a BrokerID by its content, so identical
	// messages share it. Message.ID is new on every delivery, because identical messages must not
	// share an ID.
	Fingerprint protocol.MessageID
}
