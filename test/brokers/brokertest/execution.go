package brokertest

import (
	"reflect"
	"time"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// closeExecution closes the test's execution. final may be nil.
func (s *suite) closeExecution(final *protocol.StageMessage) protocol.ExecutionStatus {
	s.Helper()
	return s.closeWith(clientwire.Ending{Final: final})
}

func (s *suite) cancelExecution(execution string) {
	s.Helper()
	status := registryRequest[protocol.ExecutionStatus](s, clientwire.SubjectExecutionCancel+execution, clientwire.ExecutionCancelRequest{})
	equal(s, "state after cancelling", status.State, protocol.ExecutionCancelled)
}

// awaitState waits until the test's execution has finished, and checks its state.
func (s *suite) awaitState(want protocol.ExecutionState, dead int64) protocol.ExecutionStatus {
	s.Helper()
	status := s.awaitFinished(dead)
	equal(s, "state", status.State, want)
	return status
}

// expect returns the next delivery, which must have the given payload.
func (w *worker) expect(payload string) delivery {
	w.s.Helper()
	d := w.next()
	if string(d.Data) != payload {
		w.s.Fatalf("got a delivery of %q, want %q", d.Data, payload)
	}
	return d
}

func (w *worker) expectNothing(when string) {
	w.s.Helper()
	w.s.consistently("no delivery "+when, func() bool { return len(w.deliveries) == 0 })
}

// applyToDeadLetter redrives or discards the only dead letter of the test's execution.
func (s *suite) applyToDeadLetter(subject string) {
	s.Helper()
	equal(s, "dead letters changed by "+subject, s.deadLetterOp(subject, wire.DLQOpRequest{Execution: s.execution}), 1)
}

// expectClosed checks that a publish to a route fails with EXECUTION_CLOSED.
func (s *suite) expectClosed(execution, route string, headers ...string) {
	s.Helper()
	_, refused := s.tryPublish(clientwire.PublishQueueSubject(execution, route), []byte("late"), pairs(headers))
	if refused == nil || refused.Code != protocol.CodeExecutionClosed {
		s.Errorf("publishing to %s of %s: got %v, want %s", route, execution, refused, protocol.CodeExecutionClosed)
	}
}

// awaitDeleted waits until no service lists a queue of an execution.
func (s *suite) awaitDeleted(execution string) {
	s.Helper()
	for _, subject := range queueSubjects {
		s.eventually("no queue of "+execution+" on "+subject, func() bool {
			return len(s.queues(subject, wire.QueuesRequest{Execution: execution})) == 0
		})
	}
}

// executionClosed checks that a closed execution refuses outside publishes, while retries and the publishes of
// running handlers continue.
func (s *suite) executionClosed() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("parent"))
	first := w.next()
	closed := s.closeExecution(nil)
	if closed.State != protocol.ExecutionRunning || closed.Finished || closed.InFlight != 1 {
		s.Errorf("got %+v, want a running execution with one message in flight", closed)
	}
	s.expectClosed(s.execution, "r")
	s.expectClosed(s.execution, "new")
	s.expectClosed(s.execution, "r", protocol.HeaderDelayMs, "1")
	s.expectClosed(s.execution, "r", clientwire.HeaderParent, "forged")

	first.end(protocol.Failed)
	retry := w.expect("parent")
	equal(s, "attempt", retry.attempt(), 2)
	s.expectClosed(s.execution, "r", clientwire.HeaderParent, first.token())
	s.publish("r", []byte("child"), clientwire.HeaderParent, retry.token())
	retry.end(protocol.Acknowledged)
	child := w.expect("child")
	equal(s, "parent header in a delivery", child.Header.Get(clientwire.HeaderParent), "")
	equal(s, "time of closing after a repetition", s.closeExecution(nil).ClosedAt, closed.ClosedAt)
	child.end(protocol.Acknowledged)

	s.awaitDeleted(s.execution)
	s.awaitState(protocol.ExecutionSucceeded, 0)
	s.expectClosed(s.execution, "r")
	_, err := request[protocol.ExecutionStatus](s, clientwire.SubjectExecutionCancel+s.execution, protocol.Empty{})
	equal(s, "cancelling after the success", protocol.CodeOf(err), protocol.CodeConflict)
}

