// Package queue holds a shard's queues and consumers. It chooses the next entry (stored message) to
// deliver and the consumer that receives it.
package queue

import (
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Queue is a shard's state for one queue. It is created for the first message or consumer.
type Queue struct {
	consumerRing
	transit
	recovery
	suspension

	hasRemoteState bool // see MarkRemoteState
	mayGetFinal    bool // see SetMayGetFinal
	halt           Halt
	// AwaitsRoom is set while the queue delivers nothing, because its execution has no room to grow.
	AwaitsRoom bool

	// Delayed counts the paused entries that have a unique key. They stay in the shard instead of moving to the
	// retry service, so the shard reports them as delayed.
	Delayed int32

	Name   string
	table  *Table        // nil once the queue is deleted
	Stored *broker.Queue // the queue's state in the ledger (the shard's durable log); nil before the first message
	store  broker.Store

	ready ready.PriorityQueue
	// groups holds the groups of a FIFO queue that are non-empty or blocked. It is
	// nil for other queues. Each group has at most one entry in ready.
	groups fifoGroups

	filtering lazy[filterState]
	Jobs      *JobState           // nil unless this is a job queue
	Options   *wire.StoredOptions // set explicitly by subscribers, including those of its route; replaced, never modified
	Policy    *Policy             // shared between queues; replaced, never modified

	Limiter *Limiter // nil unless the queue has a rate limit, a group limit or a shared concurrency limit

	pressure lazy[Pressure] // unset unless a route of the queue's execution has backpressure

	fifo lazy[fifoState]

	loading     int32 // entries whose bodies are being loaded
	prefetched  int32 // ready entries whose bodies are loaded
	unreadable  int32 // entries in StateUnreadable
	awaitingKey int32 // entries in StateAwaitingKey

	counts     *counterDeltas // changes since the last flush; nil if there are none
	telemetry  lazy[telemetry]
	subscriber lazy[subscriber] // unset unless this is the queue of a topic subscriber

	awaitsLoad bool // listed in Backlog.waiting
	isDormant  bool // see Routes.TrimIdle
	inRound    bool // listed among the queues that the shard will dispatch next
	// predatesOwner is set if a previous owner of the shard may have delivered messages of the queue.
	predatesOwner bool
	// inheritsFIFO is set if the queue has moved away from a broker whose queues are FIFO by
	// default, and that broker still has some of its messages.
	inheritsFIFO bool
	// readyHasTurn is set if a deferred entry was delivered last, in a queue with groups; see prefersReady.
	readyHasTurn bool
	// prefetchesExtra is set once the demand on a remote broker reflects that the queue reorders its entries.
	prefetchesExtra bool
	// wantsBackpressure is the option backpressure with its default.
	wantsBackpressure bool

	head lazy[headSample]

	LastDispatch Dispatch // zero before the first delivery

	nextInRound *Queue
}

// telemetry holds what a queue needs to report its deliveries.
type telemetry struct {
	spanDestination *tracing.Destination // created on first use
	latencies       *latency.Route       // looked up on first use
}

type subscriber struct {
	topic   string
	kind    scope.Kind
	absence Absence
}

// Topic returns the topic of a subscriber's queue, or "" for any other queue.
func (q *Queue) Topic() string { return q.subscriber.Get().topic }

// Kind returns the kind of a subscriber's queue, or "" for any other queue.
func (q *Queue) Kind() scope.Kind { return q.subscriber.Get().kind }

// fifoState is the part of a queue that only FIFO order uses, apart from the groups.
type fifoState struct {
	parked  []*broker.Entry // the entries of a migrating queue that wait for a previous broker to drain
	backlog int32           // the sum of fifoGroup.backlog
	blocked int32           // the sum of fifoGroup.blocked
}

// headSample identifies the entry that was next to be delivered when StalledFor last ran.
type headSample struct {
	key   ledger.Key
	since int64
}

// filterState is the part of a queue that only filters, initial delays and refusals use.
type filterState struct {
	filters  []*filter.Filter // the consumers' distinct filters; see rebuildFilters
	lastDue  int64            // latest due time given to a message; see nextInitialDue
	deferred []*deferredList  // entries whose matching consumers were at capacity
	refusals *Refusals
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
	q.Consumers = slices.DeleteFunc(q.Consumers, func(other *Consumer) bool { return other == c })
	q.rebuildFilters()
}

// TotalConcurrency returns how many messages the queue's consumers can process at once.
func (q *Queue) TotalConcurrency() int {
	n := 0
	if q.Jobs != nil {
		if d := q.Jobs.Definition; d != nil && q.Jobs.hasWorkers {
			// A queue has consumers only for the functions of the jobs that it has received.
			n = cmp.Or(d.QueueConcurrency, min(max(q.Jobs.capacity, protocol.DefaultConcurrency), protocol.MaxConcurrency))
		}
		return n
	}
	for _, c := range q.Consumers {
		if !c.Draining {
			n += c.Concurrency
		}
	}
	return min(n, cmp.Or(q.Policy.maxInFlight(), n))
}

// prefetchLimit returns how many bodies to load ahead of delivery, in proportion to the queue's
// concurrency.
func (q *Queue) prefetchLimit() int {
	return min(maxPrefetchEntries, 4*q.TotalConcurrency()+4+q.readAhead())
}

// RemotePrefetch is the number of extra messages to prefetch from a remote queue in which entries
// can be deferred or reordered.
const RemotePrefetch = 256

// Demand returns how many messages to prefetch from a remote broker for the queue's consumers, and
// the ordering and priorities that they need.
func (q *Queue) Demand() broker.Demand {
	d := broker.Demand{Window: q.TotalConcurrency(), FIFO: q.Policy.FIFO, MaxPriority: q.Policy.MaxPriority}
	switch {
	case q.table.Draining:
		d.Window = 0
	case q.hold == HoldPurge && q.Policy.FIFO:
		d.Window = 2 * RemotePrefetch
	case q.hold == HoldPurge:
		d.Window += RemotePrefetch
	case d.Window == 0, q.paused, q.trimmed && !q.HasOwnConsumer():
		d.Window = 0
	case q.Policy.Serial.Value, q.Policy.FIFO: // constant, because changing the prefetch can reorder messages
		d.Window = q.FifoPrefetch()
	case len(q.filtering.Get().filters) > 0, q.Jobs != nil, q.Policy.MaxPriority > 0, q.reorders():
		d.Window += RemotePrefetch
	}
	return d
}

// reorders reports whether entries can pass each other because of groups or refusals.
func (q *Queue) reorders() bool { return q.ready.HasGroups() || q.Refusals() != nil }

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
		return q.Staged(), q.stagedBytes
	}
	return q.Stored.Live + q.Staged(), q.Stored.Bytes + q.stagedBytes
}

