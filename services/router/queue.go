package router

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// queue is a shard's state for one queue. It is created for the first message or consumer.
type queue struct {
	name   string
	shard  *shard
	ledger *broker.Queue // nil before the first message
	store  broker.Store  // receives new publishes; use shard.storeOf for an existing entry

	ready priorityQueue
	// groups holds the non-empty groups of a FIFO queue, and is nil for other queues. Each group
	// has at most one entry in ready.
	groups map[uint64]*fifoGroup
	// recovering holds the entries replayed after a failover until the workers have reported which
	// of them are in flight.
	recovering lazy[readyList]

	consumers    []*consumer
	nextConsumer int // round-robin position
	filtering    lazy[filterState]
	jobs         *jobState              // nil unless this is a named queue
	options      *protocol.QueueOptions // set explicitly by subscribers; replaced, never modified
	policy       *policy                // shared between queues; replaced, never modified

	inFlight    int   // unsettled deliveries at workers
	deciding    int   // failed deliveries that await a retry decision
	inHandover  int64 // entries being handed over to another ledger
	staged      int64 // publishes being committed
	stagedBytes int64
	migration   lazy[migrationState]
	segments    segments // migration segments; empty if the queue is on one broker

	loading    int32 // entries whose bodies are being loaded
	prefetched int32 // ready entries whose bodies are loaded

	depth *depthEstimate // set only for a remote queue with a message limit

	counts          *counterDeltas       // changes since the last flush; nil if there are none
	spanDestination *tracing.Destination // created on first use

	// The following fields apply to the queue of a topic subscriber.
	topic           string
	kind            scope.Kind
	binding         *binding // nil if the queue is not bound to its topic
	deleted         bool     // deleted by an operator
	deleteScheduled bool     // listed in bindings.pendingDeletes

	inRound bool // listed in the shard's dispatch round

	head      ledger.Key // the next entry at the last stats request
	headSince int64      // clock.Clock

	nextInRound *queue
}

// filterState is the part of a queue that only filters and initial delays use.
type filterState struct {
	filters  []*filter.Filter // the consumers' distinct filters; see rebuildFilters
	lastDue  int64            // latest due time given to a message; see nextInitialDue
	deferred []*deferredList  // entries whose matching consumers were at capacity
}

// migrationState is the part of a queue that only a migration uses.
type migrationState struct {
	stagedToPrevious int64           // staged publishes that go to the previous broker
	segmentStart     ledger.Key      // Since of the newest migration segment
	parked           []*broker.Entry // entries of segments after the active one
	quietSince       int64           // start of the active segment's quiet period (clock.Clock)
}

func newQueue(name string, sh *shard) *queue {
	q := &queue{name: name, shard: sh, options: &noOptions, policy: &defaultPolicy}
	if n, ok := scope.ParseSubscriber(name); ok {
		q.topic, q.kind = n.Topic, n.Kind
	}
	if named, ok := scope.NamedQueue(name); ok {
		q.jobs = &jobState{name: named, byFunction: make(map[protocol.FunctionSpec]*functionQueue)}
	}
	q.store = sh.storeFor(q)
	return q
}

// pickConsumer returns the next consumer with capacity in round-robin order, or nil.
func (q *queue) pickConsumer(now int64) *consumer {
	return q.pickMatchingConsumer(now, func(*consumer) bool { return true })
}

// pickMatchingConsumer is like pickConsumer but considers only the consumers that match accepts.
func (q *queue) pickMatchingConsumer(now int64, match func(*consumer) bool) *consumer {
	for range q.consumers {
		if q.nextConsumer >= len(q.consumers) {
			q.nextConsumer = 0
		}
		c := q.consumers[q.nextConsumer]
		q.nextConsumer++
		if c.hasCapacity(now) && match(c) {
			return c
		}
	}
	return nil
}

// attach adds c to the queue, or applies its changes if it is already attached.
func (q *queue) attach(c *consumer) {
	if !slices.Contains(q.consumers, c) {
		q.consumers = append(q.consumers, c)
	}
	c.applyDefaults()
	q.rebuildFilters()
	q.applyOptions()
}