func (d delivery) token() string {
	_, token, _ := clientwire.SplitOutcome(d.Reply)
	return token
}

// executionRepeatsReceipt checks that the repetition of a stored publish is not reported as refused after a close.
func (s *suite) executionRepeatsReceipt() {
	id := s.publish("r", nil, protocol.HeaderDedup, "stored").MessageID
	repeat := func(when string) {
		if ack := s.publish("r", nil, protocol.HeaderDedup, "stored"); !ack.Duplicate || ack.MessageID != id {
			s.Errorf("%s: got %+v, want a duplicate of %s", when, ack, id)
		}
		s.expectClosed(s.execution, "r", protocol.HeaderDedup, "new")
	}
	s.closeExecution(nil)
	repeat("after the close")
	s.worker(s.on("r")).next().end(protocol.Acknowledged)
	s.awaitDeleted(s.execution)
	repeat("after the end")
	s.awaitDeleted(s.execution)
	equal(s, "published", s.awaitState(protocol.ExecutionSucceeded, 0).Published, 1)
}

// failExecution closes the test's execution, rejects its only message, and returns the worker of route "r".
func (s *suite) failExecution(final *protocol.StageMessage) *worker {
	s.Helper()
	w := s.worker(s.on("r"))
	s.publish("r", []byte("work"))
	s.closeExecution(final)
	w.expect("work").end(protocol.Rejected)
	return w
}

// executionRedriven checks that a redrive resumes a failed execution.
func (s *suite) executionRedriven() {
	w := s.failExecution(nil)
	s.awaitState(protocol.ExecutionFailed, 1)
	s.expectClosed(s.execution, "r")
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	d := w.expect("work")
	if status := s.status(); status.State != protocol.ExecutionRunning || status.Finished || !status.EndedAt.IsZero() {
		s.Errorf("after the redrive: got %+v, want a running execution", status)
	}
	d.emit(followUp("r", "next"))
	w.expect("next").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
	s.awaitDeleted(s.execution)
}

// executionAbandoned checks that discarding the dead letters of a failed execution does not make it succeed.
func (s *suite) executionAbandoned() {
	w := s.failExecution(finalOn("r"))
	s.awaitState(protocol.ExecutionFailed, 1)
	s.applyToDeadLetter(wire.OpDLQDiscard.Subject)
	equal(s, "abandoned", s.awaitState(protocol.ExecutionFailed, 0).Abandoned, true)
	equal(s, "deliveries of the final stage", len(w.deliveries), 0)
	s.skipItems("")
	w.expect(finalPayload).end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// executionAbandonedWhileOpen checks that a dead letter counts even if it is discarded before the close.
func (s *suite) executionAbandonedWhileOpen() {
	s.rejectOne(s.worker(s.on("r")), 1, nil)
	s.applyToDeadLetter(wire.OpDLQDiscard.Subject)
	s.closeExecution(nil)
	s.awaitState(protocol.ExecutionFailed, 0)
}

// executionDelayCancelled checks that a closed execution ends when the retry service discards its last message.
func (s *suite) executionDelayCancelled() {
	s.publish("r", nil, protocol.HeaderDelayMs, "3600000")
	s.await("r", "the message to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InHandover == 0 })
	equal(s, "state", s.closeExecution(nil).State, protocol.ExecutionRunning)
	equal(s, "cancelled", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Execution: s.execution}).Count, 1)
	equal(s, "failed items", s.awaitState(protocol.ExecutionFailed, 0).Failed, 1)
	s.skipItems("")
	s.awaitDeleted(s.execution)
	equal(s, "discarded", s.awaitState(protocol.ExecutionSucceeded, 0).Discarded, 1)
}

