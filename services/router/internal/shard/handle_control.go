package shard

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/control"
)

// Controls holds the components that pause, peek at and purge a shard's queues and cancel its messages.
type Controls struct {
	Pauses   control.Pauses
	Peeker   control.Peeker
	Purger   control.Purger
	Canceler control.Canceler
}

// Controls returns the controls of the open shard.
func (o *Handle) Controls() *Controls { return &o.shard.controls }

// EndedHistories returns the histories of a message that was canceled or has expired on a remote broker.
func (o *Handle) EndedHistories(ctx context.Context, id protocol.MessageID) ([]protocol.History, error) {
	return queryShard(ctx, o, func(sh *shard) []protocol.History {
		return append(sh.controls.Canceler.Histories(id), sh.expirer.Histories(id)...)
	})
}

// commit runs f on the shard's goroutine and waits until the ledger records that it staged are committed.
func (o *Handle) commit(ctx context.Context, f func() error) error {
	_, err := callShard(ctx, o, func(sh *shard, done func(struct{}, error)) {
		err := f()
		if err == nil { // records commit in order, so the deletion of an unused key commits last
			err = sh.ledger.PutMetadata("barrier", nil, broker.OnCommit(func() { done(struct{}{}, nil) }))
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
		Pauses: control.Pauses{Shard: base, Log: sh.env.Log, Ledger: sh.ledger},
		Peeker: control.Peeker{Shard: base, MaxPayload: sh.env.Conn.MaxPayload, Meta: sh.ledger.Meta},
		Purger: control.Purger{Shard: base, Discard: sh.tracker.Discard, Outstanding: sh.accounts.Outstanding},
		Canceler: control.Canceler{
			Shard: base, Log: sh.env.Log, Ledger: sh.ledger, Tracker: &sh.tracker, Send: sh.env.Conn.Publish,
		},
	}
}
