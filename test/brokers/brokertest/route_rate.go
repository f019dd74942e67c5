package brokertest

import (
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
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

// runsPerGroup is the number of executions in which publishInRuns publishes.
const runsPerGroup = 4

// publishInRuns publishes one message of a group, whose name is also the payload, in each of several executions.
func (s *suite) publishInRuns(route, group string) {
	s.Helper()
	for i := range runsPerGroup {
		s.publishTo(s.execution+strconv.Itoa(i), route, []byte(group), protocol.HeaderGroup, group)
	}
}

// startTenantAtLimit publishes a message of the group "a" in four executions, of which only one may deliver it.
func (s *suite) startTenantAtLimit() (*worker, clientwire.SubscriptionSpec) {
	spec := s.inAllExecutions()
	spec.GroupRateLimit, spec.Concurrency = "1/24h", new(10)
	w := s.worker(spec)
	s.publishInRuns(spec.Route, "a")
	w.expectInOrder("a")
	return w, spec
}

// finishTenantAtLimit raises the limit of startTenantAtLimit, and checks the pace of the remaining messages. It measures
// only a minimum time, which a slow machine cannot shorten.
func (s *suite) finishTenantAtLimit(w *worker, spec clientwire.SubscriptionSpec) {
	s.consistently("the other executions wait", func() bool { return len(w.deliveries) == 0 })
	start := time.Now()
	spec.GroupRateLimit = "2/1s"
	w.register(spec)
	w.expectInOrder("a", "a", "a")
	if got := time.Since(start); got < time.Second {
		s.Errorf("got 3 deliveries within %v, want at most 2 per second", got)
	}
	for i := range 4 {
		s.settled(scope.ScopedName(s.execution+strconv.Itoa(i), spec.Route), 0)
	}
}

// groupRateSpansExecutions checks that four executions share the limit of a group, and that another group passes it.
func (s *suite) groupRateSpansExecutions() {
	w, spec := s.startTenantAtLimit()
	for i := range 4 {
		group := "other" + strconv.Itoa(i)
		s.publishTo(s.execution+strconv.Itoa(i), spec.Route, []byte(group), protocol.HeaderGroup, group)
		w.expectInOrder(group)
	}
	s.finishTenantAtLimit(w, spec)
}

// groupRateOverRestart checks that the next owner of the issuing shard continues the wait of a group.
func (s *suite) groupRateOverRestart() {
	w, spec := s.startTenantAtLimit()
	awaitWaiting := func() {
		s.eventually("three waiting messages", func() bool {
			var ready, inFlight int64
			for i := range 4 {
				q := s.queueNamed(scope.ScopedName(s.execution+strconv.Itoa(i), spec.Route))
				ready, inFlight = ready+q.Ready*int64(q.Consumers), inFlight+q.InFlight
			}
			return ready == 3 && inFlight == 0
		})
	}
	awaitWaiting()
	s.Restart(s.T)
	awaitWaiting()
	s.finishTenantAtLimit(w, spec)
}