// executionPaused checks that a pause covers a route that gets its queue later.
func (s *suite) executionPaused() {
	s.publish("first", nil)
	running := s.worker(s.on("first")).next()
	s.setPaused(wire.OpQueuePause.Subject, wire.QueuePauseRequest{Execution: s.execution}, 1)
	w := s.worker(s.inAllExecutions())
	running.emit(followUp(s.execution, "later"))
	s.awaitWarning("is paused")
	equal(s, "paused", s.status().Paused, true)
	w.expectNothing("during the pause")
	s.setPaused(wire.OpQueueResume.Subject, wire.QueuePauseRequest{Execution: s.execution}, 2)
	w.expect("later").end(protocol.Acknowledged)
	equal(s, "paused after resuming", s.awaitState(protocol.ExecutionOpen, 0).Paused, false)
}

// executionSummary checks the status of an execution whose queues are deleted.
func (s *suite) executionSummary() {
	w := s.worker(s.on("a"), s.on("b"), s.on("unused"))
	s.publish("a", nil)
	s.closeExecution(nil)
	w.next().end(protocol.Failed)
	w.next().emit(followUp("b", ""), followUp("b", ""))
	w.next().end(protocol.Acknowledged)
	w.next().end(protocol.Acknowledged)
	s.awaitDeleted(s.execution)

	got := s.awaitState(protocol.ExecutionSucceeded, 0)
	equal(s, "totals", got.ExecutionCounts, protocol.ExecutionCounts{Published: 3, Acknowledged: 3, FailedAttempts: 1})
	want := []protocol.RouteStatus{
		{Route: "a", Published: 1, Acknowledged: 1, FailedAttempts: 1, Next: []string{"b"}},
		{Route: "b", Published: 2, Acknowledged: 2},
	}
	for i := range got.Routes {
		r := &got.Routes[i]
		equal(s, "route "+r.Route+" finished before its start", r.LastFinishedAt.Before(r.FirstStartedAt), false)
		r.FirstStartedAt, r.LastFinishedAt, r.HandlerMs = time.Time{}, time.Time{}, 0
	}
	if !reflect.DeepEqual(got.Routes, want) {
		s.Errorf("routes: got %+v, want %+v", got.Routes, want)
	}
	if got.StartedAt.IsZero() || got.ClosedAt.Before(got.StartedAt) || got.EndedAt.Before(got.ClosedAt) {
		s.Errorf("got %+v, want a start, a close and an end in this order", got)
	}
}

