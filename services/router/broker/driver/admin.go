package driver

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Admin inspects a broker's queues and manages their delayed messages and dead letters. queue is
// always the broker-independent queue name. delays identifies, by delay in milliseconds, the
// auxiliary queues that hold the queue's delayed messages (see Queue.HoldingDelay). A method that
// the broker does not support returns errors.ErrUnsupported.
type Admin interface {
	// Depth returns the message counts of a queue. They are zero if the queue does not exist.
	Depth(ctx context.Context, queue string, delays []int64) (Depth, error)
	// CheckAccess returns FORBIDDEN if the broker denies the consumption of the queue. It returns nil if it cannot
	// tell before ctx ends.
	CheckAccess(ctx context.Context, queue string) error
	// OtherConsumers returns the number of consumers outside this driver that could block a FIFO
	// queue by holding its first message, which they can do until the broker detects that their
	// connections are dead. It is 0 on most brokers.
	OtherConsumers(ctx context.Context, queue string) (int64, error)
	// VisitDeadLetters passes the queue's current dead letters to v.Decide and applies its actions.
	VisitDeadLetters(ctx context.Context, queue string, v Visit) (VisitResult, error)
	// BrowseDelayed returns at most n of a queue's delayed messages for each of the delays: the first
	// by Meta.Due + Lag and then by ID, because a listing continues after the last message of a page. If id is
	// nonzero, it returns only that message. It returns LIMIT_EXCEEDED if the queue has too many to search.
	BrowseDelayed(ctx context.Context, queue string, delays []int64, n int, id protocol.MessageID) ([]StoredMessage, error)
	// ApplyDelayedOp releases or discards delayed messages and returns the number affected.
	ApplyDelayedOp(ctx context.Context, queue string, delays []int64, op AdminOp) (int64, error)
	// FindReady searches for a message in a queue that has no consumer.
	FindReady(ctx context.Context, queue string, id protocol.MessageID) ([]StoredMessage, error)
}

// Depth holds the broker's message counts for a queue.
type Depth struct {
	Ready   int64 // queued and not delivered
	Delayed int64 // waiting for the next attempt
	Dead    int64
	// Active is the number of consumers or of unsettled deliveries, depending on the broker. It is
	// sampled together with Ready. A nonzero value means that the queue may hold messages that the
	// other counts omit.
	Active int64
	// Unacked is the number of delivered, unsettled messages, or 0 if the broker does not report it.
	Unacked int64
}

// StoredMessage is a dead letter or another message read from a broker.
type StoredMessage struct {
	Message     *message.Message
	Meta        message.Meta
	BrokerQueue string // the name on the broker of the queue that holds the message
	// Size is the body size in bytes when Message does not include the body.
	Size int
	// Lag is the time in nanoseconds after Meta.Due for which a delayed message stays behind earlier
	// messages of its broker queue. It is set only by BrowseDelayed.
	Lag int64
	// Position is the Page.After that continues after a dead letter that is kept. It is set only in
	// a Visit with a Page.
	Position Position
	// Undated is Delivery.Undated. It is set only in a Visit.
	Undated bool
}

// SizeBytes returns the size of the message body.
func (l *StoredMessage) SizeBytes() int { return max(l.Size, len(l.Message.Body)) }

// AdminOp describes an operation on delayed messages.
type AdminOp struct {
	Redrive bool // release if true, discard if false
	// ID selects one message. The zero value selects all.
	ID protocol.MessageID
	// Actor identifies who requested the operation.
	Actor string
	// MarkReleased makes the shard's owner treat released messages as due, although they still
	// carry their original due time. It returns once that is durable.
	MarkReleased func(ctx context.Context, all []StoredMessage) error
	// Discarded is called for each discarded delayed message. A driver with a nonzero
	// Info.MaxTransit must call it, so that the router stops expecting the message to return to its
	// queue.
	Discarded func(id CopyID)
}
