package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// remains finds the state that an execution still has after its end, for a cleaner to delete. It changes nothing.
type remains struct {
	*Env

	retention *summaries
}

// workingRecords lists the kinds of records that an execution no longer needs once it has a summary.
var workingRecords = []ledger.RecordKind{
	ledger.RecordNumbers, ledger.RecordPending, ledger.RecordHeld, ledger.RecordResult, ledger.RecordSkipCount,
	ledger.RecordAbsence, ledger.RecordFailure, ledger.RecordSkip, ledger.RecordOnce, ledger.RecordWait, ledger.RecordValue, ledger.RecordReserved,
}

// isClean reports whether cleanUp has nothing left to delete.
func (rm *remains) isClean(r *run) bool {
	return !rm.hasPendingDeletion(r) && !slices.ContainsFunc(r.queues, func(name string) bool { return rm.keepsDeadLetters(r, name) })
}

// hasPendingDeletion is the opposite of isClean, but ignores the queues that stay for their dead letters.
func (rm *remains) hasPendingDeletion(r *run) bool {
	return rm.hasHoldings(r) || rm.hasWorkingRecords(r) || slices.ContainsFunc(r.queues, func(name string) bool {
		q := rm.Queues.Lookup(name)
		return (q == nil || !q.HasOwnConsumer() || rm.Ledger.Queue(name) != nil || rm.brokerOf(name) != "") && !rm.keepsDeadLetters(r, name)
	})
}

// hasHoldings reports whether the retry or DLQ shard may have state of r that is due for deletion.
func (rm *remains) hasHoldings(r *run) bool { return r.Elsewhere || rm.retention.hasExpiredSkips(r) }

func (rm *remains) hasWorkingRecords(r *run) bool {
	return rm.Ledger.RecordUsage(r.id, workingRecords...).Memory > 0
}

// brokerOf returns the name of a remote broker that has the queue or has not confirmed its deletion, or "".
func (rm *remains) brokerOf(name string) string {
	for _, r := range rm.Stores.Remotes {
		if r.Store.HasQueue(name) || broker.RecordsQueue(rm.Ledger.Metadata(broker.QueueMetadataKey(r.ID, name))) {
			return r.ID
		}
	}
	return rm.Queues.Remote.PendingBrokerOf(name)
}

// keepsDeadLetters reports whether a queue of r must stay on its broker for its dead letters. Skipped ones stay for r's
// retention, and others until they are discarded.
func (rm *remains) keepsDeadLetters(r *run, name string) bool {
	if r.purging {
		return r.sparesDeadLetters() && rm.mayHaveDeadLetters(r, name) && rm.Stores.IsOnRemote(name)
	}
	hasSkips := r.ItemCounts[scope.Template(name)][1] > 0 && rm.retention.keepsSkips(r)
	return (hasSkips || r.KeepsDeadLetters) && rm.Stores.IsOnRemote(name)
}

// mayHaveDeadLetters reports whether a queue of r may have dead letters. The records of its items are deleted with the
// summary, which may omit its route, and a crash can lose recent counts.
func (rm *remains) mayHaveDeadLetters(r *run, name string) bool {
	items, n := rm.Items.Counts(name), rm.Queues.Counters(name)
	return items.Dead+items.Skipped > 0 || r.ItemCounts[scope.Template(name)] != [2]int64{} || n[ledger.DeadLettered] > n[ledger.Redriven]
}

// sparesDeadLetters reports whether r was cancelled at its deadline, and keeps dead letters. Only a request deletes them.
func (r *run) sparesDeadLetters() bool { return r.KeepsDeadLetters && r.Reason == protocol.EndDeadline }
