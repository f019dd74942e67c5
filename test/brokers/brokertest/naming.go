package brokertest

import (
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// similarRoutes are names that could collide with each other, or with a broker's internal queues,
// under a careless mapping.
var similarRoutes = []string{
	"a", "A", "a.b", "a-b", "a_b", "a.b.c", "dlq", "a.dlqs", "a.retry", "a.retry.1000x", "retry.1000.a",
	"queue", "topic", "queue.a", "0", "-", "_", "observer", "exchange", "a.queue", "default",
}

// names checks that each route has its own queue, retries and dead letters, whatever its name.
func (s *suite) names() {
	for _, route := range similarRoutes {
		s.publish(route, []byte(route))
	}
	specs := make([]clientwire.SubscriptionSpec, 0, len(similarRoutes))
	for _, route := range similarRoutes {
		spec := s.on(route)
		spec.MaxRetries = 2
		specs = append(specs, spec)
	}
	w := s.worker(specs...)
	for range 2 * len(similarRoutes) {
		d := w.next()
		if !strings.HasSuffix(d.Subject, w.ids[string(d.Data)]) {
			s.Errorf("the message for %s was delivered to another route's consumer", d.Data)
		}
		d.end(protocol.Failed)
	}
	for _, route := range similarRoutes {
		equal(s, "dead letter of "+route, string(s.awaitDeadLetters(route, 1)[0].Payload), route)
	}
}

// topicNames checks that similarly named topics, observers (durable topic subscribers), consumer
// groups and routes stay distinct.
func (s *suite) topicNames() {
	base := s.topic()
	subscribers := [][2]string{ // the topic, and an observer or group
		{base, "a"}, {base, "A"}, {base, "@a"}, {base, "a.b"}, {base, "@a.b"}, {base, "a:b"}, {base, "queue"}, {base, "dlqs"},
		{base + ".a", "b"}, {base + ".a", "@b"}, {base + ":a", "b"}, {base + ".exchange", "a"},
	}
	workers := map[[2]string]*worker{}
	for _, sub := range subscribers {
		workers[sub] = s.worker(observe(sub[0], sub[1]))
	}
	receives := map[string]int{}
	for _, sub := range subscribers {
		receives[sub[0]]++
	}
	for topic, n := range receives {
		equal(s, "listeners of "+topic, s.publishTopic(topic, []byte(topic)).Listeners, n)
	}
	s.publish(base, []byte("a route")) // this route has no consumer
	for sub, w := range workers {
		d := w.next()
		equal(s, fmt.Sprint("message of ", sub), string(d.Data), sub[0])
		d.end(protocol.Acknowledged)
		equal(s, fmt.Sprint("more of ", sub), len(w.deliveries), 0)
	}
	s.wantReady(scope.ScopedName(s.execution, base), 1)
}

// longNames checks that the longest names survive retry, dead-lettering and redrive. A name above
// the broker's limit is rejected, and nothing is stored.
func (s *suite) longNames() {
	execution := pad(s.execution)
	for _, length := range []int{100, scope.MaxName} {
		route := strings.Repeat("r", length)
		if limit := s.Capabilities.MaxName; limit > 0 && len(execution)+length > limit {
			_, refused := s.tryPublish(clientwire.PublishQueueSubject(execution, route), nil, nats.Header{})
			if refused == nil || refused.Code != protocol.CodeInvalidName {
				s.Errorf("name of %d bytes with a limit of %d: got %v, want INVALID_NAME", len(execution)+length, limit, refused)
			}
			equal(s, "stored", s.queue(execution, route).Counters[wire.CountPublished], 0)
			continue
		}
		spec := s.on(route)
		spec.Execution, spec.MaxRetries = execution, 2
		w := s.worker(spec)
		id := s.publishTo(execution, route, []byte("x")).MessageID
		w.next().end(protocol.Failed)
		w.next().end(protocol.Failed)
		s.eventually("the dead letter", func() bool { return len(s.deadLetters(execution, route)) == 1 })
		equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
		w.next().end(protocol.Acknowledged)
	}
}

// namesOfPartitions checks routes whose names resemble a broker's topic partitions.
func (s *suite) namesOfPartitions() {
	for _, route := range []string{"by-partition-key", "a-partition-0", "a-partition"} {
		w := s.worker(s.on(route))
		s.publish(route, nil)
		w.next().end(protocol.Rejected)
		s.awaitDeadLetters(route, 1)
	}
}
