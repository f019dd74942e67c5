package brokertest

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// timedWorker returns a worker that is eligible for prefetch. Its deliveries have only a reply subject.
func (s *suite) timedWorker(spec clientwire.SubscriptionSpec) *worker {
	s.Helper()
	w := s.unregistered()
	w.mu.Lock()
	w.acceptsFrames, w.specs, w.revision = true, []clientwire.SubscriptionSpec{spec}, 1
	req := w.registration()
	w.mu.Unlock()
	w.subscribe(registryRequest[clientwire.RegisterReply](s, clientwire.SubjectRegister, req).Deliver, func(m *nats.Msg) {
		shard, _, _ := clientwire.SplitOutcome(m.Reply)
		_, items := frame.Deliveries(m.Data)
		for d, err := range items {
			if err != nil {
				s.Errorf("failed to decode a delivery frame: %v", err)
				return
			}
			w.onDelivery(&nats.Msg{Reply: clientwire.SubjectOutcome + shard + "." + string(d.Token)})
		}
	})
	return w
}

// acknowledgeAsFast acknowledges d with the timings of an empty handler.
func (d delivery) acknowledgeAsFast() {
	shard, token, _ := clientwire.SplitOutcome(d.Reply)
	d.w.sendReply(&nats.Msg{
		Subject: clientwire.SubjectOutcome + shard + "." + clientwire.OutcomeFrame,
		Data:    frame.AppendOutcome(nil, &frame.Outcome{Token: token, Outcome: protocol.Acknowledged, Ran: time.Microsecond}),
	})
}

// prefetch checks that a fast worker receives more than its concurrency, and that its crash counts against at most the
// one delivery that was sent to a free slot.
func (s *suite) prefetch() {
	const messages, wanted = 200, 8
	s.publishBacklog(Backlog{Messages: messages}, clientwire.PublishQueueSubject(s.execution, "r"), func(int) nats.Header { return nats.Header{} })
	spec := s.on("r")
	spec.Concurrency = new(1)
	w := s.timedWorker(spec)
	pace := time.NewTicker(5 * time.Millisecond)
	defer pace.Stop()
	for len(w.deliveries) < wanted {
		for range max(1, len(w.deliveries)) {
			w.next().acknowledgeAsFast()
		}
		<-pace.C
	}
	w.crash()
	s.worker(s.on("r")).each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	counters := s.awaitEmpty("r", 0).Counters
	equal(s, "acknowledged", counters[wire.CountAcknowledged], messages)
	equal(s, "delivered", counters[wire.CountDelivered], messages+counters[wire.CountWorkerLost])
	if lost := counters[wire.CountWorkerLost]; lost > 1 {
		s.Errorf("got %d deliveries with a lost worker, want at most 1", lost)
	}
}
