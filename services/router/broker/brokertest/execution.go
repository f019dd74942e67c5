package brokertest

import (
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// close closes an execution (one run of a pipeline), so that its queues reject publishes. If purge
// is set, its messages are discarded too.
func (s *suite) close(execution string, purge bool) wire.Execution {
	s.Helper()
	return mustRequest[wire.Execution](s, wire.OpExecutionClose.Subject, wire.ExecutionCloseRequest{Execution: execution, Purge: purge})
}

// expectClosed checks that a publish to a route fails with EXECUTION_CLOSED.
func (s *suite) expectClosed(execution, route string, headers ...string) {
	s.Helper()
	_, refused := s.tryPublish(clientwire.PublishQueueSubject(execution, route), []byte("late"), pairs(headers))
	if refused == nil || refused.Code != protocol.CodeExecutionClosed {
		s.Errorf("publishing to %s of %s: got %v, want %s", route, execution, refused, protocol.CodeExecutionClosed)
	}
}

// awaitDeleted waits until a closed execution has no queues left, and checks that it has no
// subscriptions.
func (s *suite) awaitDeleted(execution string) {
	s.Helper()
	for _, subject := range queueSubjects {
		s.eventually("no queue of "+execution+" on "+subject, func() bool {
			return len(s.queues(subject, wire.QueuesRequest{Execution: execution})) == 0
		})
	}
	subscriptions := mustRequest[wire.SubscriptionsPage](s, wire.OpSubscription.Subject, wire.SubscriptionsRequest{Execution: execution})
	equal(s, "subscriptions", len(subscriptions.Subscriptions), 0)
}

// executionClosed checks that a closed execution rejects publishes and redrives, still delivers and
// retries its backlog, and is deleted once it is empty.
func (s *suite) executionClosed() {
	spec := s.on("r")
	spec.MaxRetries, spec.BackoffMs = 2, 300
	w := s.worker(spec)
	s.publish("r", []byte("running"))
	running := w.next()
	s.publish("r", []byte("retried"))
	w.next().end(protocol.Failed)
	s.publish("dead", nil)
	dying := s.worker(s.on("dead")).next()
	dying.end(protocol.Rejected)
	deadLetter := s.awaitDeadLetters("dead", 1)[0]

	closed := s.close(s.execution, false)
	if closed.State != wire.ExecutionClosed || closed.Remaining < 3 {
		s.Errorf("closing an execution with three messages: got %+v", closed)
	}
	s.expectClosed(s.execution, "r")
	s.expectClosed(s.execution, "new")
	s.expectClosed(s.execution, "r", protocol.HeaderDelayMs, "1")
	running.end(protocol.Acknowledged)
	d := w.next()
	equal(s, "message", string(d.Data), "retried")
	equal(s, "attempt", d.attempt(), 2)
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)

	for _, q := range []wire.DLQOpRequest{{MessageID: deadLetter.MessageID}, {Queue: deadLetter.Queue}} {
		_, err := request[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, q)
		if protocol.CodeOf(err) != protocol.CodeExecutionClosed {
			s.Errorf("redriving %+v: got %v, want %s", q, err, protocol.CodeExecutionClosed)
		}
	}
	equal(s, "dead letters", len(s.deadLetters(s.execution, "dead")), 1)
	equal(s, "discarded", mustRequest[wire.DLQOpReply](s, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: deadLetter.Queue}).Count, 1)
	s.eventually("the execution to be deleted", func() bool { return s.close(s.execution, false).State == wire.ExecutionDeleted })
	s.awaitDeleted(s.execution)
	s.expectClosed(s.execution, "r")
}

// executionPurged checks that a purge drops ready, delayed, scheduled, dead and in-flight messages,
// and that a late outcome has no effect.
func (s *suite) executionPurged() {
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
	purged := s.close(s.execution, true)
	equal(s, "left", purged.Remaining, 0)
	running.end(protocol.Acknowledged)
	s.eventually("the execution to be deleted", func() bool { return s.close(s.execution, true).State == wire.ExecutionDeleted })
	s.awaitDeleted(s.execution)
	s.expectClosed(s.execution, "r")
	s.consistently("no delivery after the purge", func() bool { return len(w.deliveries) == 0 })
}

// executionReopened checks that a reopened execution accepts messages and delivers them to its
// existing workers.
func (s *suite) executionReopened() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("before"))
	w.next().end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
	s.close(s.execution, false)
	s.eventually("the execution to be deleted", func() bool { return s.close(s.execution, false).State == wire.ExecutionDeleted })
	mustRequest[protocol.Empty](s, wire.OpExecutionReopen.Subject, wire.ExecutionReopenRequest{Execution: s.execution})
	s.publish("r", []byte("after"))
	d := w.next()
	equal(s, "message", string(d.Data), "after")
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
	_, err := request[protocol.Empty](s, wire.OpExecutionReopen.Subject, wire.ExecutionReopenRequest{Execution: s.execution})
	equal(s, "reopened twice", protocol.CodeOf(err), protocol.CodeNotFound)
}

// executionSimilarIDs checks that closing an execution does not affect executions with similar IDs,
// and that invalid IDs are rejected.
func (s *suite) executionSimilarIDs() {
	id := "E" + nuid.Next()
	neighbours := []string{id[:len(id)-1], id + "x", id + "-", id + "_", "_" + id, longestExecutionID[:64-len(id)] + id}
	for _, other := range append(neighbours, id) {
		s.publishTo(other, "r", []byte("x"))
	}
	for _, bad := range []string{"*", ">", "", ".", id + "/r", id + ".r", id + "*", id + ".>", "a b", longestExecutionID + "x", "/queue/" + id, "ä"} {
		for _, purge := range []bool{false, true} {
			_, err := request[wire.Execution](s, wire.OpExecutionClose.Subject, wire.ExecutionCloseRequest{Execution: bad, Purge: purge})
			if protocol.CodeOf(err) != protocol.CodeInvalidName {
				s.Errorf("closing %q: got %v, want %s", bad, err, protocol.CodeInvalidName)
			}
		}
	}
	equal(s, "left", s.close(id, true).Remaining, 0)
	s.expectClosed(id, "r")
	for _, other := range neighbours {
		s.publishTo(other, "r", []byte("y"))
		s.wantReady(scope.ScopedName(other, "r"), 2)
	}
}

// closedOverRestart checks that closed executions stay closed after a restart.
func (s *suite) closedOverRestart() {
	s.publish("r", []byte("x"))
	s.publishTo(s.execution+"p", "r", []byte("y"))
	s.close(s.execution, false)
	s.close(s.execution+"p", true)
	s.Restart(s.T)
	s.expectClosed(s.execution, "r")
	s.expectClosed(s.execution, "new")
	s.expectClosed(s.execution+"p", "r")
	s.worker(s.on("r")).next().end(protocol.Acknowledged)
	s.eventually("the execution to be deleted", func() bool { return s.close(s.execution, false).State == wire.ExecutionDeleted })
	s.awaitDeleted(s.execution)
	s.awaitDeleted(s.execution + "p")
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
