package item

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Remote accounts for the items on remote brokers. It implements broker.Items.
//
// A broker can have several copies of a message, which share its number. The first copy that finishes deletes or replaces
// the item's pending record, and that supersedes the others.
type Remote struct {
	table      *Table
	exports    map[*ledger.Entry]uint64 // see BeginExport
	isExported map[uint64]bool          // the values of exports
}

// Add numbers a new message for a remote broker, and stages that it is pending. It must be called within
// Ledger.Atomically, which must also stage the message's ledger.RecordOutbox. The follow-ups of one acknowledgment can fill
// that commit, so their pending records may be in the next one.
func (rm *Remote) Add(queueName string, m *message.Message, to *stores.Remote) {
	t := rm.table
	if !to.Tracks(m.Membership) {
		t.Shard.NoteForeign(queueName)
		return
	}
	m.Number = t.numbers.issue(queueName, m.Account())
	t.Ledger.AfterAtomic(func() {
		t.store(record{kind: ledger.RecordPending, queue: queueName, id: m.ID, membership: m.Membership, owner: m.Account(), items: 1, number: m.Number})
		t.Ledger.Flush()
	})
}

// completeAdds stages the pending records that a crash has separated from their messages.
func (rm *Remote) completeAdds() {
	t := rm.table
	for e := range t.Ledger.Records() {
		name, number := e.Queue.Name, uint64(e.Due)
		if e.RecordKind() != ledger.RecordOutbox || number == 0 || t.numbers.wasIssued(name, number) {
			continue
		}
		if r := t.routeOf(name); r == nil || r.numbered[number] == nil { // storage damage leaves records without a range
			t.store(record{kind: ledger.RecordPending, queue: name, id: e.ID, membership: t.Ledger.Membership(e), owner: e.Publisher(), items: 1, number: number})
			t.numbers.restore(name, number)
		}
	}
}

// IsCommitting reports whether the record of a number is not committed yet. Until then, it cannot be changed.
func (rm *Remote) IsCommitting(queueName string, number uint64) bool {
	e, found := rm.identify(queueName, &message.Message{Number: number}, &message.Meta{})
	return found && e == nil
}

// pending returns the committed record of a pending item, or nil.
func (rm *Remote) pending(queueName string, number uint64) *ledger.Entry {
	if r := rm.table.routeOf(queueName); r != nil {
		if e := r.numbered[number]; e != nil && e.RecordKind() == ledger.RecordPending {
			return e
		}
	}
	return nil
}

// pendingOf is like pending for a received message, which may be nil. A redrive supersedes all earlier generations.
func (rm *Remote) pendingOf(e *ledger.Entry, m *message.Message) *ledger.Entry {
	if m == nil || m.Number == 0 {
		return nil
	}
	if found := rm.pending(e.Queue.Name, m.Number); found != nil && found.Generation>>generationShift <= e.Generation {
		return found
	}
	return nil
}

// IsPending reports whether the item with the given number has neither finished nor failed.
func (rm *Remote) IsPending(queueName string, number uint64) bool {
	return rm.pending(queueName, number) != nil
}

// PendingCount returns the number of a queue's pending items.
func (rm *Remote) PendingCount(queueName string) int64 { return rm.table.Counts(queueName).Pending }

// End stages that a number is no longer needed, because its message was withdrawn or is back in the ledger.
func (rm *Remote) End(queueName string, number uint64) {
	if e := rm.pending(queueName, number); e != nil {
		rm.table.Ledger.DeleteRecord(e)
	}
}

// Cancel stages that a pending item was discarded.
func (rm *Remote) Cancel(queueName string, number uint64) {
	if e := rm.pending(queueName, number); e != nil {
		rm.fail(e, 0, nil)
	}
}

// identify returns the record of a delivery's item, which is nil while it is uncommitted, and reports whether there is one.
func (rm *Remote) identify(queueName string, m *message.Message, meta *message.Meta) (e *ledger.Entry, found bool) {
	switch r := rm.table.routeOf(queueName); {
	case r == nil:
	case m.Number != 0:
		e, found = r.numbered[m.Number]
	case meta.Generation > 0: // a redriven dead letter that has come from the dlq service or from another program
		e, found = r.records[m.ID]
	}
	return e, found
}

// isResumedBy reports whether a delivery with meta has returned since rec was stored.
func (rec *record) isResumedBy(meta *message.Meta) bool {
	isMovedBack := rec.has(flagDead) && meta.Reason != "" // by the broker's own tools
	return meta.Generation > rec.generation || meta.Generation == rec.generation && (isMovedBack || rec.flags&(flagLost|flagPresumed) != 0)
}

// Prepare implements broker.Items.
func (rm *Remote) Prepare(queueName string, m *message.Message, meta *message.Meta) bool {
	e, found := rm.identify(queueName, m, meta)
	if found && (e == nil || rm.resume(e, meta)) {
		rm.table.Ledger.Flush()
		return false
	}
	return !rm.isExported[m.Number]
}

// resume stages that the item of the record e is pending, and returns true, if a delivery with meta has brought it back.
func (rm *Remote) resume(e *ledger.Entry, meta *message.Meta) bool {
	t, rec := rm.table, rm.table.recordOf(e)
	if rec.kind == ledger.RecordSkip || rec.kind == ledger.RecordAbsence || !rec.isResumedBy(meta) || !t.Shard.RunOf(rec.queue).IsTracked {
		return false
	}
	if rec.kind, rec.flags, rec.generation = ledger.RecordPending, rec.flags&flagFinal, meta.Generation; meta.Generation > 0 {
		rec.flags |= flagRedriven
	}
	t.Ledger.Atomically(maxRecordSize+ledger.MaxMetadataSize, func() {
		if rec.number == 0 {
			rec.number = t.numbers.issue(rec.queue, rec.owner)
		}
		t.replace(e, rec)
		t.Shard.Start(rec.queue)
	})
	return true
}

