package brokertest

import (
	"strconv"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// emitLate sends a follow-up of d, whose handler has returned, and returns its id.
func (d delivery) emitLate(kind, route, payload string, headers ...string) string {
	d.w.s.Helper()
	return d.w.s.publish(route, []byte(payload), append(headers, clientwire.HeaderLate, kind, clientwire.HeaderParent, d.token())...).MessageID
}

// lateBecomesFailedItem checks that late follow-ups fail their run, and that its final stage waits for their redrive.
func (s *suite) lateBecomesFailedItem() {
	w, final := s.worker(s.on("r"), s.fifo("item")), s.worker(s.on("final"))
	s.startWithFinal("parent")
	parent := w.expect("parent")
	parent.emit(followUp("r", "slow"))
	slow := w.expect("slow")
	parent.emitLate(clientwire.LateItem, "item", "late", protocol.HeaderDedup, "d")
	parent.emitLate(clientwire.LateItem, "item", "late", protocol.HeaderDedup, "d")
	s.wantRejection(s.awaitDeadLetters("item", 1)[0], "after its handler had returned")
	slow.end(protocol.Acknowledged)
	equal(s, "failed items", s.awaitState(protocol.ExecutionFailed, 1).Failed, 1)

	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.expect("late").endWith(protocol.Acknowledged, "1")
	final.expect(finalPayload).wantJoined("item:1").end(protocol.Acknowledged)
	equal(s, "failed items after the redrive", s.awaitState(protocol.ExecutionSucceeded, 0).Failed, 0)
}

// lateKeepsInnerJoinWaiting checks that a late follow-up belongs to the join of its parent, unless it was emitted into another.
func (s *suite) lateKeepsInnerJoinWaiting() {
	s.emitJoins(heldFollowUp("1", "total"), memberFollowUp("1", "parent"))
	w, sums := s.worker(s.on("r"), s.on("item")), s.worker(s.on("sum"))
	s.closeExecution(nil)
	parent := w.expect("parent")
	parent.emitLate(clientwire.LateItem, "item", "1") // it overtakes the acknowledgment
	parent.emit(followUp("r", "slow"))
	slow := w.expect("slow")
	parent.emitLate(clientwire.LateItem, "item", "2")
	parent.emitLate(clientwire.LateMember, "item", "3")
	slow.end(protocol.Acknowledged)
	equal(s, "held messages", s.awaitState(protocol.ExecutionFailed, 3).Held, 1)

	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Execution: s.execution}), 3)
	for range 3 {
		d := w.next()
		d.endWith(protocol.Acknowledged, string(d.Data))
	}
	sums.expect("total").wantJoined("item:1", "item:2").end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}

// lateAfterSuccess checks that the summary reports late follow-ups, whose dead letters outlast the run's queues.
func (s *suite) lateAfterSuccess() {
	w := s.worker(s.on("r"))
	s.sendStart(startRequest{Input: inputOf("parent")})
	parent := w.expect("parent")
	parent.end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionSucceeded, 0)
	id := parent.emitLate(clientwire.LateItem, "item", "1")
	parent.emitLate(clientwire.LateItem, "r", "2")
	s.awaitDeadLetters("r", 1)
	letter := s.awaitDeadLetters("item", 1)[0]
	status := s.awaitState(protocol.ExecutionSucceeded, 0)
	s.wantItems(status, 2, 0, protocol.FailedItem{Route: "item", MessageID: id, Kind: protocol.FailureDead, Error: letter.Error})
	equal(s, "has a warning", strings.Contains(strings.Join(status.Warnings, ""), "2 messages arrived after"), true)
	s.wantRedriveRefused(id)
	w.expectNothing("after the success")

	w.deregister()
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Execution: s.execution}), 2)
	s.awaitDeleted(s.execution)
}

// lateHeldCannotBeRedriven checks that a message that should have waited for a signal never runs without it.
func (s *suite) lateHeldCannotBeRedriven() {
	parent, w := s.startForSignals()
	parent.emit(followUp("r", "slow"))
	slow := w.expect("slow")
	id := parent.emitLate(clientwire.LateHeld, "sum", "pay")
	s.awaitDeadLetters("sum", 1)
	slow.end(protocol.Acknowledged)
	equal(s, "failed items", s.awaitState(protocol.ExecutionFailed, 0).Failed, 1)
	s.wantRedriveRefused(id)
	s.skipItems("", id)
	s.awaitState(protocol.ExecutionSucceeded, 0)
	w.expectNothing("of the held message")
}

// lateRefused checks that nothing is stored for a failed attempt, an invalid token or a run that is gone.
func (s *suite) lateRefused() {
	w := s.worker(s.on("r"))
	s.sendStart(startRequest{Input: inputOf("parent")})
	failed := w.expect("parent")
	failed.end(protocol.Failed)
	second := w.expect("parent")
	late := func(token string) []string {
		return []string{clientwire.HeaderLate, clientwire.LateItem, clientwire.HeaderParent, token}
	}
	s.expectClosed(s.execution, "item", late(failed.token())...)
	s.expectClosed(s.execution, "item", late("invalid")...)
	s.expectClosed(s.execution+"b", "item", late(second.token())...)
	s.cancelExecution(s.execution)
	s.expectClosed(s.execution, "item", late(second.token())...)
	equal(s, "dead letters", len(s.deadLetters(s.execution, "item")), 0)
}

// lateInput checks that a row of an outbox that a close has overtaken runs until the final stage, and then fails the run.
func (s *suite) lateInput() {
	insertedAt := func(t time.Time) []string {
		return []string{clientwire.HeaderLate, clientwire.LateInput + strconv.FormatInt(t.UnixMilli(), 10)}
	}
	w, final := s.worker(s.on("r")), s.worker(s.on("final"))
	s.publish("r", []byte("first"))
	first, closedAt := w.expect("first"), s.closeExecution(finalOn("final")).ClosedAt
	s.expectClosed(s.execution, "r", insertedAt(closedAt.Add(time.Millisecond))...)
	s.publish("r", []byte("second"), insertedAt(closedAt)...)
	first.end(protocol.Acknowledged)
	w.expect("second").end(protocol.Acknowledged)

	running := final.expect(finalPayload)
	s.publish("r", []byte("third"), insertedAt(closedAt)...)
	running.end(protocol.Acknowledged)
	s.awaitState(protocol.ExecutionFailed, 1)
	s.wantRejection(s.awaitDeadLetters("r", 1)[0], "a close has overtaken")
}
