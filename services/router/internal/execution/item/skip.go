package item

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// MaxBatch is the number of records that one step changes. The shard does other work between steps.
const MaxBatch = 1000

// Select returns the records of the failed items with the given ids, omitting those that are skipped. It returns
// CONFLICT if an item is the final stage or has not failed.
func (t *Table) Select(execution string, ids []protocol.MessageID) (selected []*ledger.Entry, err error) {
	var routes map[string]*route
	if g := t.groups[execution]; g != nil {
		routes = g.routes
	}
	for _, id := range ids {
		isKnown := false
		for _, r := range routes {
			_, isSkipping := r.skipping[id]
			switch e := r.records[id]; {
			case e == nil, !hasFailed(e):
				isKnown = isKnown || isSkipping
			case e.RecordKind() == ledger.RecordSkip:
				isKnown = true
			case flags(e.Generation).has(flagFinal):
				return nil, protocol.Errorf(protocol.CodeConflict, "message %s is the final stage of execution %s, and nothing was skipped: redrive it, or rerun the execution", id, execution)
			default:
				isKnown, selected = true, append(selected, e)
			}
		}
		if !isKnown {
			return nil, protocol.Errorf(protocol.CodeConflict, "message %s is not a known failed item of execution %s, and nothing was skipped: check `waybill execution show`, or skip all failed items", id, execution)
		}
	}
	return selected, nil
}

// Selection selects, in batches, all items of an execution that had failed at its first use, except the final stage.
type Selection struct {
	// Counted, if not nil, limits the selection to the items that Count has returned.
	Counted snapshot.Set

	newest ledger.Key
}

func isSkippable(e *ledger.Entry) bool { return !e.IsLeaving() && !flags(e.Generation).has(flagFinal) }

// Count returns the number of an execution's failed items that can be skipped, and the keys of their records.
func (t *Table) Count(execution string) (n int64, counted snapshot.Set) {
	var newest ledger.Key
	for _, e := range t.Ledger.RecordsOf(execution, ledger.RecordFailure) {
		if isSkippable(e) {
			n, newest = n+t.recordOf(e).items, max(newest, e.Key)
		}
	}
	return n, snapshot.Set{execution: snapshot.Through(newest)}
}

// Next returns the records of the next batch, or nil at the end. The previous batch must have been skipped.
func (t *Table) Next(execution string, s *Selection) (selected []*ledger.Entry) {
	all := t.Ledger.RecordsOf(execution, ledger.RecordFailure)
	if s.newest == 0 {
		for _, e := range all {
			s.newest = max(s.newest, e.Key)
		}
	}
	for _, e := range all {
		// A merge gives old items a new key. Counted excludes such a record, because it may also have uncounted items.
		if isSkippable(e) && (e.Key <= s.newest || flags(e.Generation).has(flagAnonymous)) && s.Counted.Allows(execution, e.Key) {
			if selected = append(selected, e); len(selected) == MaxBatch {
				break
			}
		}
	}
	return selected
}

// Skip stages the skip of the items that Select or Next has just returned.
func (t *Table) Skip(selected []*ledger.Entry) {
	for _, e := range selected {
		if !e.IsLeaving() { // a request can repeat an id
			rec := t.recordOf(e)
			rec.kind, rec.errorText = ledger.RecordSkip, t.groups[scope.ExecutionOf(rec.queue)].errors[e.Key]
			t.replace(e, rec)
		}
	}
}

// KeyRange holds the keys of the oldest and the newest failure record of a route.
type KeyRange struct{ Oldest, Newest ledger.Key }

// FailureKeys returns the ranges of an execution's failure records, by route. It also reports whether a failure budget
// may cover all of them, which rules out the final stage and items that may be lost.
func (t *Table) FailureKeys(execution string) (keys map[string]KeyRange, areSkippable bool) {
	keys, areSkippable = make(map[string]KeyRange), true
	for _, e := range t.Ledger.RecordsOf(execution, ledger.RecordFailure) {
		if route := scope.Template(e.Queue.Name); !e.IsLeaving() {
			keys[route] = KeyRange{min(cmp.Or(keys[route].Oldest, e.Key), e.Key), max(keys[route].Newest, e.Key)}
			areSkippable = areSkippable && flags(e.Generation)&(flagFinal|flagLost|flagUnexplained) == 0
		}
	}
	return keys, areSkippable
}

// TakeNewSkips returns the records of the skips that were committed or restored since its last call.
func (t *Table) TakeNewSkips() (records []*ledger.Entry) {
	records, t.newSkips = t.newSkips, nil
	return records
}

// MarkLost stages that a batch of an execution's absent items has failed, because no service has them.
func (t *Table) MarkLost(execution string) {
	all := t.Ledger.RecordsOf(execution, ledger.RecordAbsence)
	for _, e := range all[:min(len(all), MaxBatch)] {
		if !e.IsLeaving() {
			rec := t.recordOf(e)
			rec.kind, rec.flags = ledger.RecordFailure, rec.flags|flagLost
			t.replace(e, rec)
		}
	}
}

// Unfinished returns the number of a queue's published messages that were not acknowledged, filtered out or replaced.
func Unfinished(n *[ledger.NumCounters]uint64) int64 {
	return int64(n[ledger.Published]) - int64(n[ledger.Acknowledged]+n[ledger.Filtered]+n[ledger.Replaced])
}

// Audit compares a queue's counters with its records and the number of its messages that are not in a handover. It
// stages a failure for the items that storage damage has removed without a trace, and reports whether there are any.
func (t *Table) Audit(queueName string, n *[ledger.NumCounters]uint64, messages int64) (hasLoss bool) {
	c := t.Counts(queueName)
	missing := Unfinished(n) - messages - c.Absent - c.Pending - c.Failed - c.Skipped
	if missing <= 0 {
		return false
	}
	t.Log.Error("items of an execution are missing from storage", "queue", queueName, "messages", missing)
	t.store(record{flags: flagLost | flagAnonymous, kind: ledger.RecordFailure, queue: queueName, id: uuid.New(), items: missing})
	return true
}
