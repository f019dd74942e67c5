package brokertest

import (
	"slices"
	"strings"
	"time"
	"uuid"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// skipItems skips the given failed items, or all if there are none, and checks the code of the reply.
func (s *suite) skipItems(want protocol.Code, ids ...string) {
	s.Helper()
	_, err := request[protocol.ExecutionStatus](s, clientwire.SubjectExecutionSkip+s.execution, clientwire.ExecutionSkipRequest{MessageIDs: ids, All: len(ids) == 0})
	if protocol.CodeOf(err) != want || want == "" && err != nil {
		s.Fatalf("skipping %v: got %v, want the code %q", ids, err, want)
	}
}

func (s *suite) wantItems(status protocol.ExecutionStatus, failed, skipped int64, first protocol.FailedItem) {
	s.Helper()
	if status.Failed != failed || status.Skipped != skipped || len(status.Failures) == 0 || status.Failures[0] != first {
		s.Errorf("got %+v, want %d failed and %d skipped items, beginning with %+v", status, failed, skipped, first)
	}
}

func (s *suite) wantRedriveRefused(id string) {
	s.Helper()
	equal(s, "skipped", mustRequest[protocol.DeadLetter](s, wire.OpDLQShow.Subject, wire.DLQShowRequest{MessageID: id}).Skipped, true)
	for _, q := range []wire.DLQOpRequest{{MessageID: id}, {Execution: s.execution}} {
		_, err := request[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, q)
		equal(s, "error of the redrive", protocol.CodeOf(err), protocol.CodeConflict)
	}
}

// startWithFinal starts the test's execution with one message of the group "g" for each payload, and the final stage "final".
func (s *suite) startWithFinal(payloads ...string) {
	s.Helper()
	q := startRequest{Final: finalOn("final")}
	for _, payload := range payloads {
		q.Input = append(q.Input, protocol.StageMessage{Route: "r", Data: []byte(payload), Headers: map[string]string{protocol.HeaderGroup: "g"}})
	}
	s.sendStart(q)
}

// skipIsFinal checks a skipped dead letter before and after the success of its execution.
func (s *suite) skipIsFinal() {
	w := s.worker(s.on("r"))
	id := s.publish("r", nil).MessageID
	s.closeExecution(finalOn("r"))
	s.skipItems(protocol.CodeConflict, id)
	w.next().endWith(protocol.Rejected, "corrupt page")
	item := protocol.FailedItem{MessageID: id, Route: "r", Kind: protocol.FailureDead, Error: "corrupt page"}
	failed := s.awaitState(protocol.ExecutionFailed, 1)
	equal(s, "time to resume", failed.ResumableUntil.Sub(failed.EndedAt), 7*24*time.Hour)
	equal(s, "reason", failed.Reason, protocol.EndFailedItems)
	equal(s, "cause", failed.Cause, "an item of stage r failed: corrupt page")
	s.skipItems(protocol.CodeConflict, id, uuid.NewV4().String())
	s.wantItems(s.status(), 1, 0, item)

	s.skipItems("", id, id)
	final := w.expect(finalPayload)
	equal(s, "skipped items", final.Header.Get(clientwire.HeaderSkipped), "1")
	s.skipItems("", id)
	s.wantRedriveRefused(id)
	final.end(protocol.Acknowledged)
	item.Skipped = true
	s.wantItems(s.awaitState(protocol.ExecutionSucceeded, 0), 0, 1, item)
	s.skipItems("", id)
	s.wantRedriveRefused(id)
	s.applyToDeadLetter(wire.OpDLQDiscard.Subject)
	s.awaitDeleted(s.execution)
}

// skipRacesRedrive checks that each item is either skipped or handled.
func (s *suite) skipRacesRedrive() {
	const n = 20
	w := s.worker(s.on("r"))
	for range n {
		s.publish("r", nil)
		w.next().endWith(protocol.Rejected, "corrupt page")
	}
	s.awaitFinished(n)
	w.each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	for _, letter := range s.awaitDeadLetters("r", n) {
		_, err := request[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: letter.MessageID})
		equal(s, "error of the redrive", err, nil)
		_, err = request[protocol.ExecutionStatus](s, clientwire.SubjectExecutionSkip+s.execution, clientwire.ExecutionSkipRequest{MessageIDs: []string{letter.MessageID}})
		if err != nil && protocol.CodeOf(err) != protocol.CodeConflict {
			s.Errorf("skipping: got %v, want success or %s", err, protocol.CodeConflict)
		}
	}
	s.closeExecution(nil)
	status := s.awaitState(protocol.ExecutionSucceeded, 0)
	equal(s, "acknowledged and skipped items", status.Acknowledged+status.Skipped, n)
	for _, letter := range s.awaitDeadLetters("r", int(status.Skipped)) {
		if !letter.Skipped || letter.Error != "corrupt page" {
			s.Errorf("got %+v, want a skipped dead letter with its first error", letter)
		}
	}
}

