package execution

import (
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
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

// enforceDeadlines cancels the executions whose deadlines have passed, and that are running or await a signal. Any other
// failed execution loses its deadline instead, so that an operator can still resume it.
func (t *Table) enforceDeadlines() {
	for range maxAlarmsPerTick {
		id, ok := t.deadlines.TakeDue(t.Clock.Now)
		if !ok {
			return
		}
		switch r := t.lookup(id); {
		case r.State == protocol.ExecutionRunning && !t.hasWork(r): // its outcome may wait for a query
			t.deadlines.Set(id, t.Clock.Now+int64(pollInterval))
		case r.State == protocol.ExecutionRunning, t.waitsForSignals(r) > 0:
			limit := time.Duration(r.Deadline-r.Started) * time.Millisecond
			t.stageCancel(r, string(protocol.EndDeadline), protocol.EndDeadline, fmt.Sprintf("it was still running at its deadline, %v after its start", limit))
		case r.State == protocol.ExecutionFailed:
			r.Deadline = 0
			t.put(r)
		}
	}
}

// sparesDeadLetters reports whether r was cancelled at its deadline, and keeps dead letters. Only a request deletes them.
func (r *run) sparesDeadLetters() bool { return r.KeepsDeadLetters && r.Reason == protocol.EndDeadline }

// mayHaveDeadLetters reports whether a queue of r may have dead letters. The records of its items are deleted with the
// summary, which may omit its route, and a crash can lose recent counts.
func (t *Table) mayHaveDeadLetters(r *run, name string) bool {
	items, n := t.Items.Counts(name), t.Queues.Counters(name)
	return items.Dead+items.Skipped > 0 || r.ItemCounts[scope.Template(name)] != [2]int64{} || n[ledger.DeadLettered] > n[ledger.Redriven]
}

// hasWork reports whether r has a message that can run without a redrive or a skip.
func (t *Table) hasWork(r *run) bool {
	return t.isBusy(r) || t.Joins.IsReleasing(r.id) || t.Signals.Waits(r.id) > 0 || t.Ledger.RecordUsage(r.id, ledger.RecordAbsence, ledger.RecordPending).Memory > 0
}
