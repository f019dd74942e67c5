package model

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func seconds(start, end int64) Interval { return Interval{time.Unix(start, 0), time.Unix(end, 0)} }

// fixture is a valid history of one FIFO group: first fails once and succeeds, and second is rejected.
type fixture struct {
	History

	first, second *Message
}

func newFixture() *fixture {
	f := &fixture{
		first:  &Message{ID: "1", Execution: "e", Queue: "q", Group: "g", Publish: seconds(10, 11)},
		second: &Message{ID: "2", Execution: "e", Queue: "q", Group: "g", Publish: seconds(12, 13), DeadLetters: make([]protocol.DeadLetter, 1)},
	}
	f.History = History{MaxAttempts: 2, Backoff: 5 * time.Second, Messages: []*Message{f.first, f.second}}
	addRun(f.first, 20, 1, protocol.Failed)
	addRun(f.first, 30, 2, protocol.Acknowledged)
	addRun(f.second, 40, 1, protocol.Rejected)
	return f
}

func addRun(m *Message, start int64, attempt int, outcome protocol.Outcome) *Run {
	r := &Run{Interval: seconds(start, start+5), Worker: "w", MessageID: m.ID, Attempt: attempt, Outcome: outcome}
	m.Runs = append(m.Runs, r)
	return r
}

func event(kind Kind, target string, at int64) *Event {
	return &Event{Interval: seconds(at, at), Kind: kind, Target: target, Confirmed: true}
}

func (f *fixture) add(e *Event) { f.Events = append(f.Events, e) }

// violationCase is a change to the fixture that violates one rule.
type violationCase struct {
	want      Rule
	change    func(*fixture)
	permitted *Event // makes the changed history valid, unless it is nil
}

func TestCheck_ReportsViolationsUnlessAnEventPermitsThem(t *testing.T) {
	repeat := func(f *fixture) { addRun(f.second, 50, 1, protocol.Rejected) }
	redrive := func(f *fixture) { addRun(f.second, 50, 1, protocol.Rejected).Generation = 1 }
	checkCases(t, []violationCase{
		{Lost, func(f *fixture) { f.second.DeadLetters = nil }, event(Discard, "2", 50)},
		{Lost, func(f *fixture) { f.second.DeadLetters, f.second.Runs = nil, nil }, event(Purge, "q", 15)},
		{Lost, func(f *fixture) { f.second.DeadLetters = nil; f.add(event(Purge, "q", 5)) }, nil},
		{RefusedButStored, func(f *fixture) { f.first.ID, f.first.Code = "", protocol.CodeUnavailable }, nil},
		{StoredTwice, func(f *fixture) { f.second.Runs[0].MessageID = "3" }, nil},
		{StoredTwice, func(f *fixture) { f.second.DeadLetters = make([]protocol.DeadLetter, 2) }, nil},
		{Duplicate, func(f *fixture) { repeat(f); f.add(event(WorkerFault, "w", 48)) }, event(MeshFault, "", 44)},
		{Duplicate, repeat, event(WorkerFault, "w", 44)},
		{Duplicate, func(f *fixture) { repeat(f); f.add(event(MeshFault, "", 44)) }, event(WorkerStop, "w", 44)},
		{Duplicate, func(f *fixture) { repeat(f); f.Remote = true }, event(MeshFault, "", 44)},
		{WrongAttempt, func(f *fixture) { f.first.Runs[0].Outcome = protocol.Cancelled }, nil},
		{WrongAttempt, func(f *fixture) { f.MaxAttempts = 1 }, nil},
		{WrongAttempt, redrive, event(Redrive, "q", 47)},
		{Early, func(f *fixture) { f.Backoff++ }, event(Release, "q", 27)},
		{Early, func(f *fixture) { f.second.Due = time.Unix(41, 0) }, event(Release, "q", 27)},
		{HealthyDeadLetter, func(f *fixture) { f.second.Runs[0].Outcome = protocol.Failed }, nil},
		{Reordered, func(f *fixture) { f.second.Runs[0].Interval = seconds(26, 27) }, event(Purge, "q", 25)},
		{Overlap, func(f *fixture) { f.second.Publish, f.second.Runs[0].Interval = f.first.Publish, seconds(31, 32) }, event(WorkerFault, "w", 30)},
		{OverGroupLimit, func(f *fixture) {
			f.GroupConcurrency, f.first.Group, f.first.Tenant, f.second.Tenant, f.second.Runs[0].Interval = 1, "", "t", "t", seconds(31, 32)
		}, event(WorkerFault, "w", 30)},
		{IgnoredPause, func(f *fixture) { f.add(event(Pause, "q", 11)) }, event(Resume, "q", 15)},
		{IgnoredCancel, func(f *fixture) { f.add(event(Cancel, "2", 15)) }, event(WorkerFault, "w", 40)},
		{IgnoredClose, func(f *fixture) { f.add(event(Close, "e", 11)) }, nil},
		{FalseFinish, func(f *fixture) { f.add(event(Finished, "e", 37)) }, event(CancelExecution, "e", 36)},
	})
}

func TestCheck_StatusDependsOnRunsWithItsID(t *testing.T) {
	f := newFixture()
	f.Remote, f.second.Execution = true, ""
	f.add(event(MeshFault, "", 12))
	copied := addRun(f.second, 50, 1, protocol.Acknowledged)
	f.second.Observations = []Observation{{Interval: seconds(60, 60), State: protocol.MessageDead, IsLast: true}}
	f.wantRules(t, LostResult)
	copied.MessageID = "3"
	f.wantRules(t)
	f.second.Observations[0].State = protocol.MessageSucceeded
	f.wantRules(t, FalseStatus)
}