// finalIsNeverSkipped checks that only a redrive helps a final stage, even if its route has a budget and a success.
func (s *suite) finalIsNeverSkipped() {
	w := s.worker(withBudget(s.on("r"), 5))
	s.sendStart(startRequest{Input: inputOf("work"), Final: finalOn("r")})
	w.expect("work").end(protocol.Acknowledged)
	final := w.expect(finalPayload)
	final.endWith(protocol.Rejected, "broken")
	s.awaitState(protocol.ExecutionFailed, 1)
	s.skipItems(protocol.CodeConflict, final.id())
	s.skipItems("")
	equal(s, "cause", s.awaitState(protocol.ExecutionFailed, 1).Cause, "the final stage r failed: broken")
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expect(finalPayload).end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// droppedItemsFail checks that expired, cancelled and purged messages are failed items, and a replaced one is not.
func (s *suite) droppedItemsFail() {
	if s.Broker != protocol.BrokerBuiltin {
		s.worker(s.on("expired")) // a message on a remote broker expires when the router receives it
	}
	s.publish("expired", nil, protocol.HeaderExpiresAt, "1970-01-01T00:00:01Z")
	cancel := wire.CancelRequest{MessageID: s.publish("cancelled", nil).MessageID, Queue: scope.ScopedName(s.execution, "cancelled")}
	if !s.Capabilities.ReadyAdmin {
		running := s.worker(s.on("cancelled")).next()
		mustRequest[wire.CancelReply](s, wire.OpCancel.Subject, cancel)
		running.end(protocol.Cancelled)
	} else {
		s.wantReady(cancel.Queue, 1)
		mustRequest[wire.CancelReply](s, wire.OpCancel.Subject, cancel)
	}
	s.publish("cancelled-by-purge", nil)
	s.publish("cancelled-by-purge", nil, protocol.HeaderDelayMs, "3600000")
	q := s.await("cancelled-by-purge", "the delay", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InHandover == 0 })
	mustRequest[wire.QueuePurgeReply](s, wire.OpQueuePurge.Subject, wire.QueuePurgeRequest{Queue: q.Queue, Delayed: true})
	if s.Capabilities.UniqueKeys {
		for _, payload := range []string{"old", "new"} {
			s.publish("r", []byte(payload), protocol.HeaderUniqueKey, "k", protocol.HeaderUniqueReplace, "true")
		}
	} else {
		s.publish("r", []byte("new"))
	}
	s.closeExecution(finalOn("r"))
	w := s.worker(s.on("r"))
	w.expect("new").end(protocol.Acknowledged)
	status := s.awaitState(protocol.ExecutionFailed, 0)
	equal(s, "failed and listed items", [2]int{int(status.Failed), len(status.Failures)}, [2]int{4, 4})
	for _, f := range status.Failures {
		equal(s, "kind of the failure", string(f.Kind), strings.TrimSuffix(f.Route, "-by-purge"))
	}
	s.skipItems("")
	w.expect(finalPayload).end(protocol.Acknowledged)
	equal(s, "skipped", s.awaitState(protocol.ExecutionSucceeded, 0).Skipped, 4)
}

