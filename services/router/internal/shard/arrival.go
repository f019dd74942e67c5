package shard

import (
	"math"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/failure"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/spill"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// origin is the way in which an entry has reached its queue.
type origin uint8

const (
	fromLedger   origin = iota // the ledger has committed a new entry
	fromBroker                 // a remote broker has delivered a message
	fromReplay                 // a previous owner of the shard has left the entry in the ledger
	fromReturn                 // a delivery or a transfer has ended without removing the entry
	fromTransfer               // a remote message was copied to the ledger, to be delayed or dead-lettered
	fromSpill                  // a remote message was copied to the ledger, and the copy has taken its place in the queue
)

// arrival describes how an entry has reached its queue.
type arrival struct {
	origin   origin
	message  *broker.Message // set for fromLedger and fromBroker
	transfer *spill.Handover // set for fromTransfer
}

// track starts the expiry timer of an entry that is new to the shard, and records its location for the FIFO group that
// it may block.
func (sh *shard) track(e *broker.Entry) {
	sh.expirer.Track(e)
	sh.blocks.SetLocation(e, !e.Decided, e.Decided)
}

// arriveNew is like arrive for an entry that a store has just reported. It may be a dead letter that has returned.
func (sh *shard) arriveNew(q *queue.Queue, e *broker.Entry, a arrival) {
	if a.origin == fromBroker && sh.controls.Canceler.IsCanceled(q.Name, e.ID) && sh.tracker.Discard(e) {
		return
	}
	sh.results.Resumed(q.Name, e.ID, math.MaxUint32)
	sh.controls.Canceler.OnArrived(e.ID)
	sh.reviser.Place(q, e, a.message)
	sh.track(e)
	sh.arrive(q, e, a)
}

// arrive discards, dead-letters, delays or enqueues an entry that has reached q. The first matching case applies.
func (sh *shard) arrive(q *queue.Queue, e *broker.Entry, a arrival) {
	if a.origin == fromReplay && sh.queues.Changes.Predates(q, e) {
		sh.queues.Changes.RequestRevision(q)
	}
	switch {
	case a.origin != fromReplay && sh.executions.IsPurged(q.Name): // the executions are restored after the entries
		sh.tracker.Discard(e)
	case a.origin == fromBroker && sh.executions.DiscardsMessages(q.Name):
		sh.tracker.Discard(e)
	case sh.bindings.IsDefunct(q) && !sh.IsInFlight(e):
		if a.origin == fromSpill {
			sh.backlog.Unlink(e)
		}
		sh.orphans.Add(e, q)
	case a.origin == fromTransfer:
		sh.remote.Handovers.Finish(a.transfer, e)
	case a.origin == fromSpill:
		if queue.StateOf(e) == queue.StateReady {
			sh.remote.Appender.Take(q, e)
		}
	case a.origin == fromBroker && q.Jobs != nil && queue.FunctionOf(a.message).ID == "":
		sh.mover.RejectNonJob(e)
	case sh.reviser.IsDuplicate(q, e, a.message):
		sh.discardReplaced(e)
	case a.origin == fromBroker && sh.diversions.ShouldDivert(q, e, a.message):
		sh.diversions.DivertArrival(e)
	case e.Due == broker.DueKept && stores.IsRemote(e):
		sh.actions.PauseKept(q, e)
	case e.Due > sh.clock.Wall, a.origin == fromLedger && failure.WouldOvertake(e), a.origin == fromReplay && failure.AwaitsHandover(e):
		sh.delay(q, e, a.origin)
	default:
		sh.enqueue(q, e, a.origin)
	}
}

// delay holds e back until it is due. An entry that has returned waits in the shard.
func (sh *shard) delay(q *queue.Queue, e *broker.Entry, from origin) {
	if from == fromReturn {
		sh.backlog.Pause(e)
		return
	}
	if from == fromReplay {
		sh.executions.Start(q.Name) // the handover needs its record, which a crash can have lost
	}
	sh.mover.DeferUntilDue(e)
}

// enqueue adds an entry that is due to q.
func (sh *shard) enqueue(q *queue.Queue, e *broker.Entry, from origin) {
	switch from {
	case fromReplay: // a worker may still be running e
		sh.recovery.Hold(q, e)
	case fromReturn: // e keeps its position
		q.Add(e)
	default:
		if from == fromBroker {
			sh.mover.TraceRemoteDelay(e)
		}
		sh.remoteFor(q, e).Enqueue(q, e)
	}
}

// remoteFor is like queue.Table.RemoteFor for an entry, which may come from a previous broker of q.
func (sh *shard) remoteFor(q *queue.Queue, e *broker.Entry) queue.Remote {
	if stores.IsRemote(e) {
		return sh.queues.Remote
	}
	return sh.queues.RemoteFor(q)
}

// IsClosed reports whether q accepts no more entries, because its execution is purged or its subscriber has left.
func (sh *shard) IsClosed(q *queue.Queue) bool {
	return sh.executions.IsPurged(q.Name) || sh.bindings.IsDefunct(q)
}
