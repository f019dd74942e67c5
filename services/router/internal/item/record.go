package item

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxErrorBytes limits protocol.FailedItem.Error.
	maxErrorBytes = 256
	// maxRecordSize is an upper bound on the encoded size of a record.
	maxRecordSize = 1 << 10
)

// flags describes a record. The values are stored on disk, as ledger.Record.Generation.
type flags uint32

// A failure without flagDead, flagExpired or flagLost is a cancellation.
const (
	flagDead flags = 1 << iota
	flagExpired
	flagLost
	flagFinal     // the item is the final stage
	flagTolerated // the failure budget has covered the skip
	flagAnonymous // the record has an id of its own, and may stand for several items
)

func (f flags) has(all flags) bool { return f&all == all }

func (f flags) failureKind() protocol.FailureKind {
	switch {
	case f.has(flagDead):
		return protocol.FailureDead
	case f.has(flagExpired):
		return protocol.FailureExpired
	case f.has(flagLost):
		return protocol.FailureLost
	default:
		return protocol.FailureCancelled
	}
}

// record is the content of a ledger record that stands for an item.
type record struct {
	flags
	kind       ledger.RecordKind
	queue      string
	id         protocol.MessageID
	membership message.Membership
	owner      uint32
	items      int64
	errorText  string
}

// recordOf returns the content of the record e, without its error text.
func (t *Table) recordOf(e *ledger.Entry) record {
	return record{
		flags: flags(e.Generation), kind: e.RecordKind(), queue: e.Queue.Name, id: e.ID,
		membership: t.Ledger.Membership(e), owner: e.Publisher(), items: e.Due,
	}
}

// failureOf returns a record of the failure of the message e.
func (t *Table) failureOf(e *ledger.Entry, run Run) record {
	rec := record{kind: ledger.RecordFailure, queue: e.Queue.Name, id: e.ID, membership: t.Ledger.Membership(e), owner: e.Publisher(), items: 1}
	if rec.membership.Consumes == message.OutermostJoin || e.ID == run.Completion {
		rec.flags = flagFinal
	}
	return rec
}
