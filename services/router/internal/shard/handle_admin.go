package shard

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// RemoteQueues returns snapshots of the shard's matching queues on remote brokers.
func (o *Handle) RemoteQueues(ctx context.Context, match func(queue string) bool) ([]brokerpool.Queue, error) {
	return queryShard(ctx, o, func(sh *shard) []brokerpool.Queue { return sh.snapshotRemoteQueues(match) })
}

// BrokerWithoutDLQ returns the broker of the queue or topic if it has no DLQ, and nil otherwise.
func (o *Handle) BrokerWithoutDLQ(ctx context.Context, queue, topic string) (*brokerpool.Broker, error) {
	return queryShard(ctx, o, func(sh *shard) *brokerpool.Broker {
		if r := sh.remote.Stores.RemoteWithoutDLQ(queue, topic); r != nil {
			return brokerpool.Of(r)
		}
		return nil
	})
}

// AdmitRedrive returns QUOTA_EXCEEDED if the ledger has no room for a redriven message of the queue.
func (o *Handle) AdmitRedrive(ctx context.Context, queue string) error {
	return o.Commit(ctx, func() error { return o.shard.admission.CheckRedrive(queue) })
}

// Untrim returns once the queue of an execution exists on a broker and is consumed, so that it can receive redriven
// dead letters.
func (o *Handle) Untrim(ctx context.Context, queue, brokerID string) error {
	_, err := callShard(ctx, o, func(sh *shard, done func(struct{}, error)) {
		sh.remote.Trimmer.Use(queue)
		if r := sh.stores.Active(brokerID); r != nil {
			r.Store.Declare(queue, func(err error) { done(struct{}{}, err) })
		} else {
			done(struct{}{}, nil)
		}
	})
	return err
}

// HeldKeys returns those of keys that a pending message of the queue holds.
func (o *Handle) HeldKeys(ctx context.Context, queue string, keys []message.UniqueKey) (shardhost.KeyStates, error) {
	return queryShard(ctx, o, func(sh *shard) (held shardhost.KeyStates) {
		for _, key := range keys {
			if _, isHeld := sh.keys.Holder(queue, key); isHeld {
				held.HeldKeys = append(held.HeldKeys, key)
			}
			if id, found := sh.keys.Blocker(queue, key); found {
				held.Blockers = append(held.Blockers, id)
			}
		}
		return held
	})
}

// Histories returns the histories of a remote message that was canceled or has expired, followed by those
// of its unsettled copies that the shard has received.
func (o *Handle) Histories(ctx context.Context, id protocol.MessageID) ([]wire.History, error) {
	return queryShard(ctx, o, func(sh *shard) []wire.History {
		return slices.Concat(sh.controls.Canceler.Histories(id), sh.expirer.Histories(id), sh.remote.Stores.LiveHistories(id))
	})
}

// BeginAdminOp stops comparing a queue's counters with its stored messages until end is called. end
// adds n to counter. uncertain means that the broker may have removed more than n messages.
func (o *Handle) BeginAdminOp(queue string) (end func(counter ledger.Counter, n int64, uncertain bool)) {
	var resume func(uncertain bool)
	o.send(funcEvent(func(sh *shard) { resume = sh.remote.Accounts.BeginAdminOp(queue) }))
	return func(counter ledger.Counter, n int64, uncertain bool) {
		o.send(funcEvent(func(sh *shard) {
			if n > 0 {
				sh.ledger.Count(queue, counter, uint64(n))
			}
			resume(uncertain)
			if uncertain || n > 0 && counter == ledger.Discarded {
				sh.results.MarkUncertain(queue)
			}
			if n > 0 || uncertain {
				sh.executions.Track(queue)
				sh.executions.Touch(queue)
				sh.remote.Trimmer.Review(queue)
			}
			if counter == ledger.Redriven {
				sh.remote.Trimmer.Use(queue) // a failed batch may have written copies too
			}
			if n > 0 && counter == ledger.Redriven {
				sh.executions.OnRemoteRedrive(queue)
			}
		}))
	}
}

// RecheckBlocks reports that dead letters were removed from a remote broker; see failure.Blocks.Recheck.
func (o *Handle) RecheckBlocks(queue string, hasLeftBrokers bool, ids ...protocol.MessageID) {
	o.send(funcEvent(func(sh *shard) { sh.blocks.Recheck(queue, hasLeftBrokers, ids...) }))
}

// IsBlocker reports whether the dead letter id blocks a FIFO group of the queue.
func (o *Handle) IsBlocker(ctx context.Context, queue string, id protocol.MessageID) (bool, error) {
	return queryShard(ctx, o, func(sh *shard) bool { return sh.blocks.Has(queue, id) })
}

// ListQueues describes the queues that match r. It does not query remote brokers.
func (o *Handle) ListQueues(ctx context.Context, r wire.QueuesRequest) ([]wire.QueueInfo, error) {
	return o.shard.inspector.ScanQueues(ctx, o.Exec, r)
}

// Totals returns the sums of the counters and depths of the shard's queues.
func (o *Handle) Totals(ctx context.Context) (shardhost.Totals, error) {
	return queryShard(ctx, o, func(sh *shard) shardhost.Totals {
		t := sh.inspector.Totals()
		t.Paused, t.Runs = sh.controls.Pauses.Count(), sh.executions.Stats()
		return t
	})
}

