package brokertest

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// snooze ends d with a snooze of 150 ms. It returns the redelivery, which must be the same attempt and not early.
func (s *suite) snooze(d delivery) delivery {
	s.Helper()
	const delay = 150 * time.Millisecond
	sent := time.Now()
	d.reply(&nats.Msg{Header: nats.Header{protocol.HeaderOutcome: {string(protocol.Snoozed)}, protocol.HeaderRetryAfter: {"150"}}})
	again := d.w.next()
	if again.id() != d.id() || again.attempt() != d.attempt() || again.Reply == d.Reply {
		s.Fatalf("got attempt %d of %s with reply subject %s, want attempt %d of %s with a new one", again.attempt(), again.id(), again.Reply, d.attempt(), d.id())
	}
	if waited := again.arrived.Sub(sent); waited < delay-time.Millisecond { // brokers store whole milliseconds
		s.Errorf("got the redelivery after %v, want at least %v", waited, delay)
	}
	return again
}

// snoozeKeepsAttempt checks that snoozes consume no attempt, and that a FIFO message keeps its position.
func (s *suite) snoozeKeepsAttempt() {
	for route, spec := range map[string]clientwire.SubscriptionSpec{"r": s.on("r"), "f": s.fifo("f")} {
		spec.MaxRetries = 1
		w := s.worker(spec)
		s.publish(route, []byte("first"))
		d := w.next()
		if route == "f" {
			s.publish(route, []byte("second"))
		}
		s.snooze(s.snooze(s.snooze(d))).end(protocol.Acknowledged)
		if route == "f" {
			w.next().end(protocol.Acknowledged)
		}
		q := s.awaitEmpty(route, 0)
		equal(s, "requeued", q.Counters[wire.CountRequeued], 3)
		equal(s, "failed and retried", q.Counters[wire.CountFailed]+q.Counters[wire.CountRetried], 0)
	}
}

// snoozeOfListener checks that a subscriber without retries can snooze.
func (s *suite) snoozeOfListener() {
	topic := s.topic()
	w := s.worker(listenTo(topic))
	s.publishTopic(topic, []byte("x"))
	s.snooze(s.snooze(w.next())).end(protocol.Acknowledged)
}
