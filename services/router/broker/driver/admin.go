package driver

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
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
	// PurgeDelayed deletes all delayed messages of a queue and returns their number. A broker with DelayExact must
	// support it. A driver with a nonzero Info.MaxTransit must call discarded for each deleted message, so that the
	// router stops expecting the message to return to its queue.
	PurgeDelayed(ctx context.Context, queue string, delays []int64, discarded func(CopyID)) (int64, error)
}

// MaxDepthLag is how long a broker may leave a stored message out of its Depth. It exceeds the 10 s for which Artemis
// can block after a connection drops. Info.MaxTransit and Info.RequeueTimeout can extend it.
const MaxDepthLag = 15 * time.Second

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

// StoredMessage is a dead letter that a Visit has read from a broker.
type StoredMessage struct {
	Message     *message.Message
	Meta        message.Meta
	BrokerQueue string // the name on the broker of the queue that holds the message
	// Position is the Page.After that continues after a dead letter that is kept. It is set only in
	// a Visit with a Page.
	Position Position
	// Undated is Delivery.Undated.
	Undated bool
}
