package brokertest

import (
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// routeRateSpansExecutions checks that executions share a limit. It measures only a minimum time, which a slow machine
// cannot shorten.
func (s *suite) routeRateSpansExecutions() {
	const executions = 5
	spec := s.inAllExecutions()
	spec.RateLimit, spec.Concurrency = "4/1s", new(executions)
	w := s.worker(spec)
	start := time.Now()
	for i := range executions {
		s.publishTo(s.execution+strconv.Itoa(i), spec.Route, []byte("x"))
	}
	var last delivery
	for range executions {
		last = w.next()
		last.end(protocol.Acknowledged)
	}
	if got := last.arrived.Sub(start); got < time.Second {
		s.Errorf("got 5 deliveries within %v, want at most 4 per second", got)
	}
	for i := range executions {
		s.settled(scope.ScopedName(s.execution+strconv.Itoa(i), spec.Route), 0)
	}
}

// routeRateBurstAndChange checks that executions share a burst, that a declined delivery does not count, and that the
// limit can be changed and removed.
func (s *suite) routeRateBurstAndChange() {
	spec, other, w := s.inAllExecutions(), s.execution+"b", s.unregistered()
	s.publish(spec.Route, []byte("x"))
	setLimit := func(limit, reported protocol.RateLimit) {
		spec.RateLimit = limit
		w.register(spec)
		s.await(spec.Route, "the limit "+string(limit), func(q wire.QueueInfo) bool { return q.AllExecutions.RateLimit == reported })
	}
	setLimit("4/24h,burst=2", "4/24h,burst=2")
	w.next().end(protocol.Acknowledged)
	s.publishTo(other, spec.Route, []byte("x"))
	w.next().end(protocol.Declined)
	w.next().end(protocol.Acknowledged)
	s.publish(spec.Route, []byte("x"))
	s.consistently("the third message waits", func() bool { return len(w.deliveries) == 0 })
	setLimit("100/1s", "100/1s")
	w.next().end(protocol.Acknowledged)
	setLimit(protocol.RateLimitNone, "")
	s.awaitEmpty(spec.Route, 0)
	s.settled(scope.ScopedName(other, spec.Route), 0)
}
