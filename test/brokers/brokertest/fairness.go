package brokertest

import (
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// groupsTakeTurns checks, for each way to form groups, that a message does not wait for the backlogs of other groups.
// The backlogs fit into the prefetch window of a remote broker.
func (s *suite) groupsTakeTurns() {
	const backlog = 40
	payload := func(tenant string) string { return fmt.Sprintf(`{"tenant":%q}`, tenant) }
	one, topic := new(1), s.topic()
	route, fifo, observer := s.on("r"), s.fifo("f"), observe(topic, "@g")
	route.Concurrency, fifo.Concurrency, observer.Concurrency, observer.GroupField = one, one, one, "tenant"
	s.define(`{"concurrency": 1, "message_group_field": "tenant"}`)
	for _, kind := range []struct {
		queue   string
		worker  *worker
		publish func(tenant string) protocol.PublishAck
	}{
		{scope.ScopedName(s.execution, "r"), s.worker(route), func(g string) protocol.PublishAck { return s.publish("r", nil, protocol.HeaderGroup, g) }},
		{scope.ScopedName(s.execution, "f"), s.worker(fifo), func(g string) protocol.PublishAck { return s.publish("f", nil, protocol.HeaderGroup, g) }},
		{groupQueue(topic, "g"), s.worker(observer), func(g string) protocol.PublishAck { return s.publishTopic(topic, []byte(payload(g))) }},
		{scope.JobsQueue(s.execution), s.jobWorker("f"), func(g string) protocol.PublishAck { return s.enqueue("f", payload(g)) }},
	} {
		for n := range backlog {
			kind.publish([]string{"a", "b"}[n%2])
		}
		late, position := kind.publish("late").MessageID, 0
		s.wantReady(kind.queue, backlog)
		s.awaitPrefetched(kind.queue, backlog)
		for n := range backlog + 1 {
			d := kind.worker.next()
			if d.id() == late {
				position = n
			}
			d.end(protocol.Acknowledged)
		}
		const limit = 3 // the running message and one turn of each busy group
		if position > limit {
			s.Errorf("%s: got %d deliveries before that of a new group, want at most %d", kind.queue, position, limit)
		}
		s.settled(kind.queue, 0)
	}
}

// groupFieldIsOptional checks that a concurrent named queue accepts a job without its group field.
func (s *suite) groupFieldIsOptional() {
	equal(s, "warnings", len(s.define(`{"message_group_field": "tenant"}`).Warnings), 0)
	w := s.jobWorker("f")
	for data, want := range map[string]string{`{"tenant": 7}`: "7", `{}`: ""} {
		s.enqueue("f", data)
		d := w.next()
		equal(s, "group of "+data, d.Header.Get(protocol.HeaderGroup), want)
		d.end(protocol.Acknowledged)
	}
	s.awaitDone(0)
}

// pastGroupAtItsConcurrency checks that group_concurrency spans workers, and that a message passes the backlog of a group
// that has reached it.
func (s *suite) pastGroupAtItsConcurrency(b Backlog) {
	spec := s.on("r")
	spec.GroupConcurrency = 2
	w, other := s.worker(spec), s.worker(s.on("r"))
	other.forwardTo(w.deliveries)
	s.await("r", "the limit", func(q wire.QueueInfo) bool { return q.GroupConcurrency == spec.GroupConcurrency })
	ids := s.publishBacklog(b, clientwire.PublishQueueSubject(s.execution, "r"), func(int) nats.Header { return nats.Header{protocol.HeaderGroup: {"busy"}} })
	running := []delivery{w.next(), w.next()}
	s.awaitUnblocked(w, s.publish("r", []byte(`{"n":-1}`), protocol.HeaderGroup, "free").MessageID)
	for range len(ids) - len(running) {
		equal(s, "deliveries beyond the limit", len(w.deliveries), 0)
		running[0].end(protocol.Acknowledged)
		running[0], running[1] = running[1], w.next()
	}
	for _, d := range running {
		d.end(protocol.Acknowledged)
	}
	s.expectHandledOnce(scope.ScopedName(s.execution, "r"), len(ids)+1)
}

// rateLimitBursts checks that the burst of a queue and of each group of a concurrent queue starts at once, and no more.
func (s *suite) rateLimitBursts() {
	spec := s.on("r")
	spec.RateLimit, spec.GroupRateLimit = "100/24h,burst=5", "100/24h,burst=3"
	w := s.worker(spec)
	s.await("r", "the limit", func(q wire.QueueInfo) bool { return q.GroupRateLimit == spec.GroupRateLimit })
	for group, want := range []int{3, 2} {
		for range 4 {
			s.publish("r", nil, protocol.HeaderGroup, fmt.Sprint("tenant ", group))
		}
		for range want {
			d := w.next()
			equal(s, "group", d.Header.Get(protocol.HeaderGroup), fmt.Sprint("tenant ", group))
			d.end(protocol.Acknowledged)
		}
	}
	s.consistently("the other messages wait", func() bool { return len(w.deliveries) == 0 })
	spec.RateLimit, spec.GroupRateLimit = protocol.RateLimitNone, protocol.RateLimitNone
	w.register(spec)
	for range 3 {
		w.next().end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}
