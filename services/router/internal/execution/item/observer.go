package item

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// NoteCause records that e is about to be discarded because of ledger.Replaced or ledger.ExpiredUnstarted. Any other
// discarded message counts as cancelled.
func (t *Table) NoteCause(e *ledger.Entry, cause ledger.Counter) { t.noted, t.notedCause = e, cause }

// CauseOf returns the cause that NoteCause has recorded for e, or else outcome.
func (t *Table) CauseOf(e *ledger.Entry, outcome ledger.Counter) ledger.Counter {
	if e == t.noted && outcome == ledger.Discarded {
		return t.notedCause
	}
	return outcome
}

func isSuccess(outcome ledger.Counter) bool {
	return outcome == ledger.Acknowledged || outcome == ledger.Filtered || outcome == ledger.Replaced
}

// Leaving implements ledger.Observer. Failure is the default, so a new way to remove a message cannot cause a success.
func (t *Table) Leaving(e *ledger.Entry, d ledger.Departure) {
	d.Outcome = t.CauseOf(e, d.Outcome)
	switch {
	case e.RecordKind() == ledger.RecordNumbers:
		t.numbers.forget(e)
	case d.Outcome == ledger.Moved:
		t.Remote.finishExport(e)
	case e.RecordKind().IsItem():
		t.forget(e)
	case e.IsRecord(), isSuccess(d.Outcome):
	default:
		if run := t.Shard.RunOf(e.Queue.Name); run.IsTracked && !t.HasSkipped(e) {
			t.recordDeparture(e, d, run)
		}
	}
}

func (t *Table) recordDeparture(e *ledger.Entry, d ledger.Departure, run Run) {
	rec := t.failureOf(e)
	switch {
	case d.Outcome == ledger.ExpiredUnstarted:
		rec.flags |= flagExpired
	case d.Meta == nil:
	case shardmap.ServiceOf(d.Dest) == "dlq":
		rec.setDead(d.Meta)
	case d.Meta.FirstFailure == 0 && d.Meta.Snoozes == 0 && d.Meta.IncompatibleSince == 0:
		rec.kind, rec.flags = ledger.RecordAbsence, rec.flags|flagScheduled
	default:
		rec.kind = ledger.RecordAbsence
	}
	if d.Meta != nil {
		d.Meta.SetRun(run.Started)
	}
	t.store(rec)
	if r := t.routeOf(rec.queue); r != nil && d.Meta != nil {
		const inverseWeight = 16
		r.meanSize = cmp.Or(r.meanSize, int64(e.Size))
		r.meanSize += (int64(e.Size) - r.meanSize) / inverseWeight
	}
}

// noRun is a message.Meta.Run that no execution has, so a message with it counts as skipped.
const noRun = 1

// RestoreMembership prepares a message that returns from the retry or dlq service. It takes the message's joins
// from the record of its item. A skipped message no longer has any.
func (t *Table) RestoreMembership(m *message.Message, meta *message.Meta) {
	if t.IsSkipped(meta.Queue, m.ID, meta.Run()) {
		m.Membership = message.Membership{}
	} else if e := t.find(meta.Queue, m.ID); e != nil {
		m.Membership = t.Ledger.Membership(e)
	} else if m.Membership != (message.Membership{}) && t.Shard.RunOf(meta.Queue).IsTracked {
		// Storage damage in the sender has brought back an item that has already returned. Its result would count twice.
		m.Membership, meta.Extra = message.Membership{}, nil
		meta.SetRun(noRun)
	}
}

// Entering implements ledger.Observer.
func (t *Table) Entering(m *message.Message, meta *message.Meta) {
	if m.Number != 0 && meta.RecordKind == 0 { // the ledger takes the message over from a remote broker
		t.Remote.End(meta.Queue, m.Number)
	}
	if len(meta.Extra) > 0 {
		t.endAbsence(meta.Queue, m.ID, meta.Run())
	}
}

// Restore must be called for each message that is in its queue when the shard opens, because resharding completes a
// handover without calling Entering.
func (t *Table) Restore(e *ledger.Entry) {
	if t.find(e.Queue.Name, e.ID) != nil {
		meta := t.Ledger.Meta(e)
		t.endAbsence(e.Queue.Name, e.ID, meta.Run())
	}
}

func (t *Table) endAbsence(queueName string, id protocol.MessageID, started int64) {
	if e := t.find(queueName, id); e != nil && started != 0 && !t.IsSkipped(queueName, id, started) {
		t.Ledger.DeleteRecord(e)
	}
}

// CheckReturn returns UNAVAILABLE if a message cannot return yet, because its record is being replaced.
func (t *Table) CheckReturn(queueName string, id protocol.MessageID) error {
	if r := t.routeOf(queueName); r != nil {
		if e, found := r.records[id]; found && e == nil {
			return protocol.Errorf(protocol.CodeUnavailable, "the state of item %s is being committed", id)
		}
	}
	return nil
}

// IsSkipped reports whether a message must never run again. started is its message.Meta.Run.
func (t *Table) IsSkipped(queueName string, id protocol.MessageID, started int64) bool {
	return started != 0 && (t.HasSkipRecord(queueName, id) || t.Shard.RunOf(queueName).HasOutlived(started))
}

// HasSkipped is like IsSkipped for a message in the ledger.
func (t *Table) HasSkipped(e *ledger.Entry) bool {
	meta := t.Ledger.Meta(e)
	return t.IsSkipped(e.Queue.Name, e.ID, meta.Run())
}

// HasSkipRecord reports whether the skip of an item is committed.
func (t *Table) HasSkipRecord(queueName string, id protocol.MessageID) bool {
	e := t.find(queueName, id)
	return e != nil && e.RecordKind() == ledger.RecordSkip
}

// hasFailed reports whether the record e is a failure or a skip.
func hasFailed(e *ledger.Entry) bool {
	return e.RecordKind() == ledger.RecordFailure || e.RecordKind() == ledger.RecordSkip
}
