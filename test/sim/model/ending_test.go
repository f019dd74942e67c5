package model

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCheck_JudgesEndings(t *testing.T) {
	// The pipeline misses its deadline at 4 s, while a handler runs until 7 s.
	missDeadline := func(h joinHistory, jobAt int64) {
		h.Deadline, h.HasEndJob, h.final.Runs, h.final.Reads = 4*time.Second, true, nil, nil
		h.good.Runs[0].End, h.good.Runs[0].Outcome, h.good.Runs[0].Worker = time.Unix(7, 0), protocol.Cancelled, "w"
		h.Reports[0].Status = protocol.ExecutionStatus{State: protocol.ExecutionCancelled, Reason: protocol.EndDeadline}
		h.Reports[0].Status.Failures = []protocol.FailedItem{{MessageID: "dead", Kind: protocol.FailureDead}}
		h.EndJobs = []EndJob{{ID: "e", Outcome: protocol.ExecutionCancelled, Reason: protocol.EndDeadline, Sequence: 1, At: time.Unix(jobAt, 0)}}
	}
	waitBesideDeadLetter := func(h joinHistory, status protocol.ExecutionStatus) {
		h.Budgets, h.final.Runs, h.final.Reads, h.good.Runs, h.good.Wait, h.Reports[0].Status = nil, nil, nil, nil, &Wait{Names: []string{"s"}}, status
	}
	for name, c := range map[string]struct {
		change func(joinHistory)
		want   Rule
	}{
		"job after the handler":  {func(h joinHistory) { missDeadline(h, 7) }, ""},
		"job during the handler": {func(h joinHistory) { missDeadline(h, 6) }, EarlyEndJob},
		"job after a lost worker": {func(h joinHistory) {
			missDeadline(h, 6)
			h.Events = []*Event{{Kind: WorkerFault, Target: "w", Interval: atSecond(5)}}
		}, ""},
		"deleted dead letter": {func(h joinHistory) {
			missDeadline(h, 7)
			h.dead.DeadLetters = nil
		}, WrongDeadLetter},
		"failure during a wait": {func(h joinHistory) {
			waitBesideDeadLetter(h, protocol.ExecutionStatus{State: protocol.ExecutionFailed, Reason: protocol.EndFailedItems})
		}, ""},
		"wait that hides a failure": {func(h joinHistory) {
			waitBesideDeadLetter(h, protocol.ExecutionStatus{State: protocol.ExecutionRunning})
		}, HiddenFailure},
	} {
		h := newJoinHistory()
		c.change(h)
		got := h.Check()
		if (len(got) == 0) != (c.want == "") || slices.ContainsFunc(got, func(v Violation) bool { return v.Rule != c.want }) {
			t.Errorf("%s: got %v, want %q", name, got, c.want)
		}
	}
}
