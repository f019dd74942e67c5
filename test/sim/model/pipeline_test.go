package model

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// joinHistory is a pipeline in which the final stage reads the result of one item. The budget covers another, dead one.
type joinHistory struct {
	pipelineHistory

	good, dead, final *Item
}

func atSecond(n int64) Interval { return Interval{time.Unix(n, 0), time.Unix(n, 0)} }

func newJoinHistory() joinHistory {
	item := func(id string, join *Item, second int64, outcome protocol.Outcome) *Item {
		run := &Run{Interval: atSecond(second), MessageID: id, Attempt: 1, Outcome: outcome}
		return &Item{ID: id, Execution: "e", Runs: []*Run{run}, Join: join, Result: id}
	}
	final := item("final", nil, 5, protocol.Acknowledged)
	final.IsHeld, final.IsFinal, final.Reads = true, true, []Read{{Interval: atSecond(5), Results: []string{"good"}, Skipped: 1}}
	good, dead := item("good", final, 2, protocol.Acknowledged), item("dead", final, 3, protocol.Rejected)
	dead.DeadLetters = []protocol.DeadLetter{{Skipped: true}}
	status := protocol.ExecutionStatus{State: protocol.ExecutionSucceeded, Result: []byte("final"), EndedAt: time.Unix(5, 0)}
	status.Acknowledged, status.Skipped = 2, 1
	p := &Pipeline{Execution: "e", Start: atSecond(0), Budgets: map[string]int{"": 1}, Items: []*Item{final, dead, good}, Output: final, Reports: []Report{{atSecond(9), status}}}
	return joinHistory{pipelineHistory{&History{MaxAttempts: 3, Pipelines: []*Pipeline{p}}, p}, good, dead, final}
}

func waitFor(timeout time.Duration, sentAt int64, read ...string) func(joinHistory) {
	return func(h joinHistory) {
		h.good.Wait, h.good.Publish, h.good.Reads = &Wait{Names: []string{"s"}, Timeout: timeout}, atSecond(0), []Read{{Interval: atSecond(2), Results: read}}
		if len(read) > 0 {
			h.good.Reads[0].Signal = "s"
		}
		h.Signals = []Signal{{Interval: atSecond(sentAt), Name: "s", Value: "1"}}
	}
}

func alsoSent(s Signal) func(joinHistory) {
	return func(h joinHistory) {
		waitFor(0, 1, "1")(h)
		h.Signals = append(h.Signals, s)
	}
}

func alsoRead(peeks bool) func(joinHistory) {
	return func(h joinHistory) {
		waitFor(0, 1, "1")(h)
		h.dead.Wait, h.dead.Reads = &Wait{Names: []string{"s"}, Peeks: peeks}, h.good.Reads
	}
}

func TestCheck_JudgesPipelines(t *testing.T) {
	skipAt := func(second int64) func(joinHistory) {
		return func(h joinHistory) {
			h.Budgets, h.Events = nil, []*Event{{Kind: Skip, Target: "e", Interval: atSecond(second)}}
		}
	}
	report := func(state protocol.ExecutionState, reason protocol.EndReason) func(joinHistory) {
		return func(h joinHistory) { h.Reports[0].Status = protocol.ExecutionStatus{State: state, Reason: reason} }
	}
	endAt := func(second int64) func(joinHistory) {
		end := protocol.RunEnd{ID: "e", Outcome: protocol.ExecutionSucceeded, Sequence: 1}
		return func(h joinHistory) { h.HasEndJob, h.EndJobs = true, []EndJob{{RunEnd: end, At: time.Unix(second, 0)}} }
	}
	for name, c := range map[string]struct {
		change func(joinHistory)
		want   Rule
	}{
		"correct":                 {func(joinHistory) {}, ""},
		"skip by an operator":     {skipAt(4), ""},
		"skip before failure":     {skipAt(1), ForbiddenSkip},
		"budget of another stage": {func(h joinHistory) { h.Budgets = map[string]int{"other": 1} }, ForbiddenSkip},
		"stage without a success": {func(h joinHistory) { h.dead.Queue, h.Budgets["q"] = "q", 1 }, ForbiddenSkip},
		"final stage in a budget": {func(h joinHistory) { h.dead.IsFinal = true }, ForbiddenSkip},
		"missing on_end job":      {func(h joinHistory) { h.HasEndJob = true }, WrongEndJobs},
		"on_end job":              {endAt(6), ""},
		"early on_end job":        {endAt(4), EarlyJoin},
		"signal":                  {waitFor(0, 1, "1"), ""},
		"imaginary signal":        {waitFor(0, 3, "1"), WrongSignal},
		"other value":             {waitFor(0, 1, "2"), WrongSignal},
		"newer signal":            {alsoSent(Signal{Interval: atSecond(2), Name: "s", ID: "2", Value: "2"}), ""},
		"overtaken signal":        {alsoSent(Signal{Interval: atSecond(0), Name: "s", ID: "2", Value: "2"}), WrongSignal},
		"signal stored twice":     {alsoSent(Signal{Interval: atSecond(2), Name: "s", Value: "1"}), WrongSignal},
		"signal also peeked at":   {alsoRead(true), ""},
		"signal taken twice":      {alsoRead(false), WrongSignal},
		"timeout":                 {waitFor(time.Second, 3), ""},
		"early timeout":           {waitFor(3*time.Second, 5), WrongSignal},
		"lost signal":             {waitFor(2*time.Second, 1), WrongSignal},
		"early join":              {func(h joinHistory) { h.good.Runs[0].Interval = atSecond(6) }, EarlyJoin},
		"missing result":          {func(h joinHistory) { h.final.Reads[0].Results = nil }, WrongResults},
		"repeated result":         {func(h joinHistory) { h.final.Reads[0].Results = []string{"good", "good"} }, WrongResults},
		"missing output":          {func(h joinHistory) { h.Reports[0].Status.Result = nil }, WrongResults},
		"unreported skip":         {func(h joinHistory) { h.final.Reads[0].Skipped = 0 }, WrongSkipCount},
		"wrong total":             {func(h joinHistory) { h.Reports[0].Status.Acknowledged++ }, WrongTotals},
		"unreported expiry": {func(h joinHistory) {
			h.Budgets[""], h.good.Expiry, h.final.Reads[0].Results, h.Reports[0].Status.Acknowledged = 2, time.Unix(1, 0), nil, 1
		}, WrongSkipCount},
		"repeated once key":    {func(h joinHistory) { h.good.OnceKey, h.dead.OnceKey = "k", "k" }, RepeatedOnceKey},
		"overtaken in a group": {func(h joinHistory) { h.good.Group, h.dead.Group = "g", "g" }, Reordered},
		"deleted dead letter":  {func(h joinHistory) { h.dead.DeadLetters = nil }, WrongDeadLetter},
		"ignored deadline":     {func(h joinHistory) { h.Deadline = time.Second }, MissedDeadline},
		"failure in budget":    {report(protocol.ExecutionFailed, protocol.EndFailedItems), FalseOutcome},
		"imaginary deadline":   {report(protocol.ExecutionCancelled, protocol.EndDeadline), FalseOutcome},
		"skip of a healthy item": {func(h joinHistory) {
			h.Reports[0].Status.Failures = []protocol.FailedItem{{MessageID: "good", Skipped: true}}
		}, RevertedSkip},
	} {
		h := newJoinHistory()
		c.change(h)
		got := h.Check()
		if (len(got) == 0) != (c.want == "") || slices.ContainsFunc(got, func(v Violation) bool { return v.Rule != c.want }) {
			t.Errorf("%s: got %v, want %q", name, got, c.want)
		}
	}
}