// IsIdle reports whether the queue has no operation in progress, and no consumer other than those that
// serve all executions.
func (q *Queue) IsIdle() bool {
	return !q.HasOwnConsumer() && !q.hasMessagesInTransit() && !q.inRound && q.counts == nil && !q.IsHeld()
}

// HasOwnConsumer reports whether a worker has subscribed to this queue in particular.
func (q *Queue) HasOwnConsumer() bool {
	return slices.ContainsFunc(q.Consumers, func(c *Consumer) bool { return c.shared == nil })
}

// Store returns the store that receives new publishes. Use stores.Set.Of for an existing entry.
func (q *Queue) Store() broker.Store { return q.store }

// SetStore directs new publishes to s.
func (q *Queue) SetStore(s broker.Store) { q.store = s }

// SetInheritsFIFO records whether a previous broker, whose queues are FIFO by default, still has messages of q.
func (q *Queue) SetInheritsFIFO(inherits bool) { q.inheritsFIFO = inherits }

// Remote returns the remote broker, such as RabbitMQ, that receives the queue's publishes. It
// returns nil if Waybill stores them itself.
func (q *Queue) Remote() *stores.Remote {
	if q.table == nil {
		return nil
	}
	return q.table.Stores.RemoteOfStore(q.store)
}

// IsPreviousBroker reports whether q still exists on the broker r although its new messages go to
// another broker.
func (q *Queue) IsPreviousBroker(r *stores.Remote) bool {
	if r.Store == q.store || !r.Store.HasQueue(q.Name) {
		return false
	}
	at := q.table.Stores.RemoteOfStore(q.store)
	return at == nil || at.ID != r.ID
}

// IsInStore reports whether any store has the queue, even without messages. q must not have been removed from its table.
func (q *Queue) IsInStore() bool { return q.Stored != nil || q.table.Stores.IsOnRemote(q.Name) }

// Link associates q with its state in the ledger.
func (q *Queue) Link(at *broker.Queue) { q.Stored, at.OwnerState = at, q }

// Unlink reverses Link, after the ledger has deleted the queue.
func (q *Queue) Unlink() { q.Stored = nil }

// IsRemote reports whether the queue's publishes go to a remote broker.
func (q *Queue) IsRemote() bool { return q.table != nil && q.store != q.table.Stores.Builtin }

// IsEphemeral reports whether the queue's broker drops messages when no consumer is connected.
func (q *Queue) IsEphemeral() bool { return q.Capabilities().TopicsOnly }

// Capabilities returns the features of the broker that receives the queue's publishes. The caller must not modify them.
func (q *Queue) Capabilities() *driver.Capabilities {
	if q.table == nil {
		return &builtin.Capabilities
	}
	return q.table.Stores.Capabilities(q.store)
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
// first call that observed it. A queue that waits by design is not stalled.
func (q *Queue) StalledFor(now int64) time.Duration {
	e := q.ready.Peek()
	if e == nil || q.Gate().IsByDesign() {
		q.head = lazy[headSample]{}
		return 0
	}
	if e.Key != q.head.Get().key {
		*q.head.Edit() = headSample{e.Key, now}
	}
	return time.Duration(now - q.head.Get().since)
}

// Destination returns the description of the queue that trace spans use as their messaging
// destination.
func (q *Queue) Destination() *tracing.Destination {
	t := q.telemetry.Edit()
	if t.spanDestination == nil {
		t.spanDestination = tracing.NewDestination(q.Name)
	}
	return t.spanDestination
}
