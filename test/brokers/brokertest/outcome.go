package brokertest

import (
	"bytes"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// oneConsumer checks that each message goes to exactly one of its queue's consumers.
func (s *suite) oneConsumer() {
	handled := make(chan string, 1000)
	for range 3 {
		s.worker(s.on("r")).each(func(d delivery) protocol.Outcome {
			handled <- d.id()
			return protocol.Acknowledged
		})
	}
	const n = 300
	for range n {
		s.publish("r", []byte("x"))
	}
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], n)
	equal(s, "delivered", q.Counters[wire.CountDelivered], n)
	seen := map[string]bool{}
	for range n {
		id := <-handled
		if seen[id] {
			s.Errorf("message %s was handled twice", id)
		}
		seen[id] = true
	}
}

// acknowledged checks that a message is settled by the worker's reply, not by its delivery.
func (s *suite) acknowledged() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("x"))
	d := w.next()
	s.await("r", "a delivery in flight", func(q wire.QueueInfo) bool { return q.InFlight == 1 && q.Ready == 0 })
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 1)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
}

// plainReplies checks that replies without an outcome header are interpreted as success or as NATS
// micro errors.
func (s *suite) plainReplies() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("x"))
	w.next().reply(&nats.Msg{Data: []byte("a result")})
	equal(s, "acknowledged", s.awaitEmpty("r", 0).Counters[wire.CountAcknowledged], 1)

	s.publish("r", []byte("y"))
	for range 3 {
		w.next().reply(&nats.Msg{Header: nats.Header{
			protocol.HeaderServiceError: {"no such row"}, protocol.HeaderServiceErrorCode: {"404"},
		}})
	}
	equal(s, "error", s.awaitDeadLetters("r", 1)[0].Error, "no such row")
}

// failed checks that a failing message gets three numbered attempts by default and then becomes a
// dead letter.
func (s *suite) failed() {
	w := s.worker(s.on("r"))
	ack := s.publish("r", []byte("x"))
	for attempt := 1; attempt <= 3; attempt++ {
		d := w.next()
		equal(s, "attempt", d.attempt(), attempt)
		equal(s, "message id", d.id(), ack.MessageID)
		equal(s, "max retries", d.Header.Get(protocol.HeaderMaxRetries), "3")
		d.endWith(protocol.Failed, "no luck")
	}
	deadLetter := s.awaitDeadLetters("r", 1)[0]
	equal(s, "attempts", deadLetter.Attempts, 3)
	equal(s, "reason", deadLetter.Reason, protocol.ReasonFailed)
	q := s.awaitEmpty("r", 1)
	equal(s, "failed", q.Counters[wire.CountFailed], 3)
	equal(s, "retried", q.Counters[wire.CountRetried], 2)
	equal(s, "dead-lettered", q.Counters[wire.CountDeadLettered], 1)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 3)
}

// retryLimit checks that max_retries is the total number of attempts.
func (s *suite) retryLimit() {
	for _, n := range []int{1, 2, 3, 5} {
		route := "r" + string(rune('0'+n))
		spec := s.on(route)
		spec.MaxRetries = n
		w := s.worker(spec)
		s.publish(route, []byte("x"))
		for attempt := 1; attempt <= n; attempt++ {
			d := w.next()
			equal(s, "attempt", d.attempt(), attempt)
			d.end(protocol.Failed)
		}
		equal(s, "attempts", s.awaitDeadLetters(route, 1)[0].Attempts, uint32(n))
		equal(s, "delivered", s.awaitEmpty(route, 1).Counters[wire.CountDelivered], uint64(n))
	}
}

// backoff checks that the delay doubles and that no retry is early.
func (s *suite) backoff() {
	const base = 100 * time.Millisecond
	spec := s.on("r")
	spec.MaxRetries, spec.BackoffMs = 4, base.Milliseconds()
	w := s.worker(spec)
	s.publish("r", []byte("x"))
	var ended time.Time
	for attempt := 1; attempt <= 4; attempt++ {
		d := w.next()
		if attempt > 1 {
			if want, gap := base<<(attempt-2), d.arrived.Sub(ended); gap < want {
				s.Errorf("attempt %d arrived after %v, want at least %v", attempt, gap, want)
			}
		}
		ended = time.Now()
		d.end(protocol.Failed)
	}
	s.awaitEmpty("r", 1)
}

