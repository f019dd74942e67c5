package shard

import (
	"context"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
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
	if sh.stores.IsOnRemote(name) {
		sh.remote.Accounts.CleanUpRemoteQueue(name)
		return false
	}
	if !q.IsIdle() {
		return false
	}
	sh.controls.Pauses.Forget(name)
	sh.remote.Forget(q)
	sh.diversions.Forget(name)
	sh.pressure.Forget(q)
	sh.onceKeys.Forget(name)
	sh.queues.Remove(q)
	sh.admission.Forget(q)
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
func (o *Handle) countOrPurgeJobs(ctx context.Context, q *wire.ShardDefineRequest) (reply wire.ShardDefineReply, err error) {
	name := scope.JobsQueue(q.Queue)
	if q.Purge && !q.Check {
		if reply.Discarded, err = o.discardStored(ctx, name); err != nil {
			return reply, err
		}
	}
	reply.Jobs, err = queryShard(ctx, o, func(sh *shard) int64 { return sh.ledger.Unsettled(name) })
	return reply, err
}

// discardStored discards a queue's messages in the ledger in steps, and returns their number.
// The end of ctx does not leave the work half done.
func (o *Handle) discardStored(ctx context.Context, name string) (n int64, _ error) {
	err := shardhost.Scan(context.WithoutCancel(ctx), o.Exec, o.shard.ledger.EntriesOf(name, 0), func(e *ledger.Entry) bool {
		if o.shard.tracker.Discard(e) {
			n++
		}
		return true
	})
	return n, err
}

// purgeRemoteQueue discards a queue's remote messages and deletes the remote queue.
func (sh *shard) purgeRemoteQueue(name string) {
	sh.results.MarkUncertain(name)
	for _, e := range sh.stores.RemoteEntriesOf(name) {
		sh.tracker.Discard(e)
	}
	sh.remote.Accounts.DeleteRemoteQueue(name)
}
