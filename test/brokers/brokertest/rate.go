package brokertest

import (
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// rateLimitSpansWorkers checks that a queue's limit applies to all of its workers together, and that a retry
// counts. It measures only a minimum time, which a slow machine cannot shorten.
func (s *suite) rateLimitSpansWorkers() {
	spec := s.on("r")
	spec.RateLimit = "4/1s"
	all := make(chan delivery, 16)
	s.worker(spec).forwardTo(all)
	s.worker(s.on("r")).forwardTo(all)
	start := time.Now()
	for range 4 {
		s.publish("r", []byte("x"))
	}
	s.next(all).end(protocol.Failed)
	var last delivery
	for range 4 {
		last = s.next(all)
		last.end(protocol.Acknowledged)
	}
	if got := last.arrived.Sub(start); got < time.Second {
		s.Errorf("got 5 deliveries within %v, want at most 4 per second", got)
	}
	s.awaitEmpty("r", 0)
}

// rateLimitOfEveryKind checks that each kind of queue enforces and reports a limit, and that the limit can be
// changed and removed.
func (s *suite) rateLimitOfEveryKind() {
	topic := s.topic()
	subscribe := func(w *worker, spec clientwire.SubscriptionSpec) func(protocol.RateLimit) {
		return func(limit protocol.RateLimit) {
			spec.RateLimit = limit
			w.register(spec)
		}
	}
	route, observer, jobs := s.unregistered(), s.unregistered(), s.jobWorker("f")
	for _, kind := range []struct {
		queue    string
		worker   *worker
		setLimit func(protocol.RateLimit)
		publish  func()
	}{
		{scope.ScopedName(s.execution, "r"), route, subscribe(route, s.on("r")), func() { s.publish("r", []byte("x")) }},
		{groupQueue(topic, "g"), observer, subscribe(observer, observe(topic, "@g")), func() { s.publishTopic(topic, []byte("x")) }},
		{
			scope.JobsQueue(s.execution), jobs,
			func(limit protocol.RateLimit) { s.define(`{"rate_limit": "` + string(limit) + `"}`) }, func() { s.enqueue("f", "{}") },
		},
	} {
		awaitLimit := func(want protocol.RateLimit) {
			s.eventually("the limit of "+kind.queue, func() bool { return s.queueNamed(kind.queue).RateLimit == want })
		}
		kind.setLimit("1/1h")
		awaitLimit("1/1h")
		kind.publish()
		kind.publish()
		kind.worker.next().end(protocol.Acknowledged)
		s.consistently("the second message waits", func() bool { return len(kind.worker.deliveries) == 0 })
		kind.setLimit("100/1s")
		kind.worker.next().end(protocol.Acknowledged)
		kind.setLimit(protocol.RateLimitNone)
		awaitLimit("")
		s.settled(kind.queue, 0)
	}
}

// pastLimitedGroups checks that a message passes FIFO groups that have reached their rate limit, and that
// those groups continue in order once the limit is removed.
func (s *suite) pastLimitedGroups(b Backlog) {
	spec := s.fifo("r")
	spec.GroupRateLimit = "1/1h"
	w := s.worker(spec)
	s.await("r", "the limit", func(q wire.QueueInfo) bool { return q.GroupRateLimit == spec.GroupRateLimit })
	s.publishBacklog(b, clientwire.PublishQueueSubject(s.execution, "r"), func(n int) nats.Header {
		return nats.Header{protocol.HeaderGroup: {strconv.Itoa(n % blockedGroupCount)}}
	})
	done := make(map[int]bool)
	for range blockedGroupCount {
		d := w.next()
		if done[d.number()] = true; d.number() >= blockedGroupCount {
			s.Fatalf("got message %d, want only the first of each group", d.number())
		}
		d.end(protocol.Acknowledged)
	}
	s.awaitUnblocked(w, s.publish("r", []byte(`{"n":-1}`), protocol.HeaderGroup, "free").MessageID)
	spec.GroupRateLimit, spec.Concurrency = protocol.RateLimitNone, new(blockedGroupCount)
	w.register(spec)
	s.drainInOrder(w, b, done, nil)
	s.awaitEmpty("r", 0)
}

// rateLimitRefused checks that a subscription with an invalid or inapplicable limit is refused.
func (s *suite) rateLimitRefused() {
	invalid, burst, listener := s.on("r"), s.on("r"), listenTo(s.topic())
	invalid.RateLimit, burst.GroupRateLimit, listener.RateLimit = "fast", "9/1s,burst=5", "1/1s"
	for _, spec := range []clientwire.SubscriptionSpec{invalid, burst, listener} {
		if refused := s.unregistered().tryRegister(spec); refused == nil || refused.Code != protocol.CodeInvalidArgs {
			s.Errorf("%+v: got %v, want INVALID_ARGS", spec, refused)
		}
	}
}
