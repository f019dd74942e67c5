package execution

import (
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// maxAlarmsPerTick keeps many simultaneous deadlines or saves from delaying deliveries.
const maxAlarmsPerTick = 256

// deadlines cancels the executions that run for too long.
type deadlines struct {
	table  *Table
	alarms clock.Alarms[string] // by execution
}

// watch sets or removes the alarm of r's deadline. It must be called when r's record is restored or changed.
func (ds *deadlines) watch(r *run) {
	t := ds.table
	if r.Deadline == 0 || r.Summary != nil {
		ds.alarms.Remove(r.id)
		return
	}
	ds.alarms.Set(r.id, t.Clock.Now+(r.Deadline-t.nowMs())*int64(time.Millisecond))
}

// enforce cancels the executions whose deadlines have passed, and that are running or await a signal. Any other
// failed execution loses its deadline instead, so that an operator can still resume it.
func (ds *deadlines) enforce() {
	t := ds.table
	for range maxAlarmsPerTick {
		id, ok := ds.alarms.TakeDue(t.Clock.Now)
		if !ok {
			return
		}
		switch r := t.lookup(id); {
		case r.State == protocol.ExecutionRunning && !t.counter.hasWork(r): // its outcome may wait for a query
			ds.alarms.Set(id, t.Clock.Now+int64(pollInterval))
		case r.State == protocol.ExecutionRunning, t.counter.waitsForSignals(r) > 0:
			limit := time.Duration(r.Deadline-r.Started) * time.Millisecond
			t.stageCancel(r, string(protocol.EndDeadline), protocol.EndDeadline, fmt.Sprintf("it was still running at its deadline, %v after its start", limit))
		case r.State == protocol.ExecutionFailed:
			r.Deadline = 0
			t.put(r)
		}
	}
}