// DepthTargets returns the remote queues whose depths the router polls and caches.
func (o *Handle) DepthTargets(ctx context.Context) ([]brokerpool.DepthTarget, error) {
	return queryShard(ctx, o, func(sh *shard) []brokerpool.DepthTarget { return sh.inspector.DepthTargets() })
}

// PendingOps returns the number of unconfirmed publishes to a broker, plus the queues that still
// have to be unbound from their topics on it.
func (o *Handle) PendingOps(ctx context.Context, brokerID string) (int64, error) {
	return queryShard(ctx, o, func(sh *shard) int64 { return sh.remote.Migrator.PendingOps(brokerID) })
}

// CheckNames returns an error if p moves a subscriber's queue to a broker that cannot represent its
// name. If that queue could not be created, every publish to its topic would fail, for all
// subscribers.
func (o *Handle) CheckNames(ctx context.Context, p *brokerpool.Placement) error {
	invalid, err := queryShard(ctx, o, func(sh *shard) error { return sh.inspector.CheckNames(p) })
	return cmp.Or(err, invalid)
}

// CheckUnresolved compares counters with broker depths again for the queues that appeared to be
// missing messages or whose counters are uncertain.
func (o *Handle) CheckUnresolved(ctx context.Context) error {
	return o.shard.remote.Accounts.CheckUnresolved(ctx)
}

// CheckDrained adds to info the queues whose message counters indicate that the broker still holds
// messages, although it reports none.
func (o *Handle) CheckDrained(ctx context.Context, info *wire.BrokerInfo) error {
	return o.shard.remote.Accounts.CheckDrained(ctx, info)
}

// Audit compares the shard's counters with the messages in its ledger and on remote brokers.
func (o *Handle) Audit(ctx context.Context, _ protocol.Empty) (wire.LedgerAudit, error) {
	return o.shard.remote.Accounts.Audit(ctx)
}

// AcceptLoss writes off the messages that are known or suspected to be lost from remote brokers. It
// returns once that is committed.
func (o *Handle) AcceptLoss(ctx context.Context, q wire.AcceptLossRequest) (wire.AcceptLossReply, error) {
	return callShard(ctx, o, func(sh *shard, done func(wire.AcceptLossReply, error)) {
		sh.results.MarkAllUncertain()
		sh.remote.Accounts.AcceptLosses(q, done)
	})
}

// EntryState returns the delivery state of a message.
func (o *Handle) EntryState(ctx context.Context, q wire.EntryRequest) (wire.EntryState, error) {
	return queryShard(ctx, o, func(sh *shard) wire.EntryState { return sh.inspector.DescribeEntry(ledger.Key(q.Key)) })
}

// ListPaused returns a page of the delayed messages that the shard holds itself.
func (o *Handle) ListPaused(ctx context.Context, q shardhost.PausedListRequest) (shardhost.PausedPage, error) {
	page, err := queryShard(ctx, o, func(sh *shard) shardhost.PausedPage { return sh.pausedAdmin.List(&q) })
	if fit := shardhost.TrimToPage(page.Messages); len(fit) < len(page.Messages) {
		page.Messages, page.More = fit, true
	}
	return page, err
}

// ApplyToPaused releases or cancels delayed messages that the shard holds itself. It returns once
// that is committed.
func (o *Handle) ApplyToPaused(ctx context.Context, step shardhost.AdminBatch) (shardhost.AdminBatchResult, error) {
	if err := shardhost.CheckDelayedOp(step.Action); err != nil {
		return shardhost.AdminBatchResult{}, err
	}
	if step.DryRun {
		return callShard(ctx, o, func(sh *shard, done func(shardhost.AdminBatchResult, error)) { done(sh.pausedAdmin.Count(&step)) })
	}
	n, err := callShard(ctx, o, func(sh *shard, done func(int64, error)) {
		if step.Action == shardhost.OpCancel && step.Queue != "" { // the retry service stores no results
			sh.results.MarkUncertain(step.Queue)
		} else if step.Action == shardhost.OpCancel {
			sh.results.MarkAllUncertain()
		}
		if err := sh.pausedAdmin.Apply(&step, func(n int64) { done(n, nil) }); err != nil {
			done(0, err)
		}
	})
	return shardhost.AdminBatchResult{Count: n}, err
}

// DeleteQueue deletes the queue of an observer (a durable topic subscriber) at an operator's
// request. It returns once the deletion is committed.
func (o *Handle) DeleteQueue(ctx context.Context, r wire.DeleteQueueRequest) (wire.DeleteQueueReply, error) {
	remote, err := o.stableDepths(ctx, func(name string) bool { return name == r.Queue })
	if err != nil {
		return wire.DeleteQueueReply{}, err
	}
	reply, err := callShard(ctx, o, func(sh *shard, done func(wire.DeleteQueueReply, error)) {
		reply, err := sh.bindings.DeleteObserverQueue(r.Queue)
		if err == nil {
			sh.controls.Pauses.Forget(r.Queue)
		}
		sh.bindings.Waiters.AfterCommit(func(commitErr error) { done(reply, cmp.Or(err, commitErr)) })
	})
	for i := range remote {
		reply.Discarded += remote[i].Ready
		reply.DeadLetters += remote[i].Dead
	}
	return reply, err
}
