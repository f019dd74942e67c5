package brokertest

import (
	"slices"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func withBudget(spec clientwire.SubscriptionSpec, maxFailed int64) clientwire.SubscriptionSpec {
	spec.MaxFailed = protocol.Some(maxFailed)
	return spec
}

// serveWithOutage serves the routes, and rejects the payload "bad" until repair is called.
func (s *suite) serveWithOutage(specs ...clientwire.SubscriptionSpec) (repair func()) {
	var isRepaired atomic.Bool
	s.worker(specs...).each(func(d delivery) protocol.Outcome {
		if string(d.Data) == "bad" && !isRepaired.Load() {
			return protocol.Rejected
		}
		return protocol.Acknowledged
	})
	return func() { isRepaired.Store(true) }
}

// awaitFailure checks that the execution fails with n dead letters, and has skipped none.
func (s *suite) awaitFailure(n int64) {
	s.Helper()
	got := s.awaitState(protocol.ExecutionFailed, n)
	equal(s, "failed and skipped items", [2]int64{got.Failed, got.Skipped}, [2]int64{n, 0})
}

// redriveToSuccess redrives n dead letters, and checks that the execution then acknowledges all of its messages.
func (s *suite) redriveToSuccess(n, messages int64) {
	s.Helper()
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Execution: s.execution}), n)
	s.eventually("the execution to succeed", func() bool { return s.status().State == protocol.ExecutionSucceeded })
	got := s.awaitState(protocol.ExecutionSucceeded, 0)
	equal(s, "acknowledged and skipped items", [2]int64{got.Acknowledged, got.Skipped}, [2]int64{messages, 0})
}

// budgetSkipsLast checks that a failed item within the budget is skipped only after the other items have finished.
func (s *suite) budgetSkipsLast() {
	w := s.worker(withBudget(s.fifo("r"), 1), s.on("final"))
	s.startWithFinal("a", "bad", "c")
	w.expect("a").endWith(protocol.Acknowledged, "1")
	w.expect("bad").end(protocol.Rejected)
	running := w.expect("c")
	s.awaitDeadLetters("r", 1)
	s.consistently("no skip while a handler runs", func() bool { return s.status().Skipped == 0 })
	equal(s, "budget in the status", slices.ContainsFunc(s.status().Routes, func(r protocol.RouteStatus) bool { return r.Route == "r" && r.MaxFailed == 1 }), true)
	running.endWith(protocol.Acknowledged, "2")
	final := w.expect(finalPayload).wantJoined("r:1", "r:2")
	equal(s, "skipped items", final.Header.Get(clientwire.HeaderSkipped), "1")
	final.end(protocol.Acknowledged)
	equal(s, "skipped", s.awaitState(protocol.ExecutionSucceeded, 0).Skipped, 1)
}

// budgetNeedsSuccess checks that a budget does not apply to a stage of which every item has failed.
func (s *suite) budgetNeedsSuccess() {
	repair := s.serveWithOutage(withBudget(s.on("r"), 5), s.on("final"))
	s.startWithFinal("bad")
	s.awaitFailure(1)
	repair()
	s.redriveToSuccess(1, 2)
}

// budgetOfOtherStage checks that the failure of a stage without a budget prevents the skips of every stage.
func (s *suite) budgetOfOtherStage() {
	repair := s.serveWithOutage(withBudget(s.on("r"), 5), s.on("approve"))
	input := slices.Concat(inputOf("good"), inputOf("bad"), inputOf("good"), inputOf("bad"))
	input[2].Route, input[3].Route = "approve", "approve"
	s.sendStart(startRequest{Input: input})
	s.awaitFailure(2)
	repair()
	s.redriveToSuccess(2, 4)
}

// budgetInPagedScan checks that the budget of the items does not cover a page, whose failure loses all later pages.
func (s *suite) budgetInPagedScan() {
	s.serveWithOutage(withBudget(s.on("item"), 10), s.on("final"))
	scan := s.worker(s.on("r"))
	s.startWithFinal("page 1")
	scan.expect("page 1").emit(followUp("item", "good"), followUp("r", "page 2"))
	scan.expect("page 2").end(protocol.Rejected)
	s.awaitFailure(1)
	scan.consume(func(d delivery) { d.emit(followUp("item", "good")) })
	s.redriveToSuccess(1, 5)
}

