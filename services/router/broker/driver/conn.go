package driver

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Conn is one shard's connection to a broker. Its methods must not block, because they run on the
// shard's goroutine. Write may also be called from other goroutines.
type Conn interface {
	// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
	Unavailable() error
	// Epoch returns a number that changes whenever the broker may have lost queues or bindings, such
	// as on a reconnect.
	Epoch() uint64
	// Queue returns a handle for the queue with the given broker-independent name, or an error if
	// the name is invalid on the broker. It does not create the queue.
	Queue(queue string) (Queue, error)
	// Encode prepares w for Write. An error rejects the message.
	Encode(w *Outgoing) error
	// Write sends w after all earlier writes of its kind and calls w.Done once, from any goroutine.
	// After a failure, the store may write w again without calling Encode.
	Write(w *Outgoing)
	// Backlog returns the number of bytes that are queued or unconfirmed.
	Backlog() int64
	// Consume returns a consumer for a queue. Its prefetch window is zero until SetPrefetch is called.
	// The consumer runs until ctx ends or it is stopped.
	Consume(ctx context.Context, handle Queue, sink Sink) Consumer

	// Subscribe passes a topic's messages to receive, and calls confirmed once the subscription is
	// active or the broker has denied it. A second call for the topic replaces receive. Unsubscribe ends the subscription and
	// calls any pending confirmed. These two methods replace Queue and Consume on brokers with
	// Capabilities.TopicsOnly, and are never called on others.
	Subscribe(topic string, receive func(Delivery), confirmed func())
	Unsubscribe(topic string)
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
	// Unbind stops the queue from receiving the topic's messages.
	Unbind(ctx context.Context, topic string) error
	// Remove deletes the queue, including its delayed messages and dead letters. delays lists the
	// results of HoldingDelay that have been used for the queue.
	Remove(ctx context.Context, delays []int64) error

	// HoldingDelay selects the holding queue in which a failed message waits for its retry, and
	// returns that queue's delay in milliseconds. A holding queue is an auxiliary queue with one
	// fixed delay. The store persists the delays in use, because not every broker can list its
	// queues. HoldingDelay returns 0 if the message is due or if the broker delays messages in the
	// main queue. It does not block.
	HoldingDelay(meta *message.Meta, now time.Time) int64
	// DeclareHolding declares the holding queue for a delay, so that it outlives any message written
	// within the next hour. It returns ErrHoldingConflict if the queue cannot be used.
	DeclareHolding(ctx context.Context, delay int64) error
	// DedupDeadLetters removes the duplicates that unconfirmed writes left in the dead-letter queue.
	DedupDeadLetters(ctx context.Context) error
}

// Trimmer is a Queue that can be deleted without its dead letters. With any other Queue, a failed execution keeps the
// empty queues that have dead letters.
type Trimmer interface {
	// Trim is like Queue.Remove for a queue without a topic, but keeps the dead-letter queue. It must not wait for
	// a visit of the dead letters.
	Trim(ctx context.Context, delays []int64) error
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
	KindRetry                  // a copy of a failed message, delivered from its queue at Meta.Due
	KindDeadLetter             // a copy for the dead-letter queue
)

// Outgoing is a message to be written to the broker.
type Outgoing struct {
	Kind      Kind
	Target    Queue     // the destination queue; nil for a topic publish
	Topic     string    // the destination topic
	To        []Queue   // for a topic, the bound queues
	Spec      QueueSpec // the specification of the destination queue
	KeepOrder bool      // a destination queue is FIFO, so the priority must not reorder the message
	Queue     string    // the broker-independent name of the queue
	Message   *message.Message
	Meta      *message.Meta
	Copy      uint32 // how often the message was rewritten since it was published or last redriven
	Segment   uint64 // for KindPublish, identifies the period between two broker migrations of the queue, or 0
	Delay     int64  // for KindRetry, the result of Queue.HoldingDelay
	Failures  int    // the number of failed writes
	Resent    bool   // the broker may already have received this copy
	Epoch     uint64 // for KindPublish, Conn.Epoch before the queues were checked
	// IsKept means that the mesh keeps a copy of this publish and writes it again if the broker loses it. The driver
	// need not wait until a new queue survives a crash.
	IsKept bool
	// Done is called with nil once the broker has confirmed the message, or with one of this
	// package's write errors.
	Done func(err error)
	// Encoded holds the driver's result of Conn.Encode.
	Encoded any
}

