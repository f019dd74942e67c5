package shard

import (
	"context"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// DeleteQueue deletes the shard's state for a queue. It returns false if the queue is still in use.
func (sh *shard) DeleteQueue(name string) bool {
	q := sh.queues.Lookup(name)
	if q == nil {
		return true
	}
	if sh.accounts.CleanUpRemoteQueue(name) {
		return false
	}
	if !q.IsIdle() {
		return false
	}
	sh.controls.Pauses.Forget(name)
	sh.segments.Forget(q)
	sh.diversions.Forget(name)
	sh.pressure.Forget(q)
	sh.queues.Remove(q)
	sh.admission.Forget(q)
	sh.accounts.Forget(name)
	sh.executions.Untrack(name)
	return true
}

// awaitTransfer waits until no message of a queue is moving from a remote broker to the ledger. Such a
// message cannot be discarded in either store.
func (o *Handle) awaitTransfer(ctx context.Context, name string) error {
	return o.shard.controls.Purger.Await(ctx, func() bool {
		q := o.shard.queues.Lookup(name)
		return q == nil || q.Hold() != queue.HoldTransfer
	})
}

// countOrPurgeJobs discards the queue's jobs in the ledger if q requests a purge, and counts the
// remaining ones.
func (sh *shard) countOrPurgeJobs(q *wire.ShardDefineRequest) (reply wire.ShardDefineReply) {
	at := sh.ledger.Queue(scope.JobsQueue(q.Queue))
	if at == nil {
		return reply
	}
	for e := range sh.ledger.EntriesIn(func(of *ledger.Queue) bool { return of == at }) {
		if q.Purge && !q.Check && sh.tracker.Discard(e) {
			reply.Discarded++
		}
		if queue.StateOf(e) != queue.StateSettled {
			reply.Jobs++
		}
	}
	return reply
}

// purgeRemoteQueue discards a queue's remote messages and deletes the remote queue.
func (sh *shard) purgeRemoteQueue(name string) {
	sh.results.MarkUncertain(name)
	for _, r := range sh.stores.Remotes {
		for e := range r.Store.Entries() {
			if e.Queue.Name == name {
				sh.tracker.Discard(e)
			}
		}
	}
	sh.accounts.DeleteRemoteQueue(name)
}