// detach removes c from the queue. Its in-flight deliveries continue.
func (q *queue) detach(c *consumer) {
	c.removed = true
	kept := q.consumers[:0]
	for _, other := range q.consumers {
		if other != c {
			kept = append(kept, other)
		}
	}
	clear(q.consumers[len(kept):])
	q.consumers = kept
	q.rebuildFilters()
}

// totalConcurrency returns how many messages the queue's consumers can process at once.
func (q *queue) totalConcurrency() int {
	n := 0
	if q.jobs != nil {
		if d := q.jobs.definition; d != nil && len(q.shard.workersByFunction) > 0 {
			n = d.Concurrency
		}
		return n
	}
	for _, c := range q.consumers {
		if !c.Draining {
			n += c.Concurrency
		}
	}
	return n
}

// prefetchLimit returns how many bodies to load ahead of delivery, in proportion to the queue's
// concurrency.
func (q *queue) prefetchLimit() int { return min(maxPrefetchEntries, 4*q.totalConcurrency()+4) }

// storedSize returns the queue's messages and bytes in the ledger, including staged publishes.
func (q *queue) storedSize() (messages, bytes int64) {
	if q.ledger == nil {
		return q.staged, q.stagedBytes
	}
	return q.ledger.Live + q.staged, q.ledger.Bytes + q.stagedBytes
}

// info describes the queue for listings.
func (q *queue) info() protocol.QueueInfo {
	i := protocol.QueueInfo{
		Queue: q.name, InFlight: int64(q.inFlight), InHandover: q.inHandover, Consumers: len(q.consumers),
	}
	if q.jobs != nil {
		i.Named, i.Unserved = q.jobs.name, q.jobs.unserved()
	}
	if q.groups != nil {
		i.Type, i.Groups, i.HeldGroups, i.BlockedGroups = q.groupCounts()
	}
	if q.binding != nil {
		i.DetachedAt, i.Receiving = q.binding.DetachedAt, !q.binding.Ended
		if q.kind != scope.KindListener {
			i.Retention, i.RetentionDefault = q.retention(), q.options.Retention == ""
		}
		if i.Receiving {
			i.RetainedUntil = q.binding.Until
		}
	}
	remote := int64(q.remoteEntryCount())
	i.Ready = max(0, remote-i.InFlight)
	if q.shard != nil && q.shard.isOnRemote(q.name) {
		i.Counters = q.shard.namedRemoteCounters(q.name)
	} else if q.ledger != nil {
		i.Counters = ledger.PublicCounters(&q.ledger.Counters)
	}
	if n := i.Counters[protocol.CountMissed]; n > 0 {
		i.Counters[protocol.CountMissed] = n - min(n, q.missedBefore())
	}
	if q.ledger != nil {
		i.Ready = max(0, q.ledger.Live+remote-q.inHandover-i.InFlight)
		i.Bytes = q.ledger.Bytes
	}
	return i
}

// counterDeltas holds a pending increment for each ledger counter.
type counterDeltas [ledger.NumCounters]uint64

// syncConsumers replaces w's consumers in the shard with those in subs.
func (sh *shard) syncConsumers(w *workers.Worker, frames string, subs []protocol.Subscription) {
	previous := sh.consumers[w]
	now := make(map[string]*consumer, len(subs))
	for _, sub := range subs {
		c := previous[sub.ID]
		if c == nil || c.Queue != sub.Queue {
			c = newConsumer(sh.getOrCreateQueue(sub.Queue), w, sub)
		} else {
			c.update(sub)
			c.resetBackoff()
		}
		c.frameSubject = frames
		now[sub.ID] = c
		c.queue.adoptOptions(sub.QueueOptions)
		c.queue.attach(c)
		c.queue.updateDemand()
		sh.onConsumerAttached(c.queue)
		sh.markDispatchable(c.queue)
	}
	for id, c := range previous {
		if now[id] != c {
			c.queue.detach(c)
			c.queue.updateDemand()
			sh.onConsumerDetached(c.queue)
		}
	}
	if len(now) == 0 {
		delete(sh.consumers, w)
		return
	}
	sh.consumers[w] = now
}
