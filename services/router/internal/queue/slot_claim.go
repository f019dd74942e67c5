package queue

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// slotClaim is one queue's share of workers.Slots: those of a subscription to all executions, or those of an application's
// worker for all its jobs. The functions of a named queue have one claim per worker, so priorities hold across them.
type slotClaim struct {
	queue    *Queue
	account  *workers.SlotAccount
	inFlight int32

	hasSlot, awaitsSlot bool
	depth               int32           // valid if hasSlot; any shard may write it while awaitsSlot is set
	onGranted           func(depth int) // created on first use, like rank
	rank                workers.Rank
}

// isWaiting reports whether the queue is in the line for a slot. cl may be nil.
func (cl *slotClaim) isWaiting() bool { return cl != nil && cl.awaitsSlot }

// fills reports whether w has no room for another job of the queue. cl may be nil.
func (cl *slotClaim) fills(w *workers.Worker) bool {
	return cl != nil && (cl.awaitsSlot || int(cl.inFlight) >= w.Capacity())
}

// lacksFreeSlot reports whether a delivery could at most be prefetched. cl may be nil.
func (cl *slotClaim) lacksFreeSlot() bool {
	return cl != nil && cl.account.Slots().IsFull() && (!cl.hasSlot || cl.depth > 0)
}

// reserve reports whether cl holds a slot of at most maxDepth for the queue's next delivery. If not, the queue is
// dispatched again in its turn.
func (cl *slotClaim) reserve(maxDepth int) bool {
	if cl.hasSlot && int(cl.depth) > maxDepth { // it was reserved for another message
		cl.releaseUnused()
	}
	if cl.hasSlot || cl.awaitsSlot {
		return cl.hasSlot
	}
	tb := cl.queue.table
	if cl.onGranted == nil {
		cl.rank = tb.Shard.RankOf(cl.queue.Name)
		resume := func() {
			cl.hold(tb)
			if tb.Owns(cl.queue) {
				tb.MarkDispatchable(cl.queue)
			}
		}
		cl.onGranted = func(depth int) {
			cl.depth = int32(depth)
			tb.Stores.Post(resume) // if the shard has closed, closing the account frees the slot
		}
	}
	depth, ok := cl.account.Acquire(cl.rank, maxDepth, cl.onGranted)
	if cl.awaitsSlot = !ok; ok {
		cl.depth = int32(depth)
		cl.hold(tb)
	}
	return ok
}

func (cl *slotClaim) hold(tb *Table) {
	cl.hasSlot, cl.awaitsSlot = true, false
	tb.Routes.reserved = append(tb.Routes.reserved, cl)
}

func (cl *slotClaim) releaseUnused() {
	if cl.hasSlot {
		cl.hasSlot = false
		cl.account.Release(nil)
	}
}

// occupy uses the reserved slot for a delivery, and returns its depth. A delivery that is resumed after a failover has no
// reserved slot.
func (cl *slotClaim) occupy() (depth int) {
	cl.inFlight++
	if !cl.hasSlot {
		return cl.account.Force()
	}
	cl.hasSlot = false
	return int(cl.depth)
}

// ReleaseUnusedSlots frees the slots that a dispatch has reserved but not used, for example because the
// queue was paused or a body was not loaded. If the dispatch continues immediately, the queues that it has
// not reached keep theirs. So does a queue that is about to receive a permit.
func (rs *Routes) ReleaseUnusedSlots(dispatchContinues bool) {
	rs.reserved = slices.DeleteFunc(rs.reserved, func(cl *slotClaim) bool {
		if cl.hasSlot && (dispatchContinues && cl.queue.inRound || cl.queue.Limiter.expectsPermit()) {
			return false
		}
		cl.releaseUnused()
		return true
	})
}
