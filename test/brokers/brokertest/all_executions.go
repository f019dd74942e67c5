package brokertest

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// inAllExecutions returns a subscription with a concurrency of 1 to a route in all executions. The route
// is named after the test's execution, because other cases share the mesh.
func (s *suite) inAllExecutions() clientwire.SubscriptionSpec {
	spec, one := s.on(s.execution), 1
	spec.Execution, spec.AllExecutions, spec.Concurrency = "", true, &one
	return spec
}

func (d delivery) execution() string { return d.Header.Get(protocol.HeaderExecution) }

// allExecutionsServed checks that one subscription receives and retries the messages of an earlier and a
// later execution, and shares a queue with an ordinary worker.
func (s *suite) allExecutionsServed() {
	route, later := s.execution, s.execution+"b"
	s.publish(route, []byte("earlier"))
	all := s.worker(s.inAllExecutions())
	held := all.next()
	equal(s, "execution", held.execution(), s.execution)

	s.publish(route, []byte("shared"))
	own := s.worker(s.on(route))
	d := own.next()
	equal(s, "message of the ordinary worker", string(d.Data), "shared")
	equal(s, "execution header of the ordinary worker", d.execution(), "")
	equal(s, "consumers", s.queue(s.execution, route).Consumers, 2)
	d.end(protocol.Acknowledged)
	held.end(protocol.Acknowledged)

	s.publishTo(later, route, []byte("later"))
	all.next().end(protocol.Failed)
	d = all.next()
	equal(s, "execution", d.execution(), later)
	equal(s, "attempt", d.attempt(), 2)
	d.end(protocol.Acknowledged)
	s.settled(scope.ScopedName(later, route), 0)
	s.awaitEmpty(route, 0)
}

// allExecutionsClosed checks that a subscription to all executions drains a closed execution, and does not
// prevent the deletion of its queues.
func (s *suite) allExecutionsClosed() {
	route := s.execution
	all := s.worker(s.inAllExecutions())
	s.publish(route, []byte("running"))
	s.publish(route, []byte("ready"))
	d := all.next()
	s.closeExecution(nil)
	d.end(protocol.Acknowledged)
	all.next().end(protocol.Acknowledged)
	s.awaitDeleted(s.execution)
	s.awaitState(protocol.ExecutionSucceeded, 0)
}
