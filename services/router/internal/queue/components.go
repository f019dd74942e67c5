package queue

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// The interfaces in this file describe the components that are built on this package. The queues call them through
// these interfaces, and so do other components that cannot import them or that replace them in unit tests.

// Shard receives the events of the queues that concern several components.
type Shard interface {
	Gatekeepers

	// OnQueueCreated is called for each new queue.
	OnQueueCreated(name string)
	// RankOf returns the place of a queue in the lines for slots.
	RankOf(name string) workers.Rank
	// IsQueued reports whether a start request has created the execution of a queue, and that has finished no delivery.
	IsQueued(name string) bool
	// OnSettling is called with the arguments of Backlog.Settle before it stages the settlement.
	OnSettling(e *broker.Entry, q *Queue, counter ledger.Counter)
	// ResumePaused adds a paused entry to its queue when it is due.
	ResumePaused(q *Queue, e *broker.Entry)
	// OutstandingEntries returns the entries of q that are delayed, in flight or awaiting a retry decision, and so may
	// return to the queue.
	OutstandingEntries(q *Queue) []*broker.Entry
}

// Tracker holds the deliveries. *delivery.Tracker implements it.
type Tracker interface {
	// EntriesInFlight returns the entries of q that count as in flight.
	EntriesInFlight(q *Queue) []*broker.Entry
	// SettleFiltered settles an entry that matches no consumer's filter.
	SettleFiltered(e *broker.Entry, q *Queue)
	// Discard discards e and reports whether it did. It skips an entry that is already leaving its queue.
	Discard(e *broker.Entry) bool
	// ForgetKey is called before e returns to its remote broker, from which it will arrive with a new key.
	ForgetKey(e *broker.Entry)
	// Requeues returns how often workers have returned e after starting it.
	Requeues(e *broker.Entry) int
}

// Expirer removes the entries that have not started in time. *delivery.Expirer implements it.
type Expirer interface {
	// Expiry returns when e expires unless it starts, in Unix nanoseconds, or 0 if it cannot expire.
	Expiry(e *broker.Entry) int64
}

// JobEnds stores the on_end jobs of jobs. *jobend.Reporter implements it.
type JobEnds interface {
	// Has reports whether e is a job with an on_end job. The other methods apply only to such entries.
	Has(e *broker.Entry) bool
	// Settle reports the end of e, and calls settle, possibly later, to remove e from its store.
	Settle(e *broker.Entry, cause ledger.Counter, settle func())
	// DeadLetter calls stage to dead-letter e, and reports the end of e if that returns true.
	DeadLetter(e *broker.Entry, meta *broker.Meta, stage func() bool) bool
}

// Mover moves entries out of their queues. *failure.Mover implements it.
type Mover interface {
	// DeferUntilDue hands e over to the retry service or pauses it in the shard.
	DeferUntilDue(e *broker.Entry)
	// DeadLetter moves e to a DLQ. It returns false if the shard no longer holds e or the DLQ shards are unknown.
	DeadLetter(e *broker.Entry, meta broker.Meta) bool
	// RefuseRedrive is like DeadLetter for a redriven message whose unique key is held.
	RefuseRedrive(e *broker.Entry) bool
}

// Blocks holds the FIFO groups that are blocked by a dead letter. *failure.Blocks implements it.
type Blocks interface {
	// ApplyToQueue marks the blocked groups of q.
	ApplyToQueue(q *Queue)
	// RemoveAll resumes all blocked groups of a queue.
	RemoveAll(queue string)
	// BlockerOf returns the dead letter that blocks the group of e.
	BlockerOf(e *broker.Entry) (id protocol.MessageID, found bool)
	// IsBlocker reports whether e is the dead letter that blocks its group.
	IsBlocker(e *broker.Entry) bool
}

// Admission enforces the limits and quotas of the ledger. *staging.Admission implements it.
type Admission interface {
	// CheckSpill returns QUOTA_EXCEEDED unless the mesh has ample room to take over n messages of q, which
	// have size bytes in total, from a remote broker.
	CheckSpill(q *Queue, n, size int64) error
	// Fullness returns how full the quotas are for the user of an execution, whose publishes are refused at 1.
	Fullness(execution string) float64
}
