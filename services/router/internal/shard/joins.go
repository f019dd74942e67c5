package shard

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Joins returns the joins of the open shard.
func (o *Handle) Joins() *join.Table { return &o.shard.joins }

func (sh *shard) wireJoins() {
	sh.joins = join.Table{Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Reader: &sh.reader, Users: sh.env.Users, Stores: &sh.stores, Shard: joinShard{executionShard{sh}}}
}

// recordCommitted passes the commit of a ledger.Record, or of its deletion, to the components that index records.
func (sh *shard) recordCommitted(c *ledger.Commit) {
	sh.joins.Committed(c)
	sh.signals.Committed(c)
	sh.endJobs.Committed(c)
	sh.room.Committed(c)
	sh.onceKeys.Committed(c)
	sh.items.Committed(c)
	if c.Entries[0].RecordKind() == ledger.RecordOutbox {
		sh.remote.Outbox.Committed(c)
	}
	sh.executions.RecordCommitted(c)
}

// joinShard implements join.Shard.
type joinShard struct{ executionShard }

func (sh joinShard) CheckOwner(id string, u *wire.User) error { return sh.executions.CheckOwner(id, u) }

func (sh joinShard) IsDiscarding(id string) bool { return sh.executions.IsDiscarding(id) }

func (sh joinShard) OmitsResults(id string) bool { return sh.executions.OmitsResults(id) }

func (sh joinShard) Release(queueName string, m *message.Message) error {
	if sh.queues.Fences.Blocks(queueName) {
		return queue.ErrFenced
	}
	return sh.stager.StoreInLedger(queueName, m)
}
