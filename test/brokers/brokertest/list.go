package brokertest

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// list reads a message list of the test's named queue in pages of two, and returns it with the IDs in list order.
func (s *suite) list(state, function string) (all wire.MessagesPage, ids string) {
	s.Helper()
	var found []string
	for q := (wire.MessagesRequest{Queue: scope.JobsQueue(s.execution), State: state, Function: function, Limit: 2}); ; {
		page := mustRequest[wire.MessagesPage](s, wire.OpMessages.Subject, q)
		all.Messages, all.Incomplete = append(all.Messages, page.Messages...), append(all.Incomplete, page.Incomplete...)
		for _, m := range page.Messages {
			found = append(found, m.MessageID)
		}
		if q.After = page.Next; q.After == "" {
			return all, strings.Join(found, " ")
		}
	}
}

// enqueueAlternating enqueues five jobs that call f, g, f, g and f, and returns their IDs.
func (s *suite) enqueueAlternating() []string {
	s.Helper()
	ids := make([]string, 5)
	for i := range ids {
		ids[i] = s.enqueue([]string{"f", "g"}[i%2], "1").MessageID
	}
	return ids
}

// expectListed waits until a list has exactly the given messages, in any order, and its function g the odd ones.
func (s *suite) expectListed(state string, ids []string) wire.MessagesPage {
	s.Helper()
	var page wire.MessagesPage
	has := func(function string, want ...string) bool {
		var got string
		page, got = s.list(state, function)
		return len(page.Incomplete) == 0 && slices.Equal(slices.Sorted(strings.FieldsSeq(got)), slices.Sorted(slices.Values(want)))
	}
	s.eventually("the "+state+" jobs to be listed", func() bool { return has("g", ids[1], ids[3]) && has("", ids...) })
	for _, m := range page.Messages {
		equal(s, "function and state", m.Function+" "+m.State, []string{"f", "g"}[slices.Index(ids, m.MessageID)%2]+" "+state)
	}
	return page
}

// listReadyAndRunning finds jobs before and during their delivery, and cancels one by its listed ID.
func (s *suite) listReadyAndRunning() {
	s.define(`{}`)
	ids := s.enqueueAlternating()
	s.wantReady(scope.JobsQueue(s.execution), 5)
	if !s.Capabilities.ReadyAdmin {
		page, err := request[wire.MessagesPage](s, wire.OpMessages.Subject, wire.MessagesRequest{Queue: scope.JobsQueue(s.execution), State: wire.StateReady})
		isRefused := protocol.CodeOf(err) == protocol.CodeUnsupported
		if !isRefused && len(page.Incomplete) == 0 && len(page.Messages) != len(ids) { // the router may have prefetched some jobs
			s.Errorf("got %+v, %v; want UNSUPPORTED, a list that is marked as incomplete, or all jobs", page, err)
		}
	} else {
		s.eventually("the ready jobs in order", func() bool { _, got := s.list(wire.StateReady, ""); return got == strings.Join(ids, " ") })
		s.expectListed(wire.StateReady, ids)
	}
	w := s.jobWorker("f", "g")
	for range ids {
		w.next()
	}
	running := s.expectListed(wire.StateRunning, ids).Messages
	if m := running[0]; m.Worker == "" || m.WorkerID == "" || m.StartedAt.IsZero() || m.Attempt != 1 || m.Recovered {
		s.Errorf("got %+v, want attempt 1 with its worker and start", m)
	}
	q := wire.MessagesRequest{Queue: scope.JobsQueue(s.execution), State: wire.StateRunning, Limit: 1, Load: true}
	equal(s, "load", fmt.Sprint(mustRequest[wire.MessagesPage](s, wire.OpMessages.Subject, q).Load),
		fmt.Sprint([]wire.WorkerLoad{{WorkerID: running[0].WorkerID, Function: "f", Running: 3}, {WorkerID: running[0].WorkerID, Function: "g", Running: 2}}))
	s.cancel(running[0].MessageID, 0, 1)
	page, _ := s.list(wire.StateRunning, "")
	equal(s, "running after the cancellation", len(page.Messages), 4)
}

// listDelayed lists jobs that wait for a retry.
func (s *suite) listDelayed() {
	if s.hasFixedDelay() {
		s.define(`{"max_retries":2}`)
	} else {
		s.define(`{"max_retries":2,"backoff_ms":600000}`)
	}
	w, ids := s.jobWorker("f", "g"), s.enqueueAlternating()
	first := make([]delivery, len(ids))
	for i := range first { // all are received before any fails, because a retry can precede a first attempt
		first[i] = w.next()
	}
	for _, d := range first {
		d.endWith(protocol.Failed, "refused"+clientwire.StackSeparator+"at connect")
	}
	if !s.Capabilities.DelayedAdmin { // a broker with a fixed delay soon delivers the retries again
		s.eventually("the list to be refused", func() bool {
			_, err := request[wire.MessagesPage](s, wire.OpMessages.Subject, wire.MessagesRequest{Queue: scope.JobsQueue(s.execution), State: wire.StateDelayed})
			return protocol.CodeOf(err) == protocol.CodeUnsupported || len(w.deliveries) == len(ids)
		})
		return
	}
	m := s.expectListed(wire.StateDelayed, ids).Messages[0]
	equal(s, "attempt and error", fmt.Sprint(m.Attempt, " ", m.Error), "2 refused")
}

// deadLettersKeepStackAndFunction checks that a cause depends on the function and not on the stack.
func (s *suite) deadLettersKeepStackAndFunction() {
	s.define(`{"max_retries":2,"backoff_ms":10}`)
	w, ids := s.jobWorker("f", "g"), s.enqueueAlternating()
	for i := range 2 * len(ids) {
		w.next().endWith(protocol.Failed, "refused"+clientwire.StackSeparator+"at connect\nat "+strings.Repeat("z", i+1))
	}
	s.expectListed(wire.StateDead, ids)
	l := mustRequest[protocol.DeadLetter](s, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: ids[1]})
	if l.Error != "refused" || !strings.HasPrefix(l.Stack, "at connect\nat z") || !strings.HasSuffix(l.Stack, "z") || l.Function != "g" {
		s.Errorf("got %+v, want the error, its stack and the function g", l)
	}
	for cause, want := range map[string]string{"": "3 f refused;2 g refused;", l.Cause: "2 g refused;"} {
		q := wire.DLQCausesRequest{Selector: wire.DLQSelector{Queue: scope.JobsQueue(s.execution), Cause: cause}}
		reply, err := triage.CollectCauses(s.Context(), q, func(_ context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
			return request[wire.DLQCausesReply](s, wire.OpDLQCauses.Subject, q)
		})
		var got strings.Builder
		for _, c := range reply.Causes {
			fmt.Fprintf(&got, "%d %s %s;", c.Count, c.Function, c.Pattern)
		}
		if err != nil || got.String() != want {
			s.Errorf("got the causes %q and %v, want %q", &got, err, want)
		}
	}
}
