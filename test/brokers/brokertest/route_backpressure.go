package brokertest

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// largeBacklog exceeds the threshold of backpressure for a route with few workers.
const largeBacklog = 4200

// withWaitingRoute runs test with the worker of the route "first", whose message "second" waits for the backlog of the
// route "r".
func withWaitingRoute(test func(*suite, *worker)) func(*suite) {
	return func(s *suite) {
		w := s.startWaitingRoute()
		test(s, w)
		s.cancelExecution(s.execution)
		s.awaitDeleted(s.execution)
	}
}

func (s *suite) startWaitingRoute() *worker {
	spec := s.on("first")
	spec.Backpressure = protocol.Some(true)
	w := s.worker(spec)
	s.publish("first", nil)
	w.next().emit(slices.Repeat([]frame.FollowUp{{Route: "r", Body: []byte("bad")}}, largeBacklog)...)
	s.awaitEmpty("first", 0)
	s.publish("first", []byte("second"))
	s.awaitBackpressure(w)
	return w
}

func (s *suite) awaitBackpressure(w *worker) {
	s.await("first", "the wait for r", func(q wire.QueueInfo) bool { return slices.Equal(q.WaitsFor, []string{"r"}) })
	equal(s, "waits_for in the status", strings.Join(s.status().Routes[0].WaitsFor, " "), "r")
	s.awaitWarning("has no consumer")
	w.expectNothing("during backpressure")
}

// backpressureOverRestart checks that a route still waits after a restart, until its successor drains.
func (s *suite) backpressureOverRestart(w *worker) {
	s.Restart(s.T)
	s.awaitBackpressure(w)
	s.worker(s.on("r")).each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	w.expect("second").end(protocol.Acknowledged)
}

// backpressureInCycle checks that the route that grows a cycle keeps waiting after a handler's publish has closed the cycle,
// until the other route drains.
func (s *suite) backpressureInCycle(w *worker) {
	spec := s.on("r")
	spec.Backpressure = protocol.Some(true)
	other := s.worker(spec)
	d := other.next()
	s.publish("first", []byte("third"), clientwire.HeaderParent, d.token())
	d.end(protocol.Acknowledged)
	w.expectNothing("while the cycle has its backlog")
	other.each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	w.expectInOrder("second", "third")
}

// backpressureOfFailingStage checks that dead letters keep the route that feeds them waiting, that the execution then
// fails, and that one redrive finishes it.
func (s *suite) backpressureOfFailingStage() {
	w := s.startWaitingRoute()
	s.closeExecution(nil)
	repair := s.serveWithOutage(s.on("r"))
	s.eventually("the execution to fail", func() bool { return len(w.deliveries) > 0 || s.status().Finished })
	w.expectNothing("while the dead letters remain")
	s.awaitFailure(largeBacklog)
	repair()
	w.each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	s.redriveToSuccess(largeBacklog, largeBacklog+2)
}