// Consumer consumes a queue and resumes after lost connections.
type Consumer interface {
	// SetPrefetch sets the number of unsettled deliveries to aim for. A driver may exceed it by a
	// bounded amount. Zero stops consumption, but earlier deliveries can still be settled. spec is
	// the queue's specification. wanted is what its subscribers request, which can differ from spec
	// if Info.ImmutableQueues is set.
	SetPrefetch(window int, spec, wanted QueueSpec)
	// SetTopic sets the topic that the queue is bound to.
	SetTopic(topic string)
	// Stop stops the consumer. Wait blocks until it has stopped and the broker has requeued its
	// unsettled messages.
	Stop()
	Wait()
	// WaitIdle waits until deliveries have stopped after the window was set to zero. It reports
	// whether the broker's counts include all requeued messages.
	WaitIdle(ctx context.Context) bool
	// Buffered returns the number of requeued messages that the consumer holds, and that the broker's
	// counts omit, until it can return them in order.
	Buffered() int
	// Err returns the reason that the consumer cannot receive messages, such as a refused connection or
	// subscription, or nil. The router reports it as the cause of a stalled queue.
	Err() error
}

// Sink receives a consumer's deliveries. Its methods may be called from any goroutine.
type Sink interface {
	// Arrived passes deliveries to the store, which takes ownership of batch.
	Arrived(x Session, batch []Delivery)
	// Lost reports that the broker has requeued the unsettled deliveries of x.
	Lost(x Session)
}

// Session is the scope in which deliveries can be settled: the lifetime of a connection, channel or
// subscription.
type Session interface {
	// Closed reports whether the session can no longer settle deliveries.
	Closed() bool
	// Settle acknowledges a delivery, unless the session is closed. If done is not nil, it is called once, from any
	// goroutine, and reports whether the acknowledgment was written.
	Settle(tag string, done func(confirmed bool))
	// Requeue returns a delivery to its queue.
	Requeue(tag string)
}

// Delivery is a message received from a broker.
type Delivery struct {
	Message     *message.Message
	Meta        message.Meta // Queue is not set
	Own         bool         // written by Waybill, not directly by another program
	Copy        uint32       // the Outgoing.Copy value with which the message was written
	Segment     uint64       // the Outgoing.Segment value with which the message was written
	Redelivered bool         // the message may have been delivered before
	Undated     bool         // the message has no timestamp, so Message.PublishedAt is the time of this delivery
	Batched     bool         // Admin.Depth counts the message as one with the message that follows it
	Tag         string       // identifies the delivery to its Session
	// BrokerID identifies the message within its queue across redeliveries. It is empty if the
	// broker provides no such ID.
	BrokerID string
	// Fingerprint is a content hash. It is set for a message that another program wrote and that
	// has no BrokerID, and identical messages share it. The Message.ID of such a message is new on
	// every delivery, because identical messages must not share an ID.
	Fingerprint protocol.MessageID
}

// CopyID identifies one copy of a message on the broker; retrying or dead-lettering a message
// writes a new copy. The ID is the same when the broker redelivers that copy.
type CopyID struct {
	Queue      string
	ID         protocol.MessageID
	Published  int64 // distinguishes two publishes for which a producer has chosen the same ID
	Generation uint32
	Copy       uint32 // the number of earlier copies since the publish or the last redrive
}

// Errors that a driver reports for a failed write.
var (
	// ErrRejected means that the broker rejected the message.
	ErrRejected = errors.New("the broker rejected the message")
	// ErrFull means that the broker does not have the message because it, or the destination, has
	// reached a limit. Create it with driverutil.Identity.FullError. Conn.Unavailable returns it too
	// while a limit applies to the whole broker. If other queues of a topic may have stored the message,
	// wrap the error with driverutil.PartlyStored.
	ErrFull = errors.New("the broker has reached a limit")
	// ErrUnroutable means that no queue received the message, usually because the queues were
	// deleted. The store declares them again and repeats the write once.
	ErrUnroutable = errors.New("the message was not routed to any queue")
	// ErrUnconfirmed means that the broker may or may not have the message.
	ErrUnconfirmed = errors.New("the connection was lost before the message was confirmed")
	// ErrNotWritten means that the broker does not have the message.
	ErrNotWritten = errors.New("the connection was lost before the message was written")
)

// IsPermanent reports whether err, a result of Conn.Encode or Outgoing.Done, means that the broker refuses the message
// itself. A driver reports that with PAYLOAD_TOO_LARGE or INVALID_ARGS, and the write is not repeated.
func IsPermanent(err error) bool {
	code := protocol.CodeOf(err)
	return code == protocol.CodePayloadTooLarge || code == protocol.CodeInvalidArgs
}

// ErrHoldingConflict is returned by Queue.DeclareHolding if the holding queue exists but
// was not created by Waybill. The store then uses a slightly longer delay.
var ErrHoldingConflict = errors.New("the holding queue for delayed messages exists but was not created by Waybill")
