package queue

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// ReadyCount returns the number of q's messages that the shard holds and that are neither in flight nor
// in a handover, nor counted in q.Delayed or q.Scheduling.
func (q *Queue) ReadyCount() int64 {
	n := int64(q.RemoteEntryCount() - q.InFlight())
	if q.Stored != nil {
		n += q.Stored.Live - int64(q.inHandover+q.Delayed+q.Scheduling)
	}
	return max(0, n)
}

// IdleConsumers describes the consumers of a queue that have unused concurrency.
type IdleConsumers struct {
	// Any reports whether there is one. A job queue has one if its own concurrency is not used up and a
	// worker may receive its jobs, whichever functions that worker serves.
	Any bool
	// Refusing reports that each of them has requeued its latest delivery or was unreachable.
	Refusing bool
	// LimitedUser is the user of one that waits for that user's in-flight limit, or "".
	LimitedUser string
}

// IdleConsumers describes the queue's unused capacity.
func (q *Queue) IdleConsumers() (idle IdleConsumers) {
	accepting := false
	for _, c := range q.Consumers {
		if !c.isIdle() {
			continue
		}
		idle.Any, accepting = true, accepting || c.backoffs == 0
		if c.awaitsWindow {
			idle.LimitedUser = c.window.user
		}
	}
	idle.Refusing = idle.Any && !accepting && q.deliverableCount() > 0
	if j := q.Jobs; j != nil {
		idle.Any = j.hasWorkers
	}
	idle.Any = idle.Any && !q.atConcurrencyLimit()
	return idle
}

func (c *Consumer) isIdle() bool {
	now := c.Source.table.Clock.Now
	return !c.Draining && c.hasRoom(0, now) && !c.claim.isWaiting() && !c.isPassedOver(now)
}

// Waiting counts a queue's ready messages by the reason that they are not in flight. It omits those that
// are delayed or are being settled, retried or recovered.
type Waiting struct {
	Deliverable int // an idle consumer could receive them
	Busy        int // they wait for a busy or compatible consumer, a limit of their group, or an earlier message of their group or unique key
	Blocked     int // their FIFO group is blocked by a dead letter
	Unserved    int // their function has no worker
	Unreadable  int // their bodies are corrupt
	// Overdue is the number of FIFO groups, not of messages, that wait for a handler that has timed out.
	Overdue int
}

// Waiting classifies the queue's ready messages. Its cost is proportional to the number of FIFO groups,
// functions and filters. isOverdue reports whether an entry's handler may still run after its timeout.
func (q *Queue) Waiting(isOverdue func(*broker.Entry) bool) Waiting {
	w := Waiting{Busy: len(q.table.suspects[q]) + int(q.awaitingKey), Unreadable: int(q.unreadable)}
	add := func(n int, hasIdleConsumer bool) {
		if hasIdleConsumer {
			w.Deliverable += n
		} else {
			w.Busy += n
		}
	}
	add(q.Limiter.heldCount(), q.Limiter.IsIssuerUnavailable() || q.Limiter.IsConcurrencyUnavailable())
	for _, list := range q.filtering.Get().deferred {
		add(list.Available(), !list.isRefused() && slices.ContainsFunc(q.Consumers, func(c *Consumer) bool { return c.isIdle() && list.matches.has(c) }))
	}
	if q.Jobs != nil {
		for _, fq := range q.Jobs.byFunction {
			if len(fq.Consumers) == 0 {
				w.Unserved += fq.Len()
				continue
			}
			add(fq.Available(), slices.ContainsFunc(fq.Consumers, (*Consumer).isIdle))
		}
	}
	add(q.ready.Available(), !q.awaitsRecovery() && (q.Jobs == nil || q.Jobs.deferredCount() < maxDeferredJobs))
	w.countGroups(q, isOverdue)
	return w
}

// countGroups adds the pending messages of q's FIFO groups to w. Those behind an unfinished message
// count as busy. If that message is stuck, it is counted under its own reason.
func (w *Waiting) countGroups(q *Queue, isOverdue func(*broker.Entry) bool) {
	isActive := false
	for _, g := range q.groups {
		switch {
		case slices.ContainsFunc(g.outstanding, isOverdue):
			w.Overdue++
		case !g.isIdle():
			w.Busy, isActive = w.Busy+g.pending.Len(), true
		case g.isBlocked():
			w.Blocked += g.pending.Len()
		case q.table.Drains.holds(q, g):
			w.Busy += g.pending.Len()
		}
	}
	if isActive { // the previous broker is still being drained
		w.Busy += q.ParkedCount()
	}
}