func TestCheck_ReportsViolationsOfExecutions(t *testing.T) {
	const succeeded, failed, cancelled = protocol.ExecutionSucceeded, protocol.ExecutionFailed, protocol.ExecutionCancelled
	checkCases(t, []violationCase{
		{Lost, func(f *fixture) { f.child(FollowUp) }, event(CancelExecution, "e", 34)},
		{StoredTwice, func(f *fixture) {
			f.Remote, f.child(FollowUp, 50, 60).Runs[1].MessageID = true, "copy"
			f.add(event(MeshFault, "", 35))
		}, nil},
		{WrongTotals, func(f *fixture) { f.Messages = f.Messages[:1]; f.status(succeeded, 50); f.add(event(Close, "e", 15)) }, nil},
		{DroppedButStored, func(f *fixture) { f.child(Dropped, 50) }, nil},
		{Reordered, func(f *fixture) { f.child(FollowUp, 60); f.child(FollowUp, 50) }, nil},
		{IgnoredPause, func(f *fixture) { f.child(FollowUp, 50); f.add(event(Pause, "e", 34)) }, event(Resume, "e", 49)},
		{FalseFinish, func(f *fixture) { f.child(FollowUp, 50); f.add(event(Finished, "e", 47)) }, nil},
		{RefusedHandler, func(f *fixture) { f.child(Handler).Code = protocol.CodeExecutionClosed }, event(WorkerFault, "w", 31)},
		{FalseOutcome, func(f *fixture) { f.status(failed, 50) }, event(Close, "e", 15)},
		{FalseOutcome, func(f *fixture) { f.status(succeeded, 50); f.add(event(Close, "e", 15)) }, nil},
		{FalseOutcome, func(f *fixture) { f.status(cancelled, 50) }, event(CancelExecution, "e", 49)},
		{FalseOutcome, func(f *fixture) { f.Outcomes = map[string]protocol.ExecutionState{"e": succeeded} }, nil},
		{RevertedState, func(f *fixture) { f.status(protocol.ExecutionRunning, 50); f.status(protocol.ExecutionOpen, 51) }, nil},
		{Lost, func(f *fixture) { f.final(50).Runs = nil }, nil},
		{EarlyFinal, func(f *fixture) { f.final(34) }, nil},
		{WrongEndJobs, func(f *fixture) { f.failWithJobs() }, nil},
		{WrongEndJobs, func(f *fixture) { f.failWithJobs(50, 51) }, event(Redrive, "e", 49)},
		{WrongEndJobs, func(f *fixture) { f.failWithJobs(50, 51); f.EndJobs[1].Sequence = 1; f.add(event(Redrive, "e", 49)) }, nil},
		{FalseOutcome, func(f *fixture) { f.failWithJobs(44) }, nil},
	})
}

// child adds a message from the handler of f.first, with an acknowledged run at each of the times.
func (f *fixture) child(source Source, starts ...int64) *Message {
	m := &Message{Execution: "e", Queue: "next", Group: "g", Source: source, Parent: f.first, Publish: seconds(10, 35)}
	for _, start := range starts {
		addRun(m, start, 1, protocol.Acknowledged)
	}
	f.Messages = append(f.Messages, m)
	return m
}

// final lets the execution succeed without f.second, with a final stage that runs at the given time.
func (f *fixture) final(start int64) *Message {
	f.add(event(Close, "e", 15))
	f.Messages, f.Outcomes = f.Messages[:1], map[string]protocol.ExecutionState{"e": protocol.ExecutionSucceeded}
	m := f.child(Closing, start)
	m.IsNamed = true
	return m
}

// failWithJobs ends the execution as failed, with an on_end job at each of the times.
func (f *fixture) failWithJobs(times ...int64) {
	f.add(event(Close, "e", 15))
	f.add(event(NameEndJob, "e", 15))
	f.Outcomes = map[string]protocol.ExecutionState{"e": protocol.ExecutionFailed}
	for i, at := range times {
		end := protocol.RunEnd{ID: "e", Outcome: protocol.ExecutionFailed, Reason: protocol.EndFailedItems, Sequence: int64(i + 1)}
		f.EndJobs = append(f.EndJobs, EndJob{RunEnd: end, At: time.Unix(at, 0), MessageID: strconv.Itoa(i)})
	}
}

func (f *fixture) status(state protocol.ExecutionState, at int64) {
	f.add(&Event{Interval: seconds(at, at), Kind: Status, Target: "e", State: state})
}

func checkCases(t *testing.T, cases []violationCase) {
	t.Helper()
	for _, c := range cases {
		t.Run(string(c.want), func(t *testing.T) {
			f := newFixture()
			f.wantRules(t)
			c.change(f)
			f.wantRules(t, c.want)
			if c.permitted != nil {
				f.add(c.permitted)
				f.wantRules(t)
			}
		})
	}
}

func (f *fixture) wantRules(t *testing.T, want ...Rule) {
	t.Helper()
	if got := f.Check(); !slices.EqualFunc(got, want, func(v Violation, r Rule) bool { return v.Rule == r }) {
		t.Errorf("got the violations %v, want %q", got, want)
	}
}
