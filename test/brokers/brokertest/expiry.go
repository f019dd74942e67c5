package brokertest

import (
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// awaitUnstartedExpiry waits until n messages of a queue have expired and the queue is empty.
func (s *suite) awaitUnstartedExpiry(queue string, n uint64) {
	s.Helper()
	s.eventually("the expiry in "+queue, func() bool { return s.queueNamed(queue).Counters[wire.CountExpiredUnstarted] >= n })
	q := s.settled(queue, 0)
	equal(s, "expired in "+queue, q.Counters[wire.CountExpiredUnstarted], n)
	equal(s, "discarded from "+queue, q.Counters[wire.CountDiscarded], n)
}

// expiryOfEveryKind checks that an expired message is skipped and counted in a FIFO queue, an observer's
// queue and a named queue, and that a TTL counts from the due time.
func (s *suite) expiryOfEveryKind() {
	topic := s.topic()
	s.define(`{}`)
	workers := []*worker{s.worker(s.fifo("r")), s.worker(observe(topic, "a")), s.jobWorker("f")}
	subjects := []string{clientwire.PublishQueueSubject(s.execution, "r"), clientwire.PublishTopicSubject(topic), clientwire.PublishJobSubject(s.execution, s.execution)}
	queues := []string{scope.ScopedName(s.execution, "r"), s.observerQueue(topic, "a"), scope.JobsQueue(s.execution)}
	publish := func(i int, payload string, headers ...string) string {
		if queues[i] == scope.JobsQueue(s.execution) {
			headers = append(headers, protocol.HeaderFunction, "f")
		}
		ack, refused := s.tryPublish(subjects[i], []byte(payload), pairs(headers))
		if refused != nil {
			s.Fatalf("publishing to %s: %v", queues[i], refused)
		}
		return ack.MessageID
	}
	ids := make([]string, len(workers))
	for i, w := range workers {
		ids[i] = publish(i, "1", protocol.HeaderExpiresAt, "1970-01-01T00:00:01Z")
		publish(i, "2", protocol.HeaderTTL, "3600000")
		w.expectInOrder("2")
		s.awaitUnstartedExpiry(queues[i], 1)
	}
	s.eventually("the expiry in the history", func() bool {
		q := wire.HistoryRequest{MessageID: ids[0]}
		return slices.ContainsFunc(slices.Concat(
			mustRequest[wire.HistoryReply](s, wire.HistorySubject("router"), q).Histories,
			mustRequest[wire.BrokerHistory](s, s.shardSubject("r", wire.VerbBrokerHistory), q).Histories,
		), func(h wire.History) bool {
			return len(h.Events) == 1 && h.Events[0].Kind == wire.EventExpired && h.ExpiresAt.UnixMilli() == 1000
		})
	})

	due := time.Now().Add(time.Hour).UnixMilli()
	id := publish(1, "3", protocol.HeaderDeliverAt, strconv.FormatInt(due, 10), protocol.HeaderTTL, "1")
	s.eventually("the release", func() bool {
		reply, err := request[wire.DelayedOpReply](s, wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: id})
		return err == nil && reply.Count == 1
	})
	d := workers[1].next()
	equal(s, "expiry of a scheduled message", d.Header.Get(protocol.HeaderExpiresAt), strconv.FormatInt(due+1, 10))
	d.end(protocol.Acknowledged)

	_, refused := s.tryPublish(subjects[0], nil, nats.Header{protocol.HeaderExpiresAt: {"1970-01-01T00:00:01Z"}, protocol.HeaderDelayMs: {"1000"}})
	if refused == nil || refused.Code != protocol.CodeInvalidArgs {
		s.Errorf("expiry before the due time: got %v, want INVALID_ARGS", refused)
	}
}

// expirySparesStarted checks that a message that has started is retried and redriven after its expiry,
// while the one that waits behind it in its FIFO group expires.
func (s *suite) expirySparesStarted() {
	s.retryWithLongerWait("a delivery before the expiry", time.Second, func(route string, wait time.Duration) bool {
		queue, spec := scope.ScopedName(s.execution, route), s.fifo(route)
		spec.MaxRetries = 2
		w := s.worker(spec)
		s.publish(route, []byte("first")) // the first publish to a queue can be slow
		w.expectInOrder("first")
		s.awaitEmpty(route, 0)
		expiry := strconv.FormatInt(time.Now().Add(wait).UnixMilli(), 10)
		s.publish(route, []byte("started"), protocol.HeaderExpiresAt, expiry)
		s.publish(route, []byte("waiting"), protocol.HeaderExpiresAt, expiry)
		q := s.await(route, "an expiry", func(q wire.QueueInfo) bool { return q.Counters[wire.CountExpiredUnstarted] > 0 })
		if q.InFlight == 0 {
			return false // the machine was too slow to start the first message
		}
		w.next().end(protocol.Failed)
		retry := w.next()
		equal(s, "retried message", string(retry.Data), "started")
		retry.end(protocol.Failed)
		s.awaitDeadLetters(route, 1)
		mustRequest[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: queue})
		w.expectInOrder("started")
		s.awaitUnstartedExpiry(queue, 1)
		return true
	})
}

// expiryOverRestart checks that a message that is stored during a restart still expires. The builtin
// broker needs no worker for that.
func (s *suite) expiryOverRestart() {
	queue := scope.ScopedName(s.execution, "r")
	spec := s.on("r")
	spec.Concurrency = new(0)
	w := s.worker(spec) // its report ends the recovery
	s.publish("r", []byte("1"), protocol.HeaderTTL, "1000")
	expiry := time.Now().Add(time.Second + time.Millisecond)
	s.Restart(s.T)
	if s.Broker != "builtin" {
		s.eventually("the expiry time", func() bool { return time.Now().After(expiry) })
		w.register(s.on("r"))
	}
	s.awaitUnstartedExpiry(queue, 1)
}