// blockedExecutionOverRestart checks that an execution fails if its only work is behind a dead letter, and that a skip
// unblocks that work.
func (s *suite) blockedExecutionOverRestart() {
	spec := s.fifo("r")
	spec.OnDeadLetter = protocol.DeadLetterBlock
	w := s.worker(spec)
	id := s.publish("r", []byte("a"), protocol.HeaderGroup, "g").MessageID
	s.publish("r", []byte("b"), protocol.HeaderGroup, "g")
	s.closeExecution(nil)
	w.expect("a").endWith(protocol.Rejected, "corrupt page")
	before := s.awaitState(protocol.ExecutionFailed, 1)
	s.Restart(s.T)
	after := s.awaitState(protocol.ExecutionFailed, 1)
	equal(s, "end", after.EndedAt, before.EndedAt)
	s.wantItems(after, 1, 0, protocol.FailedItem{MessageID: id, Route: "r", Kind: protocol.FailureDead, Error: "corrupt page"})
	s.skipItems("", id)
	w.expect("b").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// failedRunExpires checks that a failed execution loses its results and waiting messages after resumable_ms, but keeps its
// outcome and its dead letter.
func (s *suite) failedRunExpires() {
	ending, jobs := s.endingWithJob()
	ending.Final = finalOn("r")
	w := s.worker(s.on("r"))
	s.sendStart(startRequest{Ending: ending, Input: slices.Repeat(inputOf("work"), 2), ResumableMs: 1000})
	w.next().endWith(protocol.Acknowledged, "1")
	w.next().endWith(protocol.Rejected, "corrupt page")
	const cause = "an item of stage r failed: corrupt page"
	jobs.expectEnd(1, protocol.ExecutionFailed, protocol.EndFailedItems, cause).end(protocol.Acknowledged)
	var got protocol.ExecutionStatus
	s.eventually("the execution to expire", func() bool {
		got = s.status()
		return got.ResumableUntil.IsZero()
	})
	if got.State != protocol.ExecutionFailed || !got.Finished || got.Cause != cause || got.Failed != 1 || got.Held+got.MemoryBytes+got.StorageBytes != 0 {
		s.Errorf("got %+v, want a failed execution that holds nothing", got)
	}
	letter := s.awaitDeadLetters("r", 1)[0]
	equal(s, "dead letter", string(letter.Payload)+": "+letter.Error, "work: corrupt page")
	_, err := request[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: letter.MessageID})
	equal(s, "error of the redrive", protocol.CodeOf(err), protocol.CodeConflict)
	s.skipItems(protocol.CodeConflict, letter.MessageID)
	w.expectNothing("after the expiry")
	s.applyToDeadLetter(wire.OpDLQDiscard.Subject)
	s.awaitDeleted(s.execution)
	s.awaitState(protocol.ExecutionFailed, 0)
	s.wantEndJobs(1)
}

// expiryFreesWaitingMessages checks that the waiting messages of an expired execution also leave a queue that keeps a dead letter.
func (s *suite) expiryFreesWaitingMessages() {
	spec := s.on("first")
	spec.Backpressure, spec.Concurrency = protocol.Some(true), new(1)
	w := s.worker(spec)
	s.serveWithOutage(s.on("r"))
	input := slices.Repeat(inputOf("work"), 100)
	for i := range input {
		input[i].Route = "first"
	}
	s.sendStart(startRequest{Input: input, ResumableMs: 1000})
	w.next().end(protocol.Rejected)
	w.next().emit(slices.Repeat([]frame.FollowUp{{Route: "r", Body: []byte("bad")}}, largeBacklog)...)
	w.each(func(delivery) protocol.Outcome { return protocol.Rejected })
	s.eventually("the execution to expire", func() bool {
		got := s.status()
		return got.State == protocol.ExecutionFailed && got.ResumableUntil.IsZero()
	})
	s.await("first", "only dead letters", func(q wire.QueueInfo) bool { return q.Dead > 0 && q.Ready+q.InFlight+q.InHandover == 0 })
	s.cancelExecution(s.execution)
	s.awaitDeleted(s.execution)
}
