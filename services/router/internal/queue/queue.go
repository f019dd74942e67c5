// Package queue holds a shard's queues and consumers. It chooses the next entry (stored message) to
// deliver and the consumer that receives it.
package queue

import (
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/latency"
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/lazy"
	"github.com/waybill-mq/waybill/services/router/internal/ready"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Queue is a shard's state for one queue. It is created for the first message or consumer.
type Queue struct {
	Name   string
	table  *Table        // nil once the queue is deleted
	Stored *broker.Queue // the queue's state in the ledger (the shard's durable log); nil before the first message
	Store  broker.Store  // receives new publishes; use stores.Set.Of for an existing entry

	ready ready.PriorityQueue
	// groups holds the groups of a FIFO queue that are non-empty or wait for their rate limit. It is
	// nil for other queues. Each group has at most one entry in ready.
	groups map[uint64]*fifoGroup
	// recovering holds the entries replayed after a failover until the workers have reported which
	// of them are in flight.
	recovering lazy.Value[ready.List]

	Consumers    []*Consumer
	nextConsumer int // round-robin position
	filtering    lazy.Value[filterState]
	Jobs         *JobState               // nil unless this is a job queue
	Options      *protocol.StoredOptions // set explicitly by subscribers, including those of its route; replaced, never modified
	Policy       *Policy                 // shared between queues; replaced, never modified

	Limiter *RateLimiter // nil unless the queue has a rate limit

	InFlight    int   // unsettled deliveries at workers
	Deciding    int   // failed deliveries that await a retry decision
	InHandover  int64 // entries being transferred to the retry or DLQ service
	Staged      int64 // publishes being committed
	StagedBytes int64
	// parked holds the entries of a migrating FIFO queue that wait for a previous broker to drain.
	parked lazy.Value[[]*broker.Entry]

	loading     int32 // entries whose bodies are being loaded
	prefetched  int32 // ready entries whose bodies are loaded
	unreadable  int32 // entries in StateUnreadable
	awaitingKey int32 // entries in StateAwaitingKey
	// Delayed counts the paused entries that have a unique key. They stay in the shard instead of moving to the
	// retry service, so the shard reports them as delayed.
	Delayed int32
	// Handovers counts the entries that have left for a delay, a dead-letter queue or another store. It
	// may wrap around.
	Handovers uint32

	counts          *counterDeltas       // changes since the last flush; nil if there are none
	spanDestination *tracing.Destination // created on first use
	latencies       *latency.Route       // looked up on first use

	// The following fields apply to the queue of a topic subscriber.
	Topic string
	Kind  scope.Kind

	// InheritsFIFO is set if the queue has moved away from a broker whose queues are FIFO by
	// default, and that broker still has some of its messages.
	InheritsFIFO bool
	// Paused is set while an operator has paused the queue, and Hold while an operation needs it to
	// deliver nothing.
	Paused bool
	Hold   Hold
	// HeldForMove stops the deliveries and the drain checks while a move rearranges the queue's segments.
	HeldForMove bool
	// recoveringPriority is the highest priority among the entries that were held back for recovery.
	recoveringPriority uint8
	awaitsLoad         bool // listed in Backlog.waiting
	inRound            bool // listed among the queues that the shard will dispatch next
	// predatesOwner is set if a previous owner of the shard may have delivered messages of the queue.
	predatesOwner bool

	head      ledger.Key // the entry that was next to be delivered when StalledFor last ran
	headSince int64

	LastDispatch Dispatch // zero before the first delivery

	nextInRound *Queue
}

// Hold suspends the deliveries of a queue during an operator's request or a transfer.
type Hold uint8

// The holds differ in how the queue is consumed from a remote broker.
const (
	HoldNone       Hold = iota
	HoldDeliveries      // consumed as without a hold
	HoldIdle            // not consumed
	HoldPurge           // consumed even if it is paused or has no consumer
	HoldTransfer        // consumed as without a hold; see Queue.BeginTransfer
)

// filterState is the part of a queue that only filters and initial delays use.
type filterState struct {
	filters  []*filter.Filter // the consumers' distinct filters; see rebuildFilters
	lastDue  int64            // latest due time given to a message; see nextInitialDue
	deferred []*deferredList  // entries whose matching consumers were at capacity
}

// pickConsumer returns the next consumer with capacity in round-robin order, or nil.
func (q *Queue) pickConsumer(now int64) *Consumer {
	return q.pickMatchingConsumer(now, func(*Consumer) bool { return true })
}

// pickMatchingConsumer returns the next consumer, in round-robin order, that has capacity and for
// which match returns true. It returns nil if there is none.
func (q *Queue) pickMatchingConsumer(now int64, match func(*Consumer) bool) *Consumer {
	for range q.Consumers {
		if q.nextConsumer >= len(q.Consumers) {
			q.nextConsumer = 0
		}
		c := q.Consumers[q.nextConsumer]
		q.nextConsumer++
		if c.hasCapacity(now) && match(c) && (c.shared == nil || c.reserveSlot()) {
			return c
		}
	}
	return nil
}

// attach adds c to the queue, or applies its changes if it is already attached.
func (q *Queue) attach(c *Consumer) {
	if !slices.Contains(q.Consumers, c) {
		q.Consumers = append(q.Consumers, c)
	}
	c.applyDefaults()
	q.rebuildFilters()
	q.ApplyOptions()
}

// detach removes c from the queue. Its in-flight deliveries continue.
func (q *Queue) detach(c *Consumer) {
	c.Removed = true
	c.window.forget(c)
	kept := q.Consumers[:0]
	for _, other := range q.Consumers {
		if other != c {
			kept = append(kept, other)
		}
	}
	clear(q.Consumers[len(kept):])
	q.Consumers = kept
	q.rebuildFilters()
}

// TotalConcurrency returns how many messages the queue's consumers can process at once.
func (q *Queue) TotalConcurrency() int {
	n := 0
	if q.Jobs != nil {
		if d := q.Jobs.Definition; d != nil && q.Jobs.hasWorkers {
			n = d.QueueConcurrency
		}
		return n
	}
	for _, c := range q.Consumers {
		if !c.Draining {
			n += c.Concurrency
		}
	}
	return min(n, cmp.Or(q.Policy.QueueConcurrency, n))
}

// prefetchLimit returns how many bodies to load ahead of delivery, in proportion to the queue's
// concurrency.
func (q *Queue) prefetchLimit() int { return min(maxPrefetchEntries, 4*q.TotalConcurrency()+4) }

// RemotePrefetch is the number of extra messages to prefetch from a remote queue in which entries
// can be deferred or reordered.
const RemotePrefetch = 256

// Demand returns how many messages to prefetch from a remote broker for the queue's consumers, and
// the ordering and priorities that they need.
func (q *Queue) Demand() broker.Demand {
	d := broker.Demand{Window: q.TotalConcurrency(), FIFO: q.Policy.FIFO, MaxPriority: q.Policy.MaxPriority}
	switch {
	case q.table.Draining, q.Hold == HoldIdle:
		d.Window = 0
	case q.Hold == HoldPurge && q.Policy.FIFO:
		d.Window = 2 * RemotePrefetch
	case q.Hold == HoldPurge:
		d.Window += RemotePrefetch
	case d.Window == 0, q.Paused:
		d.Window = 0
	case q.Policy.Serial.Value, q.Policy.FIFO: // constant, because changing the prefetch can reorder messages
		d.Window = q.FifoPrefetch()
	case len(q.filtering.Get().filters) > 0, q.Jobs != nil, q.Policy.MaxPriority > 0:
		d.Window += RemotePrefetch
	}
	return d
}

// MoveDemand is like Demand for a broker whose messages are being moved to another one. It does not depend
// on the consumers. If ordered is set, messages that are not moved return to the broker in order.
func (q *Queue) MoveDemand(ordered bool) broker.Demand {
	d := broker.Demand{Window: q.FifoPrefetch(), FIFO: ordered, MaxPriority: q.Policy.MaxPriority, Move: true}
	if q.table.Draining || q.Hold == HoldIdle {
		d.Window = 0
	}
	return d
}

// FifoPrefetch returns how many unacknowledged messages of a FIFO queue the shard takes from a
// remote broker at a time. It is 1 for a serial queue, which delivers all its messages one at a
// time.
func (q *Queue) FifoPrefetch() int {
	if q.Policy.Serial.Value {
		return 1
	}
	return 2 * RemotePrefetch
}

// StoredSize returns the queue's messages and bytes in the ledger, including publishes that are
// being committed.
func (q *Queue) StoredSize() (messages, bytes int64) {
	if q.Stored == nil {
		return q.Staged, q.StagedBytes
	}
	return q.Stored.Live + q.Staged, q.Stored.Bytes + q.StagedBytes
}

// IsIdle reports whether the queue has no operation in progress, and no consumer other than those that
// serve all executions.
func (q *Queue) IsIdle() bool {
	hasOwnConsumer := slices.ContainsFunc(q.Consumers, func(c *Consumer) bool { return c.shared == nil })
	return !hasOwnConsumer && q.InFlight+q.Deciding == 0 && q.Staged == 0 && q.InHandover == 0 && !q.inRound && q.counts == nil && q.Hold == HoldNone && !q.HeldForMove
}

// Remote returns the remote broker, such as RabbitMQ, that receives the queue's publishes. It
// returns nil if Waybill stores them itself.
func (q *Queue) Remote() *stores.Remote {
	if q.table == nil {
		return nil
	}
	return q.table.Stores.RemoteOfStore(q.Store)
}

// IsPreviousBroker reports whether q still exists on the broker r although its new messages go to
// another broker.
func (q *Queue) IsPreviousBroker(r *stores.Remote) bool {
	if r.Store == q.Store || !r.Store.HasQueue(q.Name) {
		return false
	}
	at := q.table.Stores.RemoteOfStore(q.Store)
	return at == nil || at.ID != r.ID
}

// Link associates q with its state in the ledger.
func (q *Queue) Link(at *broker.Queue) { q.Stored, at.OwnerState = at, q }

// IsRemote reports whether the queue's publishes go to a remote broker.
func (q *Queue) IsRemote() bool { return q.table != nil && q.Store != q.table.Stores.Builtin }

// IsEphemeral reports whether the queue's broker drops messages when no consumer is connected.
func (q *Queue) IsEphemeral() bool {
	r := q.Remote()
	return r != nil && r.Caps.TopicsOnly
}

// RemoteEntryCount returns the number of unsettled messages of q that the shard has received from
// remote brokers.
func (q *Queue) RemoteEntryCount() int {
	if q.table == nil {
		return 0
	}
	return q.table.Stores.LiveCount(q.Name)
}

// StalledFor returns how long the same entry has been at the head of the queue, measured from the
// first call that observed it. A paused queue is not stalled, nor one that waits for its rate limit.
func (q *Queue) StalledFor(now int64) time.Duration {
	e := q.ready.Peek()
	if e == nil || q.Paused || q.Limiter.IsThrottled() {
		q.head = 0
		return 0
	}
	if e.Key != q.head {
		q.head, q.headSince = e.Key, now
	}
	return time.Duration(now - q.headSince)
}

// Destination returns the description of the queue that trace spans use as their messaging
// destination.
func (q *Queue) Destination() *tracing.Destination {
	if q.spanDestination == nil {
		q.spanDestination = tracing.NewDestination(q.Name)
	}
	return q.spanDestination
}
