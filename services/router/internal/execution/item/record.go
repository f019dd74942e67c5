package item

import (
	"cmp"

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
	flagFinal       // the item is the final stage
	flagScheduled   // the absent item has had no attempt
	flagAnonymous   // the record has an id of its own, and may stand for several items
	flagNumbered    // the record's Value is the message.Message.Number of one item, instead of a count of items
	flagPresumed    // the cancellation was inferred from a broker's depth, so the message can still arrive
	flagRedriven    // the pending item was a dead letter, which may have lost its number in the dlq service
	flagUnexplained // the message may be lost, so the failure budget does not apply
)

// generationShift is the position of record.generation in ledger.Record.Generation, above the flags.
const generationShift = 12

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
	number     uint64 // see message.Message.Number; 0 unless a copy on a remote broker can still take effect
	generation uint32 // of the message
	errorText  string
}

// recordOf returns the content of the record e, without its error text.
func (t *Table) recordOf(e *ledger.Entry) record {
	rec := record{
		flags: flags(e.Generation % (1 << generationShift)), generation: e.Generation >> generationShift, kind: e.RecordKind(), queue: e.Queue.Name, id: e.ID,
		membership: t.Ledger.Membership(e), owner: e.Publisher(), items: e.Due,
	}
	if rec.has(flagNumbered) {
		rec.flags, rec.number, rec.items = rec.flags&^flagNumbered, uint64(e.Due), 1
	}
	return rec
}

// stored reverses recordOf.
func (rec *record) stored() ledger.Record {
	r := ledger.Record{Kind: rec.kind, Queue: rec.queue, Owner: rec.owner, Value: rec.items, Generation: uint32(rec.flags) | rec.generation<<generationShift}
	if rec.number != 0 {
		r.Value, r.Generation = int64(rec.number), r.Generation|uint32(flagNumbered)
	}
	return r
}

// isFoundByID reports whether route.records holds the record. Most pending items need only their number.
func (rec *record) isFoundByID() bool {
	return rec.kind != ledger.RecordPending || rec.has(flagRedriven)
}

// setDead marks the failure of a message that is dead-lettered with meta.
func (rec *record) setDead(meta *message.Meta) {
	summary, _ := message.SplitError(meta.Error)
	rec.flags, rec.errorText = rec.flags|flagDead, message.Truncate(cmp.Or(summary, string(meta.Reason)), maxErrorBytes)
}

// failureOf returns a record of the failure of the message e.
func (t *Table) failureOf(e *ledger.Entry) record {
	rec := record{kind: ledger.RecordFailure, queue: e.Queue.Name, id: e.ID, membership: t.Ledger.Membership(e), owner: e.Publisher(), items: 1, generation: e.Generation}
	if rec.membership.Consumes == message.OutermostJoin {
		rec.flags = flagFinal
	}
	return rec
}
