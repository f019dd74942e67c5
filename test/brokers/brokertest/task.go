package brokertest

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// awaitTask waits until a task has completed.
func (s *suite) awaitTask(t wire.Task) wire.Task {
	s.Helper()
	s.eventually("the task to end", func() bool {
		t = mustRequest[wire.Task](s, wire.OpTaskShow.Subject, wire.TaskRequest{ID: t.ID})
		return t.State != wire.TaskRunning
	})
	if t.State != wire.TaskCompleted {
		s.Fatalf("got %+v, want a completed task", t)
	}
	return t
}

// wantRedriven acknowledges the next deliveries and checks that they are the redriven messages with
// the given numbers.
func (in *incident) wantRedriven(want ...int) {
	in.s.Helper()
	got := make([]int, len(want))
	for i := range got {
		d := in.worker.next()
		got[i] = slices.Index(in.ids, d.id())
		equal(in.s, "generation", d.Header.Get(protocol.HeaderGeneration), "1")
		d.end(protocol.Acknowledged)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		in.s.Fatalf("%s: got deliveries of the messages %v, want %v", in.queue, got, want)
	}
}

// selectiveTasks checks that tasks affect only the oldest selected dead letters, up to their limit,
// and that overlapping tasks redrive each one once.
func (in *incident) selectiveTasks(all wire.DLQSelector) {
	s := in.s
	start := func(subject, errorText string, limit int64) wire.Task {
		q := wire.TaskStartRequest{Selector: all, Limit: limit}
		q.Selector.Error = errorText
		return mustRequest[wire.Task](s, subject, q)
	}
	equal(s, "redriven", s.awaitTask(start(wire.OpTaskRedrive.Subject, "HTTP 429", 2)).Done, 2)
	in.wantRedriven(0, 3)
	equal(s, "discarded", s.awaitTask(start(wire.OpTaskDiscard.Subject, "HTTP 503", 2)).Done, 2)
	in.wantFound(all, 4, 5, 6, 7, 8, 9, 10, 11)

	first, second := start(wire.OpTaskRedrive.Subject, "HTTP 503", 6), start(wire.OpTaskRedrive.Subject, "HTTP 503", 6)
	equal(s, "redriven by two tasks", s.awaitTask(first).Done+s.awaitTask(second).Done, 6)
	in.wantRedriven(4, 5, 7, 8, 10, 11)
	q := s.settled(in.queue, 2)
	equal(s, "redriven counter", q.Counters[wire.CountRedriven], 8)
	equal(s, "discarded counter", q.Counters[wire.CountDiscarded], 2)
	equal(s, "acknowledged counter", q.Counters[wire.CountAcknowledged], 8)
	in.wantFound(all, 6, 9)
}
