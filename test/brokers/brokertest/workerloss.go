package brokertest

import (
	"slices"
	"strconv"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// crashQueue is a queue whose worker the test crashes repeatedly.
type crashQueue struct {
	name    string
	start   func() *worker
	publish func(data string)
	worker  *worker
}

// crashQueues returns one queue of each kind that the broker supports: topic with and without a
// filter, standard, FIFO and job queue. Non-durable topic subscribers are left out because their
// queues are deleted with their workers.
func (s *suite) crashQueues() []*crashQueue {
	observer := func(filter []byte) *crashQueue {
		spec := pubSubObserver(s.topic(), "@g")
		spec.Filters = filter
		return &crashQueue{
			name: groupQueue(spec.Topic, "g"), start: func() *worker { return s.worker(spec) },
			publish: func(data string) { s.publishTopic(spec.Topic, []byte(data)) },
		}
	}
	route := func(spec clientwire.SubscriptionSpec) *crashQueue {
		return &crashQueue{
			name: scope.ScopedName(s.execution, spec.Route), start: func() *worker { return s.worker(spec) },
			publish: func(data string) { s.publish(spec.Route, []byte(data), protocol.HeaderGroup, data) },
		}
	}
	queues := []*crashQueue{observer(nil), observer([]byte(`{"input.n":{"$gte":0}}`))}
	if s.Capabilities.TopicsOnly {
		return queues
	}
	s.define(`{}`)
	return append(queues, route(s.on("standard")), route(s.fifo("fifo")), &crashQueue{
		name: scope.JobsQueue(s.execution), start: func() *worker { return s.jobWorker("f") },
		publish: func(data string) { s.enqueue("f", data) },
	})
}

// crash replaces the worker without settling its deliveries.
func (q *crashQueue) crash() {
	lost := q.worker
	q.worker = q.start()
	lost.crash()
}

func numberedPayload(n int) string { return `{"n":` + strconv.Itoa(n) + `}` }

// poisonMessage checks that messages which were repeatedly in flight together when their worker
// crashed are then delivered one at a time, so that the next crash is attributed to only one
// message.
func (s *suite) poisonMessage() {
	const messages = 5
	queues := s.crashQueues()
	for _, q := range queues {
		q.worker = q.start()
		for n := range messages {
			q.publish(numberedPayload(n))
		}
	}
	for range wire.SuspectThreshold {
		for _, q := range queues {
			for range messages {
				q.worker.next()
			}
			q.crash()
		}
	}
	for _, q := range queues {
		q.worker.next()
		q.publish(numberedPayload(messages))
		d := q.worker.next()
		if got, want := string(d.Data), numberedPayload(messages); got != want {
			s.Fatalf("%s: delivered %s while a suspect was in flight, want the new message %s", q.name, got, want)
		}
		d.end(protocol.Acknowledged)
		s.eventually("the acknowledgement", func() bool { return s.queueNamed(q.name).Counters[wire.CountAcknowledged] == 1 })
		q.crash()
	}
	for _, q := range queues {
		for range messages {
			d := q.worker.next()
			equal(s, q.name+": attempt", d.attempt(), 1)
			d.end(protocol.Acknowledged)
		}
		s.expectCounters(q.name, messages+1, messages+1, 0)
		equal(s, q.name+": deliveries with a lost worker", s.queueNamed(q.name).Counters[wire.CountWorkerLost], messages*wire.SuspectThreshold+1)
	}
}

// isAssigned asks the router whether delivery d is still assigned to worker w. It repeats the
// request until the reply is conclusive.
func (s *suite) isAssigned(d delivery, w *worker) bool {
	s.Helper()
	shard, token, _ := clientwire.SplitOutcome(d.Reply)
	var reply clientwire.RevalidateReply
	s.eventually("a revalidation result", func() bool {
		reply = mustRequest[clientwire.RevalidateReply](s, clientwire.SubjectRevalidate+shard, clientwire.RevalidateRequest{WorkerID: w.id, Tokens: []string{token}})
		return len(reply.Valid)+len(reply.Revoked) > 0
	})
	return slices.Contains(reply.Valid, token)
}

// revalidation checks that a delivery is valid only for the worker that holds it.
func (s *suite) revalidation() {
	queues := s.crashQueues()
	stale := make([]delivery, len(queues))
	for i, q := range queues {
		q.worker = q.start()
		q.publish(numberedPayload(0))
		stale[i] = q.worker.next()
		equal(s, q.name+": valid in flight", s.isAssigned(stale[i], q.worker), true)
		q.crash()
	}
	for i, q := range queues {
		d := q.worker.next()
		equal(s, q.name+": valid after reassignment", s.isAssigned(stale[i], stale[i].w), false)
		equal(s, q.name+": old token valid for the new worker", s.isAssigned(stale[i], d.w), false)
		equal(s, q.name+": new token valid for the old worker", s.isAssigned(d, stale[i].w), false)
		equal(s, q.name+": new token valid for the new worker", s.isAssigned(d, d.w), true)
		d.end(protocol.Revoked) // must not end the delivery
		d.end(protocol.Acknowledged)
		s.expectCounters(q.name, 1, 1, 0)
		equal(s, q.name+": valid after settlement", s.isAssigned(d, d.w), false)
	}
}

// revalidationKeepsOnlyCopy checks that a delivery stays assigned to its worker across a restart if
// the broker cannot redeliver the message.
func (s *suite) revalidationKeepsOnlyCopy() {
	topic := s.topic()
	w := s.worker(pubSubObserver(topic, "a"))
	s.publishTopic(topic, []byte("x"))
	d := w.next()
	s.Restart(s.T)
	equal(s, "valid after a restart", s.isAssigned(d, w), true)
}
