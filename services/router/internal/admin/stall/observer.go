package stall

import (
	"iter"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Depths is the part of brokerpool.DepthCache that this package uses.
type Depths interface {
	// Get returns the last poll of a queue on a broker.
	Get(brokerID, queue string) brokerpool.DepthSample
}

// Emitter is the part of followup.Emitter that this package uses.
type Emitter interface {
	// Err returns the reason that the follow-ups of a queue's handlers are refused, or nil.
	Err(q *queue.Queue) error
}

// Observer finds the symptoms of a stall in a shard's queues. It counts all ready messages and subtracts
// those that wait by design, so it also finds stalls whose cause it does not know.
type Observer struct {
	Clock   *clock.Tick
	Stores  *brokerpool.Stores
	Queues  *queue.Table
	Backlog *queue.Backlog
	Depths  Depths
	Emitter Emitter
	// IsOverdue reports whether an entry's delivery has timed out while its handler may still be running.
	IsOverdue func(e *broker.Entry) bool
	// Storage returns the state of the shard's ledger.
	Storage func() Storage
}

// Storage is the state of a shard's ledger.
type Storage struct {
	Full bool  // commits fail for lack of space
	Err  error // the reason that the shard cannot commit or may not deliver, or nil
}

// check holds the values that all queues share in one call of Observer.Symptoms.
type check struct {
	*Observer

	storage Storage
	health  map[*stores.Remote]driver.Health
	delayed map[string]int64 // messages that are delayed in the shard, by queue; built on first use
}

// evidence is the state of a queue that has idle workers and no recent delivery.
type evidence struct {
	queue    *queue.Queue
	idle     queue.IdleConsumers
	waiting  queue.Waiting
	local    int64 // ready messages in the shard that do not wait by design
	spillErr error
	remotes  []remoteEvidence
}

// remoteEvidence is the state of a queue on one remote broker.
type remoteEvidence struct {
	broker.Activity

	name       string
	sample     brokerpool.DepthSample
	live       int64 // received by the shard and not settled
	ready      int64 // on the broker, although the shard could receive them
	queryErr   error
	publishErr error
}

// Symptoms iterates over the queues that have ready messages and idle workers, and have delivered
// nothing since lastCheck, a clock.Clock value.
func (o *Observer) Symptoms(lastCheck int64) iter.Seq[Symptom] {
	return func(yield func(Symptom) bool) {
		if o.Queues.Draining {
			return
		}
		c := check{Observer: o, storage: o.Storage(), health: make(map[*stores.Remote]driver.Health)}
		for _, r := range o.Stores.Remotes {
			if !r.Detaching && !r.Caps.TopicsOnly {
				c.health[r] = driver.Health{QueryErr: r.QueryError(), PublishErr: r.Health().PublishErr}
			}
		}
		for _, q := range o.Queues.All() {
			if symptom, found := c.observe(q, lastCheck); found && !yield(symptom) {
				return
			}
		}
	}
}

// observe returns the symptom of q and reports whether it has one.
func (c *check) observe(q *queue.Queue, lastCheck int64) (Symptom, bool) {
	// Workers that requeue every delivery also use up a rate limit.
	gate, hasDelivered := q.Gate(), q.LastDispatch.At > lastCheck
	if gate.IsByDesign() && (gate != queue.GateRate || !hasDelivered) || scope.IsDiagnostic(q.Name) {
		return Symptom{}, false
	}
	e := evidence{queue: q, idle: q.IdleConsumers()}
	if !e.idle.Any || hasDelivered && !e.idle.Refusing {
		return Symptom{}, false
	}
	e.waiting, e.spillErr = q.Waiting(c.IsOverdue), c.Queues.Remote.SpillErr(q)
	var byDesign int64
	if ready := q.ReadyCount(); ready > 0 {
		byDesign = int64(e.waiting.Busy) + c.delayedCount(q)
		e.local = ready - byDesign - c.Queues.Remote.HeldCount(q)
	}
	seenAt, found := c.addRemotes(&e, byDesign > 0 || q.IsFIFO() && q.InFlight() > e.waiting.Overdue)
	if e.local > 0 {
		seenAt, found = c.Clock.Now, true
	}
	if !found {
		return Symptom{}, false
	}
	cause, detail := c.explain(&e)
	return Symptom{
		Queue: q.Name, Cause: cause, Detail: shorten(detail), SeenAt: seenAt,
		Removed: c.Queues.Counters(q.Name)[ledger.Filtered] + c.Queues.Counters(q.Name)[ledger.ExpiredUnstarted] + uint64(q.Handovers()),
	}, true
}

// delayedCount returns the number of q's messages that wait in the shard for a retry or a scheduled time.
func (c *check) delayedCount(q *queue.Queue) int64 {
	if c.delayed == nil {
		c.delayed = make(map[string]int64)
		for _, e := range c.Backlog.PausedEntries() {
			if !e.Unique { // ReadyCount already omits those
				c.delayed[e.Queue.Name]++
			}
		}
	}
	return c.delayed[q.Name]
}

// addRemotes adds the queue's state on each remote broker to e. It reports whether a broker withholds
// ready messages, and when they were last seen. If isBusy is set, the broker's messages do not count,
// because they may be queued behind those that the workers are busy with. They do count if the shard has
// failed to move those out of the way.
func (c *check) addRemotes(e *evidence, isBusy bool) (seenAt int64, found bool) {
	name := e.queue.Name
	for _, r := range c.Stores.Remotes {
		health, storesMessages := c.health[r]
		if !storesMessages || !r.Store.HasQueue(name) {
			continue
		}
		at := remoteEvidence{
			Activity: r.Store.Activity(name), name: c.Stores.Placement.NameOf(r.ID), sample: c.Depths.Get(r.ID, name),
			live: int64(r.Store.LiveCount(name)), queryErr: health.QueryErr, publishErr: health.PublishErr,
		}
		polledAt := c.Clock.Now
		if at.queryErr == nil {
			polledAt, at.queryErr = at.sample.PolledAt, at.sample.Err
		}
		at.ready = at.sample.Ready
		if at.queryErr != nil {
			at.ready = c.estimateReady(e.queue, r)
		}
		if isFull := at.Prefetch > 0 && at.live-int64(e.waiting.Overdue) >= at.Prefetch; (isBusy || isFull) && e.spillErr == nil {
			at.ready = 0
		}
		if at.ready > 0 {
			seenAt, found = max(seenAt, polledAt), true
		}
		if at.ready > 0 || e.local > 0 {
			e.remotes = append(e.remotes, at)
		}
	}
	return seenAt, found
}

// estimateReady returns the number of q's ready messages on a broker that cannot be polled. It uses the
// queue's counters, because the last depth lacks later publishes and the deliveries that the broker has
// requeued.
func (c *check) estimateReady(q *queue.Queue, unavailable *stores.Remote) int64 {
	n := c.Queues.Remote.ExpectedOnBrokers(q.Name) - int64(q.RemoteEntryCount())
	for r := range c.health {
		sample := c.Depths.Get(r.ID, q.Name)
		n -= sample.Delayed + sample.Dead
		if r != unavailable {
			n -= sample.Ready
		}
	}
	return n
}