// retryAfter checks that a retry honors the delay that the worker requests.
func (s *suite) retryAfter() {
	const requested = 400 * time.Millisecond
	fifo := s.on("fifo")
	fifo.Type = protocol.TypeFIFO
	for _, spec := range []clientwire.SubscriptionSpec{s.on("r"), fifo} {
		spec.BackoffMs = 1
		w := s.worker(spec)
		s.publish(spec.Route, []byte("x"))
		first := w.next()
		ended := time.Now()
		first.reply(&nats.Msg{Header: nats.Header{
			protocol.HeaderOutcome: {string(protocol.Failed)}, protocol.HeaderRetryAfter: {"400"},
		}})
		again := w.next()
		equal(s, "attempt", again.attempt(), 2)
		if gap := again.arrived.Sub(ended); gap < requested {
			s.Errorf("%s: attempt 2 arrived after %v, want at least the requested %v", spec.Route, gap, requested)
		}
		again.end(protocol.Acknowledged)
		s.awaitEmpty(spec.Route, 0)
	}
}

// rejected checks that a rejection creates a dead letter after one delivery.
func (s *suite) rejected() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("bad"))
	w.next().endWith(protocol.Rejected, "invalid payload")
	deadLetter := s.awaitDeadLetters("r", 1)[0]
	equal(s, "reason", deadLetter.Reason, protocol.ReasonRejected)
	equal(s, "error", deadLetter.Error, "invalid payload")
	equal(s, "attempts", deadLetter.Attempts, 1)
	equal(s, "payload", string(deadLetter.Payload), "bad")
	q := s.awaitEmpty("r", 1)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 1)
	equal(s, "rejected", q.Counters[wire.CountRejected], 1)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
}

// incomplete checks that a non-final or unknown outcome causes a redelivery without consuming an
// attempt.
func (s *suite) incomplete() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("x"))
	outcomes := []protocol.Outcome{protocol.Pending, protocol.Delivered, protocol.Expired, "whatever"}
	for _, o := range outcomes {
		d := w.next()
		equal(s, "attempt", d.attempt(), 1)
		d.end(o)
	}
	d := w.next()
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "incomplete", q.Counters[wire.CountIncomplete], uint64(len(outcomes)))
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
}

// reservedOutcomes checks that a worker cannot report an oversized outcome or one that only the
// router may assign, such as worker_lost. The delivery is counted as incomplete and repeated without
// consuming an attempt.
func (s *suite) reservedOutcomes() {
	w := s.worker(s.on("r"))
	outcomes := []protocol.Outcome{protocol.WorkerLost, protocol.Outcome(strings.Repeat("x", 64<<10))}
	for _, o := range outcomes {
		s.publish("r", []byte("x"))
		w.next().end(o)
		d := w.next()
		equal(s, "attempt", d.attempt(), 1)
		d.end(protocol.Acknowledged)
	}
	q := s.awaitEmpty("r", 0)
	equal(s, "incomplete", q.Counters[wire.CountIncomplete], uint64(len(outcomes)))
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
	equal(s, "worker_lost", q.Counters[wire.CountWorkerLost], 0)
}

// incompleteBackoff checks that a message whose worker keeps replying with a non-final outcome is
// redelivered with exponential backoff. The backoff grows to 30 s, so only the first steps are
// checked.
func (s *suite) incompleteBackoff() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("x"))
	var ended time.Time
	for n := range 5 {
		d := w.next()
		if pause := 100 * time.Millisecond << max(n-1, 0); n > 0 && d.arrived.Sub(ended) < pause {
			s.Errorf("delivery %d came after %v, want at least %v", n+1, d.arrived.Sub(ended), pause)
		}
		ended = time.Now()
		d.end(protocol.Pending)
	}
}