// executionCancelled checks that a cancellation drops ready, delayed, scheduled, dead and in-flight messages,
// and that a late outcome has no effect.
func (s *suite) executionCancelled() {
	spec := s.on("r")
	one := 1
	spec.Concurrency, spec.BackoffMs = &one, 3_600_000
	w := s.worker(spec)
	s.publish("r", []byte("waits"))
	w.next().end(protocol.Failed)
	s.await("r", "the retry to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
	s.publish("r", nil, protocol.HeaderDelayMs, "3600000")
	s.publish("r", []byte("dead"))
	w.next().end(protocol.Rejected)
	s.awaitDeadLetters("r", 1)
	s.publish("r", []byte("running"))
	running := w.next()
	for range 5 {
		s.publish("r", []byte("ready"))
	}
	s.cancelExecution(s.execution)
	s.expectClosed(s.execution, "r", clientwire.HeaderParent, running.token())
	running.emit(followUp("r", "late"))
	s.eventually("the messages to be deleted", func() bool { return !s.status().DeletionPending })
	s.awaitDeleted(s.execution)
	s.cancelExecution(s.execution)
	equal(s, "state after closing", s.closeExecution(nil).State, protocol.ExecutionCancelled)
	equal(s, "acknowledged", s.awaitState(protocol.ExecutionCancelled, 0).Acknowledged, 0)
	w.expectNothing("after the cancellation")
}

// executionSimilarIDs checks that closing an execution does not affect executions with similar IDs,
// and that invalid IDs are rejected.
func (s *suite) executionSimilarIDs() {
	id := "E" + nuid.Next()
	neighbours := []string{id[:len(id)-1], id + "x", id + "-", id + "_", "_" + id, longestExecutionID[:64-len(id)] + id}
	for _, other := range append(neighbours, id) {
		s.publishTo(other, "r", []byte("x"))
	}
	for _, bad := range []string{"*", id + "/r", id + "*", longestExecutionID + "x", "/queue/" + id, "ä"} {
		for _, prefix := range []string{clientwire.SubjectExecutionClose, clientwire.SubjectExecutionCancel} {
			_, err := request[protocol.ExecutionStatus](s, prefix+bad, protocol.Empty{})
			if protocol.CodeOf(err) != protocol.CodeInvalidName {
				s.Errorf("closing %q: got %v, want %s", bad, err, protocol.CodeInvalidName)
			}
		}
	}
	s.cancelExecution(id)
	s.expectClosed(id, "r")
	for _, other := range neighbours {
		s.publishTo(other, "r", []byte("y"))
		s.wantReady(scope.ScopedName(other, "r"), 2)
	}
}

// closedOverRestart checks that a failed execution keeps its state and its final stage over a restart, and
// that a cancelled one stays closed.
func (s *suite) closedOverRestart() {
	w := s.failExecution(finalOn("r"))
	failed := s.awaitState(protocol.ExecutionFailed, 1)
	s.publishTo(s.execution+"p", "r", []byte("y"))
	s.cancelExecution(s.execution + "p")
	s.Restart(s.T)
	s.expectClosed(s.execution, "r")
	s.expectClosed(s.execution, "new")
	s.expectClosed(s.execution+"p", "r")
	equal(s, "end", s.awaitState(protocol.ExecutionFailed, 1).EndedAt, failed.EndedAt)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expect("work").end(protocol.Acknowledged)
	w.expect(finalPayload).end(protocol.Acknowledged)
	s.awaitDeleted(s.execution)
	s.awaitDeleted(s.execution + "p")
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// deadLettersByApplication checks that a selector's applications hide the dead letters of all others, even in the same
// execution or when the selector names them.
func (s *suite) deadLettersByApplication() {
	own := wire.Applications{s.execution}
	var other string
	for _, route := range []string{s.execution + ".r", "other.r"} {
		other = s.publish(route, []byte(route)).MessageID
		s.worker(s.on(route)).next().end(protocol.Rejected)
		s.awaitDeadLetters(route, 1)
	}
	for _, execution := range []string{"", s.execution} {
		selector := wire.DLQSelector{Execution: execution, Applications: own}
		equal(s, "listed", s.listDeadLetters(wire.DLQListRequest{Execution: execution, Applications: own}).Total, 1)
		equal(s, "found", len(s.search(wire.DLQSearchRequest{Selector: selector})), 1)
		equal(s, "grouped", s.causes(selector).Total, 1)
	}
	equal(s, "shown", protocol.CodeOf(expectError[protocol.DeadLetter](s, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: other, Applications: own})), protocol.CodeNotFound)
	equal(s, "discarded by id", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{MessageID: other, Applications: own}), 0)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{All: true, Applications: own}), 1)
	equal(s, "left", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Execution: s.execution}), 1)
}

// deadLettersByExecution checks that listing or discarding dead letters by execution ID covers all
// routes of that execution and no other execution.
func (s *suite) deadLettersByExecution() {
	for _, route := range []string{"a", "b"} {
		s.publish(route, []byte(route))
		s.worker(s.on(route)).next().end(protocol.Rejected)
		s.awaitDeadLetters(route, 1)
	}
	other := s.execution + "-other"
	equal(s, "listed for another execution", s.listDeadLetters(wire.DLQListRequest{Execution: other}).Total, 0)
	equal(s, "discarded for another execution", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Execution: other}), 0)
	equal(s, "listed", len(s.listDeadLetters(wire.DLQListRequest{Execution: s.execution}).DeadLetters), 2)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Execution: s.execution}), 2)
}