// Redriven stages that an item is pending, because a broker has redriven its dead letter of the given generation.
func (rm *Remote) Redriven(queueName string, id protocol.MessageID, generation uint32) {
	if e := rm.table.find(queueName, id); e != nil && len(rm.table.routeOf(queueName).shadowed[id]) == 0 {
		rm.resume(e, &message.Meta{Generation: generation + 1})
	}
}

// Admit implements broker.Items. It admits a skipped item that has returned, so that the shard can dead-letter it.
func (rm *Remote) Admit(queueName string, m *message.Message, meta *message.Meta) bool {
	t := rm.table
	e, found := rm.identify(queueName, m, meta)
	switch {
	case e != nil:
	case found, m.Number != 0 && (t.numbers.wasIssued(queueName, m.Number) || t.Shard.RunOf(queueName).HasSummary):
		return false
	default: // another program has written it, or the broker is ahead of a restored ledger
		m.Number = 0
		t.Shard.NoteForeign(queueName)
		return true
	}
	rec := t.recordOf(e)
	if rec.kind != ledger.RecordPending {
		return rec.kind == ledger.RecordSkip && rec.isResumedBy(meta)
	}
	m.Number, m.Membership, m.Owner = rec.number, rec.membership, rec.owner
	return meta.Generation >= rec.generation
}

// IsSkipped reports whether an admitted message belongs to a skipped item.
func (rm *Remote) IsSkipped(e *ledger.Entry, m *message.Message) bool {
	found, _ := rm.identify(e.Queue.Name, m, &message.Meta{Generation: e.Generation})
	return found != nil && found.RecordKind() == ledger.RecordSkip
}

// IsSuperseded implements broker.Items.
func (rm *Remote) IsSuperseded(e *ledger.Entry, m *message.Message) bool {
	return m.Number != 0 && rm.pendingOf(e, m) == nil
}

// Leave implements broker.Items. As in Table.Leaving, failure is the default.
func (rm *Remote) Leave(e *ledger.Entry, m *message.Message, outcome ledger.Counter, meta *message.Meta) {
	t, pending := rm.table, rm.pendingOf(e, m)
	var cause flags
	if t.CauseOf(e, outcome) == ledger.ExpiredUnstarted {
		cause = flagExpired
	}
	switch {
	case pending == nil:
		if m.Number == 0 && outcome != ledger.Retried && !isSuccess(outcome) && rm.table.find(e.Queue.Name, e.ID) == nil { // else it is a redelivery
			rm.storeFailure(t.failureOf(e), cause, meta)
		}
	case outcome == ledger.Retried:
		t.Kept.OnRetried(e.Queue.Name, m.Number, meta.Due)
	case isSuccess(outcome):
		t.Ledger.DeleteRecord(pending)
	default:
		rm.fail(pending, cause, meta)
	}
}

// fail replaces a pending record with a failure. deadLetter is nil unless the message was dead-lettered.
func (rm *Remote) fail(pending *ledger.Entry, cause flags, deadLetter *message.Meta) {
	t := rm.table
	t.Ledger.Atomically(maxRecordSize, func() {
		rm.storeFailure(t.recordOf(pending), cause, deadLetter)
		t.Ledger.DeleteRecord(pending)
	})
}

func (rm *Remote) storeFailure(rec record, cause flags, deadLetter *message.Meta) {
	if rec.kind, rec.flags = ledger.RecordFailure, rec.flags&flagFinal|cause; deadLetter != nil {
		rec.setDead(deadLetter)
	}
	if rm.table.Shard.RunOf(rec.queue).IsTracked {
		rm.table.store(rec)
	}
}

// MissingCause is the reason that no broker has an item.
type MissingCause flags

// The causes of missing items.
const (
	MissingLost           = MissingCause(flagLost | flagUnexplained)
	MissingCancelled      = MissingCause(flagPresumed)                   // an operator has removed that many messages
	MissingMaybeCancelled = MissingCause(flagPresumed | flagUnexplained) // an operator has removed an unknown number
)

// FailMissing stages that a batch of a queue's pending items has failed. A late arrival resumes its item. An item fails as
// dead-lettered instead if its number is a key of deadLetters, as when the broker has applied its own policy.
// Any other item stays pending if isKept is true for its number. FailMissing returns the number of the items that have
// failed, and of those among them that are missing.
func (rm *Remote) FailMissing(queueName string, cause MissingCause, deadLetters map[uint64]*message.Meta, isKept func(number uint64) bool) (failed, missing int) {
	for number, e := range rm.table.routeOf(queueName).numbered {
		if failed == MaxBatch {
			break
		}
		if e == nil || e.RecordKind() != ledger.RecordPending {
			continue
		}
		if meta := deadLetters[number]; meta != nil && meta.Generation >= rm.table.recordOf(e).generation {
			rm.fail(e, 0, meta)
			failed++
		} else if !isKept(number) {
			rm.fail(e, flags(cause), nil)
			failed, missing = failed+1, missing+1
		}
	}
	return failed, missing
}
