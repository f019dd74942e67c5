package shard

import (
	"context"
	"encoding/json"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/execution/late"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

func (sh *shard) wireItems() {
	sh.items = item.Table{
		Log: sh.env.Log, Ledger: sh.ledger, Reader: &sh.reader, Shard: &sh.executions,
		Losses: &sh.remote.Losses, Kept: &sh.remote.Outbox, Idle: &sh.remote.Trimmer,
	}
	sh.late = late.Table{Ledger: sh.ledger, Auditor: &sh.auditor, Executions: &sh.executions, Joins: &sh.joins, Mover: &sh.mover}
}

// Items implements broker.Shard.
func (sh *shard) Items() broker.Items { return &sh.items.Remote }

// hasStarted reports whether a handler has received e's message.
func (sh *shard) hasStarted(e *broker.Entry) bool {
	return sh.IsInFlight(e) || sh.tracker.Requeues(e) > 0
}

// RemoveFromBroker calls remove, which deletes messages of a queue inside its broker and returns their number.
// The request is committed first, so that a crash does not make those messages look lost.
func (o *Handle) RemoveFromBroker(ctx context.Context, queueName string, remove func() (n int64, _ error)) error {
	if scope.ExecutionOf(queueName) != "" {
		if err := o.Commit(ctx, func() error { o.shard.executions.AddRemovals(queueName, wire.Removals{Requests: 1}); return nil }); err != nil {
			return err
		}
	}
	n, err := remove()
	change := wire.Removals{Messages: n}
	if err == nil || protocol.CodeOf(err) == protocol.CodeUnsupported {
		change.Requests = -1
	}
	o.send(funcEvent(func(sh *shard) {
		if protocol.CodeOf(err) != protocol.CodeUnsupported { // the broker does not identify the removed messages
			sh.remote.Kept.ReleaseDelayed(queueName)
		}
		sh.executions.AddRemovals(queueName, change)
		sh.remote.Losses.CheckNow(queueName)
	}))
	return err
}

// HandleDiscarded passes a wire.VerbDiscarded hint to the shard.
func (o *Handle) HandleDiscarded(m *nats.Msg) {
	var hint wire.DiscardedHint
	if json.Unmarshal(m.Data, &hint) == nil {
		o.Discarded(hint.Queue, hint.IDs)
	}
}

// Discarded reports that dead letters of a queue were discarded.
func (o *Handle) Discarded(queueName string, ids []protocol.MessageID) {
	o.send(funcEvent(func(sh *shard) { sh.items.OnDiscarded(queueName, ids) }))
}

// discardReplaced discards an entry for which a newer one with the same unique key is stored.
func (sh *shard) discardReplaced(e *broker.Entry) bool {
	if sh.expirer.HasExpired(e) {
		sh.items.NoteCause(e, ledger.ExpiredUnstarted)
	} else {
		sh.items.NoteCause(e, ledger.Replaced)
	}
	defer sh.items.NoteCause(nil, 0)
	return sh.tracker.Discard(e)
}

// removeIfEnded reports whether e is late, or has returned from another service although it is skipped or cancelled. If so, it
// dead-letters or discards e, which is not in its queue yet. m may be nil.
func (sh *shard) removeIfEnded(q *queue.Queue, e *broker.Entry, m *broker.Message) bool {
	if sh.late.Take(e) {
		return true
	}
	if e.Queue.Counters.Get(ledger.HandoversReceived) == 0 {
		return false
	}
	meta := sh.ledger.Meta(e)
	actor, isCancelled := meta.Cancelled()
	switch {
	case sh.items.HasSkipped(e) && !sh.executions.IsPurged(q.Name):
		sh.mover.RefuseSkipped(e, m)
	case isCancelled:
		sh.backlog.Settle(e, q, ledger.Discarded)
		if actor != "" {
			sh.ledger.SetCanceledBy(e, actor)
		}
		sh.ledger.Flush()
	default:
		return false
	}
	return true
}

// SkippedItems returns those of a queue's items that cannot be redriven.
func (o *Handle) SkippedItems(ctx context.Context, queueName string, items []shardhost.ItemRef) ([]protocol.MessageID, error) {
	return queryShard(ctx, o, func(sh *shard) (skipped []protocol.MessageID) {
		run := sh.executions.RunOf(queueName)
		for _, ref := range items {
			if sh.executions.IsPurged(queueName) || run.HasOutlived(ref.Run) || sh.items.HasSkipRecord(queueName, ref.ID) {
				skipped = append(skipped, ref.ID)
			}
		}
		return skipped
	})
}

// IsRecorded reports whether the execution of a dead letter has a record of it, and so cannot succeed through its removal.
func (o *Handle) IsRecorded(ctx context.Context, queueName string, m *message.Message) bool {
	if scope.ExecutionOf(queueName) == "" {
		return false
	}
	state, err := queryShard(ctx, o, func(sh *shard) item.DeadLetterState { return sh.items.Remote.StateOf(queueName, m) })
	return err == nil && state != item.DeadLetterUnknown
}
