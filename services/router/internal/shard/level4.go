package shard

import "github.com/waybill-mq/waybill/pkg/protocol"

// Only an execution that began at format level 4 needs broker.Shard.BeforeDeadLetter.

// BeforeDeadLetter delays a dead letter of an execution until the ledger has a record of it.
func (sh *shard) BeforeDeadLetter(queueName string, id protocol.MessageID, write func()) {
	sh.executions.MarkDeadLetter(queueName, id, write)
}
