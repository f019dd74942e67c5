package execution

import (
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

func TestStats_CountsRunsAndForgetsOldFailures(t *testing.T) {
	table := &Table{Clock: &clock.Tick{Wall: 5000 * int64(time.Millisecond)}}
	table.Connect()
	defer table.Close()
	for _, r := range []*run{
		{id: "open", State: protocol.ExecutionOpen},
		{id: "running", State: protocol.ExecutionRunning},
		{id: scope.DiagnosisPrefix + "1", State: protocol.ExecutionRunning},
		{id: "succeeded", State: protocol.ExecutionSucceeded, Summary: map[string][4]int64{}},
		{id: "failed", State: protocol.ExecutionFailed, Abandoned: true, Ended: 1000, ResumableMs: 9000},
		{id: "expiring", State: protocol.ExecutionFailed, Abandoned: true, Ended: 2000, ResumableMs: 6000},
	} {
		r.Application = "shop"
		table.byApplication.add(table.activate(r))
	}
	table.byApplication.add(&run{id: "parked", Application: "shop"})
	for application, reason := range map[string]protocol.EndReason{"late": protocol.EndDeadline, "stopped": protocol.EndRequested} {
		table.transition(&run{id: application, Application: application, State: protocol.ExecutionRunning}, protocol.ExecutionCancelled, reason, "")
	}
	want := wire.RunsByApplication{"shop": {Open: 1, Running: 2, Resumable: 2, NextExpiry: 8000, LastFailure: 2000}, "late": {LastFailure: 5000}}
	if got := table.Stats(); !maps.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	table.Clock.Wall += int64(failureMemory + time.Second)
	delete(want, "late")
	if got := table.Stats(); !maps.Equal(got, want) {
		t.Errorf("after %v: got %+v, want %+v", failureMemory, got, want)
	}
}

func TestRecentFailures_AreLimited(t *testing.T) {
	var f recentFailures
	const n = 2 * wire.MaxStatsApplications
	for i := range n {
		f.note(&run{State: protocol.ExecutionFailed, Application: strconv.Itoa(i), Ended: int64(i + 1)})
	}
	if got := f.byApplication; len(got) != wire.MaxStatsApplications+1 || got[wire.OtherRoutes].LastFailure != n {
		t.Errorf("got %d entries and the others %+v, want %d and the last failure", len(got), got[wire.OtherRoutes], wire.MaxStatsApplications+1)
	}
}
