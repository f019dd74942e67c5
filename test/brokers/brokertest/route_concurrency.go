package brokertest

import (
	"strconv"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// concurrencySpansExecutions checks that four executions share the limit of a group and that of their route, and that
// another group passes the group that is at its limit.
func (s *suite) concurrencySpansExecutions() {
	spec := s.inAllExecutions()
	spec.GroupConcurrency, spec.QueueConcurrency, spec.Concurrency = 2, 3, new(10)
	w := s.worker(spec)
	isQuiet := func() bool { return len(w.deliveries) == 0 }
	s.publishInRuns(spec.Route, "a")
	held := []delivery{w.next(), w.next()}
	s.consistently("the group's other executions wait", isQuiet)
	s.publishInRuns(spec.Route, "b")
	held = append(held, w.next())
	equal(s, "payload beside the group at its limit", string(held[2].Data), "b")
	s.consistently("the route's other executions wait", isQuiet)
	for _, d := range held {
		d.end(protocol.Acknowledged)
	}
	for range 2*runsPerGroup - len(held) {
		w.next().end(protocol.Acknowledged)
	}
	for i := range runsPerGroup {
		s.settled(scope.ScopedName(s.execution+strconv.Itoa(i), spec.Route), 0)
	}
}

// concurrencyOverRestart checks that a handler keeps its group's only permit while the issuer and the handler's shard restart.
func (s *suite) concurrencyOverRestart() {
	spec := s.inAllExecutions()
	spec.GroupConcurrency, spec.Concurrency = 1, new(10)
	w := s.worker(spec)
	s.publishInRuns(spec.Route, "a")
	held := w.next()
	s.Restart(s.T)
	for i := range runsPerGroup {
		name := scope.ScopedName(s.execution+strconv.Itoa(i), spec.Route)
		s.eventually("the consumer of "+name, func() bool { return s.queueNamed(name).Consumers == 1 })
	}
	s.consistently("the other executions wait", func() bool { return len(w.deliveries) == 0 })
	held.end(protocol.Acknowledged)
	remaining := runsPerGroup
	if s.Capabilities.SurvivesFailover { // otherwise the broker delivers the held message again
		remaining--
	}
	for range remaining {
		w.next().end(protocol.Acknowledged)
	}
	for i := range runsPerGroup {
		s.settled(scope.ScopedName(s.execution+strconv.Itoa(i), spec.Route), 0)
	}
}
