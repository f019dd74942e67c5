package delivery

import (
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// maxPerSweep and sweepInterval limit the rate of removals, so that commits and deliveries keep up.
	maxPerSweep   = 1024
	sweepInterval = 10 * time.Millisecond
	// recheckInterval is the wait for an expired entry that cannot be removed yet.
	recheckInterval = time.Second
	// minPruneSize is the number of timers below which those of settled entries are not removed early.
	minPruneSize = 1024
)

// Expirer removes expired entries (stored messages) from their queues, and keeps them from being delivered
// until then. It stores no timers, because a shard's new owner tracks every entry again.
// See docs/design/delivery.md#backoff-and-expiry.
type Expirer struct {
	ShardName string
	Clock     *clock.Tick
	Ledger    Ledger
	Stores    *stores.Set
	Queues    *queue.Table
	Backlog   *queue.Backlog
	Tracker   *Tracker

	timers      clock.Timers[expiryTimer] // has a expiryTimer for each unstarted entry with an expiry, and for some former ones
	pruneSize   int
	nextSweep   int64 // a clock.Clock value
	nextHistory int   // see storeHistory
}

// Track starts the timer of an entry that has joined the shard.
func (x *Expirer) Track(e *broker.Entry) {
	at := x.Stores.Of(e).Expiry(e)
	if at == 0 || x.hasStarted(e) {
		return
	}
	if len(x.timers) >= max(x.pruneSize, minPruneSize) { // most messages are settled long before their expiry
		x.timers.RemoveFunc(func(t expiryTimer) bool { return x.Stores.Entry(t.key) == nil })
		x.pruneSize = 2 * len(x.timers)
	}
	x.timers.Add(expiryTimer{at: at, key: e.Key})
}

// hasStarted reports whether e had a delivery that has ended, or was redriven. Refusals do not count.
func (x *Expirer) hasStarted(e *broker.Entry) bool {
	isUnhandled := queue.IsScheduled(e) || e.Failures() == ledger.Failures{Snoozes: 1} && x.Queues.IsRefused(e)
	return e.Attempt > 1 || e.Generation > 0 || !isUnhandled || x.Tracker.Requeues(e) > 0
}

// Expiry returns when e expires unless it starts, in Unix nanoseconds, or 0 if it cannot expire.
func (x *Expirer) Expiry(e *broker.Entry) int64 {
	if len(x.timers) == 0 {
		return 0
	}
	at := x.Stores.Of(e).Expiry(e)
	if at == 0 || x.hasStarted(e) {
		return 0
	}
	return at
}

// HasExpired reports whether the ledger entry e will never be delivered again because of its expiry. Such an
// entry can stay in the shard for a while. If it is held for recovery, a worker may still be running it.
func (x *Expirer) HasExpired(e *broker.Entry) bool {
	at := x.Stores.Builtin.Expiry(e)
	return at != 0 && at <= x.Clock.Wall && queue.StateOf(e) != queue.StateInFlight && !x.hasStarted(e)
}

// DiscardIfExpired discards e and returns true if it has expired. The caller must have taken e from its
// queue in order to deliver it.
func (x *Expirer) DiscardIfExpired(e *broker.Entry, m *broker.Message) bool {
	if len(x.timers) == 0 {
		return false
	}
	if at := m.Expiry(); at == 0 || at > x.Clock.Wall || x.hasStarted(e) {
		return false
	}
	x.discard(e)
	return true
}

// Tick discards the expired entries, whether or not their queues have consumers.
func (x *Expirer) Tick() {
	if x.NextDeadline() > x.Clock.Now {
		return
	}
	x.nextSweep = x.Clock.Now + int64(sweepInterval)
	for n := 0; n < maxPerSweep && len(x.timers) > 0 && x.timers[0].at <= x.Clock.Wall; n++ {
		key := x.timers.RemoveFirst().key
		switch e := x.Stores.Entry(key); {
		case e == nil || e.Decided || x.hasStarted(e):
		case x.isRemovable(e):
			x.Backlog.Unlink(e)
			x.discard(e)
		default:
			x.timers.Add(expiryTimer{at: max(e.Due, x.Clock.Wall+int64(recheckInterval)), key: key})
		}
	}
}

// isRemovable reports whether e is waiting in its queue. Any other entry may still become deliverable
// without having started: a delivery may reach no worker, a recovering entry may turn out not to be
// running, and a move may fail.
func (x *Expirer) isRemovable(e *broker.Entry) bool {
	switch q := x.Queues.Of(e); queue.StateOf(e) {
	case queue.StateReady, queue.StateLoading, queue.StatePrefetched, queue.StateAwaitingKey, queue.StateJoining:
		return e.Due <= x.Clock.Wall && !q.IsHeld()
	default:
		return false
	}
}

// discard settles and counts an expired entry that is no longer in its queue.
//
// A FIFO group continues without waiting for the commit, because an entry whose removal is lost expires
// again. If it waited, a group whose messages expire faster than commits complete would deliver nothing.
func (x *Expirer) discard(e *broker.Entry) {
	x.storeHistory(e)
	q := x.Queues.Of(e)
	x.Backlog.Settle(e, q, ledger.ExpiredUnstarted)
	q.MarkFinished(e)
	x.RecordExpiry(e)
}

// RecordExpiry counts a discarded entry as expired, and marks it in the ledger's history if it has one.
func (x *Expirer) RecordExpiry(e *broker.Entry) {
	x.Ledger.SetSettledBy(e, ledger.ExpiryWorker, 0)
	x.Queues.CountWith(e, ledger.ExpiredUnstarted)
}

// NextDeadline returns when Tick must run next. A shard that is shutting down leaves its entries to the next owner.
func (x *Expirer) NextDeadline() int64 {
	if len(x.timers) == 0 || x.Queues.Draining {
		return clock.Never
	}
	return max(x.nextSweep, x.Clock.Now+x.timers[0].at-x.Clock.Wall)
}

// expiryTimer refers to its entry by key, so that it does not keep a settled entry in memory.
type expiryTimer struct {
	at  int64 // Unix nanoseconds
	key ledger.Key
}

// Before orders timers by time and then by key.
func (t expiryTimer) Before(other expiryTimer) bool {
	return t.at < other.at || t.at == other.at && t.key < other.key
}
