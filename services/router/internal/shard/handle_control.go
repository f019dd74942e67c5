package shard

import (
	"github.com/waybill-mq/waybill/services/router/internal/admin/control"
)

// Controls holds the components that serve operators' requests for a shard's queues and messages.
type Controls struct {
	Pauses   control.Pauses
	Peeker   control.Peeker
	Running  control.Running
	Purger   control.Purger
	Canceler control.Canceler
}

// Controls returns the controls of the open shard.
func (o *Handle) Controls() *Controls { return &o.shard.controls }

func (sh *shard) wireControls() {
	base := &control.Shard{
		Name: sh.handle.name, Clock: &sh.clock, Stores: &sh.remote.Stores, Queues: &sh.queues, Jobs: &sh.jobs, Inspector: &sh.inspector,
		Caller: sh.handle,
	}
	sh.controls = Controls{
		Pauses:  control.Pauses{Shard: base, Log: sh.env.Log, Ledger: sh.ledger},
		Peeker:  control.Peeker{Shard: base, Ledger: sh.ledger, Reader: &sh.reader, Conn: sh.env.Conn},
		Running: control.Running{Shard: base, Tracker: &sh.tracker, Executions: &sh.executions},
		Purger:  control.Purger{Shard: base, Discard: sh.tracker.Discard, Note: sh.executions.NotePurge, Outbox: &sh.remote.Outbox, Accounts: &sh.remote.Accounts},
		Canceler: control.Canceler{
			Shard: base, Log: sh.env.Log, Ledger: sh.ledger, Tracker: &sh.tracker, Conn: sh.env.Conn,
			Outbox: &sh.remote.Outbox,
		},
	}
}
