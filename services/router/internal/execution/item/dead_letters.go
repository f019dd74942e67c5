package item

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// DeadLetterState relates a dead letter on a remote broker to its item.
type DeadLetterState uint8

// The states of a dead letter.
const (
	DeadLetterUnknown  DeadLetterState = iota // the ledger has never had a record of it
	DeadLetterCurrent                         // its item has failed or is skipped
	DeadLetterPending                         // its item is pending, so another copy may still succeed
	DeadLetterObsolete                        // another copy of its message has finished
)

// StateOf returns the state of the dead letter m.
func (rm *Remote) StateOf(queueName string, m *message.Message) DeadLetterState {
	switch e, found := rm.identify(queueName, m, &message.Meta{Generation: 1}); {
	case found && e != nil && !hasFailed(e):
		return DeadLetterPending
	case found, rm.table.Shard.RunOf(queueName).HasSummary:
		return DeadLetterCurrent
	case m.Number != 0 && rm.table.numbers.wasIssued(queueName, m.Number):
		return DeadLetterObsolete
	default:
		return DeadLetterUnknown
	}
}

// IsDead reports whether the item with the given id has a committed dead letter that is not skipped.
func (t *Table) IsDead(queueName string, id protocol.MessageID) bool {
	e := t.find(queueName, id)
	return e != nil && e.RecordKind() == ledger.RecordFailure && flags(e.Generation).has(flagDead)
}