// cancelled checks that a canceled delivery is requeued without consuming an attempt, and can go to
// the same or another worker.
func (s *suite) cancelled() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("x"))
	w.next().end(protocol.Cancelled)
	d := w.next()
	equal(s, "attempt", d.attempt(), 1)
	other := s.worker(s.on("r"))
	d.end(protocol.Cancelled)
	w.deregister()
	d = other.next()
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
	equal(s, "incomplete", q.Counters[wire.CountIncomplete], 0)
}

// timeout checks that a delivery without a timely outcome fails and that its late outcome is
// ignored.
func (s *suite) timeout() {
	spec := s.on("r")
	spec.TimeoutMs, spec.MaxRetries = 200, 2
	w := s.worker(spec)
	began := time.Now()
	s.publish("r", []byte("x"))
	first := w.next()
	equal(s, "time limit", first.Header.Get(protocol.HeaderTimeout), "200")
	second := w.next()
	equal(s, "attempt", second.attempt(), 2)
	if waited := second.arrived.Sub(began); waited < 200*time.Millisecond {
		s.Errorf("the second attempt arrived %v after the publish, before the first timed out", waited)
	}
	first.end(protocol.Acknowledged)
	s.await("r", "a superseded outcome", func(q wire.QueueInfo) bool { return q.InFlight == 1 || q.Dead == 1 })
	deadLetter := s.awaitDeadLetters("r", 1)[0] // the second attempt also times out
	equal(s, "reason", deadLetter.Reason, protocol.ReasonTimeout)
	equal(s, "attempts", deadLetter.Attempts, 2)
	q := s.awaitEmpty("r", 1)
	equal(s, "failed", q.Counters[wire.CountFailed], 2)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 0)
}

// noResponders checks that a message stays queued, without consuming an attempt, until a registered
// worker subscribes to its delivery subject.
func (s *suite) noResponders() {
	w := s.unregistered()
	r := mustRequest[clientwire.RegisterReply](s, clientwire.SubjectRegister, clientwire.RegisterRequest{
		WorkerID: w.id, Name: w.name, Revision: 1, Subscriptions: []clientwire.SubscriptionSpec{s.on("r")},
	})
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	s.publish("r", []byte("x"))
	s.consistently("no delivery before the subscription", func() bool { return len(w.deliveries) == 0 })
	w.listen(r.Subscriptions[0])
	d := w.next()
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
	equal(s, "worker_lost", q.Counters[wire.CountWorkerLost], 0)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 1)
}

// lateListener checks that messages published before any worker subscribes are later delivered in
// order.
func (s *suite) lateListener() {
	for _, text := range []string{"1", "2", "3"} {
		s.publish("r", []byte(text))
	}
	s.wantReady(scope.ScopedName(s.execution, "r"), 3)
	spec := s.on("r")
	spec.Concurrency = new(1)
	w := s.worker(spec)
	for _, text := range []string{"1", "2", "3"} {
		d := w.next()
		equal(s, "payload", string(d.Data), text)
		d.end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}

// workerLost checks that killing a worker during a delivery consumes no attempt.
func (s *suite) workerLost() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("x"))
	w.next()
	w.crash()
	other := s.worker(s.on("r"))
	d := other.next()
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
	equal(s, "worker_lost", q.Counters[wire.CountWorkerLost], 1)
}

// firstOutcome checks that only the first outcome of a delivery counts and that an outcome with a
// forged token is ignored.
func (s *suite) firstOutcome() {
	w := s.worker(s.on("r"))
	s.publish("r", []byte("x"))
	d := w.next()
	forged := bytes.Repeat([]byte("A"), len(d.Reply)-len(clientwire.SubjectOutcome)-len("router-00."))
	shard, _, _ := clientwire.SplitOutcome(d.Reply)
	if err := w.nc.Publish(clientwire.SubjectOutcome+shard+"."+string(forged), nil); err != nil {
		s.Fatal(err)
	}
	d.end(protocol.Rejected)
	d.end(protocol.Acknowledged)
	d.end(protocol.Failed)
	s.awaitDeadLetters("r", 1)
	q := s.awaitEmpty("r", 1)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 1)
	equal(s, "acknowledged", q.Counters[wire.CountAcknowledged], 0)
}
