package signal

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Signal is a valid request that sends a signal.
type Signal struct {
	Execution, Name, ID string
	Value               []byte // from Canonical
	// RequestID is the value of clientwire.HeaderRequestID.
	RequestID string
}

// String describes the signal in an error.
func (q *Signal) String() string {
	if q.ID == "" {
		return fmt.Sprintf("signal %q", q.Name)
	}
	return fmt.Sprintf("signal %q (id %q)", q.Name, q.ID)
}

func (q *Signal) flags() uint32 { return uint32(digestOf([]byte(q.RequestID))>>32) &^ wasRead }

// identify returns the key of q's name, and the hash of its id. If the execution's waits only peek, a name has only one
// signal, because no wait would get a second one.
func (t *Table) identify(q *Signal) (name key, idHash int64) {
	if q.ID != "" && t.Executions.TakesSignals(q.Execution) {
		idHash = digestOf([]byte(q.ID))
	}
	return keyOf(q.Execution, q.Name), idHash
}

// Find reports whether the execution has the signal q, and whether it is a duplicate: another request has stored it.
// It returns CONFLICT if the sender probably means a further signal.
func (t *Table) Find(q *Signal) (isSent, isDuplicate bool, _ error) {
	name, idHash := t.identify(q)
	s, remedy := t.signals[name.withID(idHash)], "give a further signal its own id or name"
	if !t.Executions.TakesSignals(q.Execution) {
		remedy = "give a further signal its own name, because ids apply only to executions that began after `waybill mesh upgrade finalize`"
	}
	switch in := t.inboxes[name]; {
	case s == nil:
		return false, false, nil
	case s.digest != digestOf(q.Value):
		return false, false, protocol.Errorf(protocol.CodeConflict, "execution %s already has %v with another value, which it keeps: %s; to correct a value that a stage has refused, send it with replace", q.Execution, q, remedy)
	case s.flags&^wasRead == q.flags():
		return true, false, nil
	case idHash == 0 && s.values == 0 && in != nil && in.waitCount > 0:
		return false, false, protocol.Errorf(protocol.CodeConflict, "an earlier wait of execution %s has taken %v, and this repetition does not release the next one: %s", q.Execution, q, remedy)
	default:
		return true, true, nil
	}
}

// Send stages a signal that Find has not found.
// The value is a record of its own, because only its hash is kept with the execution's summary.
func (t *Table) Send(q *Signal) (err error) {
	name, idHash := t.identify(q)
	user, size, queueName := t.Executions.UserOf(q.Execution), int64(len(q.Value)), scope.ScopedName(q.Execution, signalRoute)
	in, cost := t.inboxes[name], ledger.RecordSignal.EstimateUsage(0).Add(ledger.RecordValue.EstimateUsage(size))
	if err := t.Quotas.AdmitSignal(queueName, user, t.Ledger.RecordUsage(q.Execution, ledger.RecordValue), cost, in != nil && in.waitCount > in.valueCount); err != nil {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "%v was refused: %s", q, protocol.AsError(err).Message)
	}
	sent, value := ledger.Record{Kind: ledger.RecordSignal, Queue: queueName, Value: digestOf(q.Value), Generation: q.flags()}, ledger.Record{Kind: ledger.RecordValue, Queue: queueName, Value: idHash}
	if t.Executions.TakesSignals(q.Execution) {
		value.Queue += "/" + q.Name
	}
	t.Ledger.Atomically(2*(recordOverhead+len(value.Queue))+len(q.Value), func() {
		err = errors.Join(
			t.Ledger.StoreRecord(sent, &message.Message{ID: name.withID(idHash).id, Publisher: user}),
			t.Ledger.StoreRecord(value, &message.Message{ID: name.id, Body: q.Value, Publisher: user}))
	})
	return err
}

// rewrite replaces the committed RecordSignal of s. The caller must use one commit.
func (t *Table) rewrite(s *state, digest int64, flags uint32) error {
	old := s.record
	next := recordOf(old)
	next.Value, next.Generation = digest, flags
	t.Ledger.DeleteRecord(old)
	return t.Ledger.StoreRecord(next, &message.Message{ID: old.ID})
}

// Results returns the results that hold a value of the signal q, by the number of their join.
func (t *Table) Results(q *Signal) map[uint64]*ledger.Entry {
	name, idHash := t.identify(q)
	results := make(map[uint64]*ledger.Entry)
	for _, e := range t.Ledger.RecordsOf(q.Execution, ledger.RecordResult) {
		if e.ID == name.id && e.Due == idHash && !e.IsLeaving() {
			results[t.Ledger.Membership(e).Join] = e
		}
	}
	return results
}

// Replace stages q's value in place of that of the same signal, in the given Results, and for the waits that peek later.
func (t *Table) Replace(q *Signal, results []*ledger.Entry) (err error) {
	name, idHash := t.identify(q)
	s, user := t.signals[name.withID(idHash)], t.Executions.UserOf(q.Execution)
	if s == nil || s.record == nil {
		return protocol.Errorf(protocol.CodeUnavailable, "%v of execution %s is being committed: try again", q, q.Execution)
	}
	if err := t.Quotas.CheckRecord(user, int64(len(results)*len(q.Value))); err != nil {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "%v was not replaced: %s", q, protocol.AsError(err).Message)
	}
	isChanged := s.digest != digestOf(q.Value)
	// swap stages a copy of e with q's value, in the same commit as the removal of e. The first call also changes the hash.
	swap := func(e *ledger.Entry, remove func(*ledger.Entry)) {
		t.Ledger.Atomically(2*(recordOverhead+len(e.Queue.Name))+len(q.Value), func() {
			err = cmp.Or(err, t.Ledger.StoreRecord(recordOf(e), &message.Message{ID: e.ID, Body: q.Value, Publisher: user, Membership: t.Ledger.Membership(e)}))
			if err == nil {
				remove(e)
			}
			if err == nil && isChanged {
				isChanged, err = false, t.rewrite(s, digestOf(q.Value), q.flags()|s.flags&wasRead)
			}
		})
	}
	if in := t.inboxes[name]; s.values > 0 && isChanged {
		i := slices.IndexFunc(in.values, func(e *ledger.Entry) bool { return e.Due == idHash && !e.IsLeaving() })
		swap(in.values[i], t.Ledger.DeleteRecord)
	}
	for _, e := range results {
		swap(e, t.Joins.DeleteResult)
	}
	return err
}
