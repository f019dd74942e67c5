package queue

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// BlockedAfter is how long a FIFO group or a set of consumers must make no progress before the entries
// that wait for it count as blocked.
const BlockedAfter = 2 * time.Second

// IsStarved reports whether a worker could receive a message of q, but the shard has none for it.
func (jr *JobRouter) IsStarved(q *Queue) bool {
	return q.hold == HoldNone && q.ready.Available() == 0 && !q.IsRecovering() && jr.HasIdleWorker(q)
}

// BlockedEntries returns those of q's remote entries that cannot be expected to leave the prefetch window
// soon. received must hold all of them in key order.
//
// In a FIFO queue, the result holds a prefix of each blocked group, including an entry that is in flight.
// The prefix ends before the first entry for which movable returns false.
func (jr *JobRouter) BlockedEntries(q *Queue, received []*broker.Entry, movable func(*broker.Entry) bool) (blocked []*broker.Entry) {
	waiting := jr.waitingForStalledConsumers(q)
	isBlocked := func(e *broker.Entry) bool {
		return waiting[e] || StateOf(e) == StatePaused && e.Due-jr.Clock.Wall >= int64(BlockedAfter) ||
			q.Limiter.limitsGroups() && (q.IsFIFO() || StateOf(e) == StateReady) && q.Limiter.groups.holds(e) &&
				!q.Limiter.groups.permits.IsProbing(q.GroupID(e)) && !q.Limiter.groups.handlers.IsProbing(q.GroupID(e))
	}
	groups := make(map[uint64]bool) // whether the group's next entry belongs to the result
	for _, e := range received {
		if e.Due == broker.DueKept { // it has no position in its group
			continue
		}
		include := movable(e)
		if id := q.GroupID(e); q.groups[id] != nil || q.mustPark(e) {
			open, seen := groups[id]
			include = include && (open || !seen && (q.mustPark(e) || q.groups[id].isStalled(jr.Clock.Now, isBlocked)))
			groups[id] = include
		} else {
			include = include && isBlocked(e)
		}
		if include {
			blocked = append(blocked, e)
		}
	}
	return blocked
}

// isStalled reports whether the group's first entry is blocked or has been first for BlockedAfter.
func (g *fifoGroup) isStalled(now int64, isBlocked func(*broker.Entry) bool) bool {
	if g.unchangedSince == 0 {
		g.unchangedSince = now
	}
	if slices.ContainsFunc(g.outstanding, func(e *broker.Entry) bool { return StateOf(e) == StateSettled }) {
		return false // the broker may still redeliver that entry, which must then precede the others
	}
	return g.isBlocked() || now-g.unchangedSince >= int64(BlockedAfter) ||
		g.next != nil && isBlocked(g.next) || slices.ContainsFunc(g.outstanding, isBlocked)
}

// waitingForStalledConsumers returns the remote entries of q that were set aside because none of their
// consumers could accept them, unless one of those consumers has received a message recently.
func (jr *JobRouter) waitingForStalledConsumers(q *Queue) map[*broker.Entry]bool {
	waiting := make(map[*broker.Entry]bool)
	add := func(e *broker.Entry) { waiting[e] = true }
	isActive := func(c *Consumer) bool { return c.servedAt > 0 && jr.Clock.Now-c.servedAt < int64(BlockedAfter) }
	for _, e := range q.table.suspects[q] {
		add(e)
	}
	for _, list := range q.filtering.Get().deferred {
		if list.isRefused() || !slices.ContainsFunc(q.Consumers, func(c *Consumer) bool { return list.matches.has(c) && isActive(c) }) {
			list.VisitRemote(add)
		}
	}
	if q.Jobs == nil {
		return waiting
	}
	for _, fq := range q.Jobs.byFunction {
		forOtherMesh := len(fq.Consumers) == 0 && jr.Namespace.OfWorker && !q.IsFIFO() // see unservedJobs
		if !forOtherMesh && !slices.ContainsFunc(fq.Consumers, isActive) {
			fq.VisitRemote(add)
		}
	}
	return waiting
}