// budgetSurvivesOutage checks that an outage spends no budget, so that one redrive finishes every item.
func (s *suite) budgetSurvivesOutage() {
	const good, bad = 5, 95
	repair := s.serveWithOutage(withBudget(s.on("r"), 10), s.on("final"))
	s.startWithFinal(slices.Concat(slices.Repeat([]string{"good"}, good), slices.Repeat([]string{"bad"}, bad))...)
	s.awaitFailure(bad)
	repair()
	s.redriveToSuccess(bad, good+bad+1)
}

// budgetAfterPartialRedrive checks that an item that has exceeded the budget stays failed until it is redriven, and that
// the budget covers its next failure.
func (s *suite) budgetAfterPartialRedrive() {
	w := s.worker(withBudget(s.on("r"), 1))
	s.sendStart(startRequest{Input: slices.Repeat(inputOf("work"), 3)})
	w.next().end(protocol.Acknowledged)
	w.next().end(protocol.Rejected)
	last := w.next()
	last.end(protocol.Rejected)
	s.awaitFailure(2)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: last.id()}), 1)
	w.next().end(protocol.Acknowledged)
	s.awaitFailure(1)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	w.next().end(protocol.Rejected)
	equal(s, "skipped", s.awaitState(protocol.ExecutionSucceeded, 0).Skipped, 1)
}

// budgetWaitsForClose checks that an open execution skips nothing.
func (s *suite) budgetWaitsForClose() {
	s.serveWithOutage(withBudget(s.on("r"), 1))
	s.publish("r", []byte("good"))
	s.publish("r", []byte("bad"))
	s.awaitState(protocol.ExecutionOpen, 1)
	s.consistently("no skip before the close", func() bool { return s.status().Skipped == 0 })
	s.closeExecution(nil)
	equal(s, "skipped", s.awaitState(protocol.ExecutionSucceeded, 0).Skipped, 1)
}

// budgetWithBlock checks that the budget unblocks a FIFO group once, and that the skipped item counts against it.
func (s *suite) budgetWithBlock() {
	spec := withBudget(s.fifo("r"), 1)
	spec.OnDeadLetter = protocol.DeadLetterBlock
	w := s.worker(spec, s.on("final"))
	s.startWithFinal("a", "b", "c", "d")
	w.expect("a").end(protocol.Acknowledged)
	w.expect("b").end(protocol.Rejected)
	w.expect("c").end(protocol.Acknowledged)
	d := w.expect("d")
	d.endWith(protocol.Rejected, "second")
	s.wantItems(s.awaitState(protocol.ExecutionFailed, 2), 1, 1, protocol.FailedItem{MessageID: d.id(), Route: "r", Kind: protocol.FailureDead, Error: "second"})
	s.skipToSuccess(w)
}

// budgetWithDivert checks that the diverted messages of a FIFO group count against the budget.
func (s *suite) budgetWithDivert() {
	spec := withBudget(s.fifo("r"), 1)
	spec.OnDeadLetter = protocol.DeadLetterDivert
	w := s.worker(spec, s.on("final"))
	s.startWithFinal("a", "b", "c")
	w.expect("a").end(protocol.Acknowledged)
	w.expect("b").end(protocol.Rejected)
	s.awaitFailure(2)
	s.skipToSuccess(w)
}

// skipToSuccess skips all failed items, and checks that the final stage and the summary count two skipped ones.
func (s *suite) skipToSuccess(w *worker) {
	s.Helper()
	s.skipItems("")
	final := w.expect(finalPayload)
	equal(s, "skipped items", final.Header.Get(clientwire.HeaderSkipped), "2")
	final.end(protocol.Acknowledged)
	equal(s, "skipped", s.awaitState(protocol.ExecutionSucceeded, 0).Skipped, 2)
}
