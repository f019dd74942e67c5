package execution

import (
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxAlarmsPerTick keeps many simultaneous deadlines or saves from delaying deliveries.
const maxAlarmsPerTick = 256

// watchDeadline sets or removes the alarm of r's deadline. It must be called when r's record is restored or changed.
func (t *Table) watchDeadline(r *run) {
	if r.Deadline == 0 || r.Summary != nil {
		t.deadlines.Remove(r.id)
		return
	}
	t.deadlines.Set(r.id, t.Clock.Now+(r.Deadline-t.nowMs())*int64(time.Millisecond))
}

// enforceDeadlines cancels the running executions whose deadlines have passed. A failed execution loses its deadline
// instead, because a cancellation would delete the dead letters with which an operator can resume it.
func (t *Table) enforceDeadlines() {
	for range maxAlarmsPerTick {
		id, ok := t.deadlines.TakeDue(t.Clock.Now)
		if !ok {
			return
		}
		switch r := t.lookup(id); r.State {
		case protocol.ExecutionRunning:
			if !t.hasWork(r) { // its outcome may wait for a query
				t.deadlines.Set(id, t.Clock.Now+int64(pollInterval))
				continue
			}
			limit := time.Duration(r.Deadline-r.Started) * time.Millisecond
			t.stageCancel(r, string(protocol.EndDeadline), protocol.EndDeadline, fmt.Sprintf("it was still running at its deadline, %v after its start", limit))
		case protocol.ExecutionFailed:
			r.Deadline = 0
			t.put(r)
		default:
		}
	}
}

// hasWork reports whether r has a message that can run without a redrive or a skip.
func (t *Table) hasWork(r *run) bool {
	return t.isBusy(r) || t.Joins.IsReleasing(r.id) || t.Signals.Waits(r.id) > 0 || t.Ledger.RecordUsage(r.id, ledger.RecordAbsence, ledger.RecordPending).Memory > 0
}
