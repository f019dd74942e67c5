package shard

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/control"
	"github.com/waybill-mq/waybill/services/router/internal/placement/move"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Controls holds the components that serve operators' requests for a shard's queues and messages.
type Controls struct {
	Pauses   control.Pauses
	Peeker   control.Peeker
	Running  control.Running
	Purger   control.Purger
	Canceler control.Canceler
	Mover    move.Mover
}

// Controls returns the controls of the open shard.
func (o *Handle) Controls() *Controls { return &o.shard.controls }

// commit runs f on the shard's goroutine and waits until the ledger records that it staged are committed.
func (o *Handle) commit(ctx context.Context, f func() error) error {
	_, err := callShard(ctx, o, func(sh *shard, done func(struct{}, error)) {
		err := f()
		if err == nil {
			err = stores.AfterCommit(sh.ledger, func() { done(struct{}{}, nil) })
		}
		if err != nil {
			done(struct{}{}, err)
		}
	})
	return err
}

func (sh *shard) wireControls() {
	base := &control.Shard{
		Name: sh.handle.name, Clock: &sh.clock, Stores: &sh.stores, Queues: &sh.queues, Jobs: &sh.jobs, Exec: sh.handle.exec, Commit: sh.handle.commit,
		ListQueues: sh.inspector.ListQueues, UpdateDemand: sh.demand.Update, BeginAdminOp: sh.handle.BeginAdminOp,
	}
	sh.controls = Controls{
		Pauses:  control.Pauses{Shard: base, Log: sh.env.Log, Ledger: sh.ledger},
		Peeker:  control.Peeker{Shard: base, MaxPayload: sh.env.Conn.MaxPayload, Ledger: sh.ledger, Reader: &sh.reader},
		Running: control.Running{Shard: base, Tracker: &sh.tracker, QueuesOf: sh.executions.QueuesOf},
		Purger:  control.Purger{Shard: base, Discard: sh.discardForPurge, Outstanding: sh.accounts.Outstanding},
		Canceler: control.Canceler{
			Shard: base, Log: sh.env.Log, Ledger: sh.ledger, Tracker: &sh.tracker, Send: sh.env.PublishJSON,
			OnRemoved: func(queueName string, id protocol.MessageID) {
				sh.executions.UnmarkDeadLetter(queueName, id)
				sh.blocks.Recheck(queueName, true, id)
				sh.results.Cancelled(queueName, id)
			},
		},

		Mover: move.Mover{
			Clock: &sh.clock, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues, Backlog: &sh.backlog, Reader: &sh.reader,
			Segments: &sh.segments, Transferrer: &sh.transferrer, Exec: sh.handle.exec, Commit: sh.handle.commit,
			ListQueues: sh.inspector.ListQueues, UpdateDemand: sh.demand.Update, HoldsLease: sh.holdsLease,
			IsPurged: sh.executions.IsPurged, Admit: sh.admission.CheckImport, Return: sh.Returned,
			BeginAdminOp: sh.accounts.BeginAdminOp, HasPendingShortfall: sh.accounts.HasPendingShortfall,
			HasBlocks: sh.blocks.HasAny, RecheckBlocks: sh.blocks.Recheck, StoreDeadLetter: sh.handle.StoreDeadLetter,
		},
	}
}
