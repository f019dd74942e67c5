package router_test

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A delayed FIFO message goes through the retry service even if it is already due when it is
// committed. Otherwise it would overtake earlier delayed messages.
func TestSchedule_DueFIFOMessageDoesNotOvertake(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	const messages = 20
	p := f.startWorker(newsObserverQueue, func(s *wire.Subscription) {
		s.Kind, s.Topic, s.Type, s.DelayMs = protocol.KindObserve, "news", protocol.TypeFIFO, protocol.Some[int64](1)
	})
	f.syncWorker("news", p.record)
	p.handleAll(func(*nats.Msg) protocol.Outcome { return protocol.Acknowledged })
	f.await("the first handover to the retry service", func() bool {
		f.publishAndCountListeners("news", "x")
		return len(f.receivedBy("retry")) > 0
	})
	f.await("the earlier messages to drain", func() bool {
		q := f.queueNamed(newsObserverQueue)
		return q.Ready+q.InFlight+q.InHandover == 0
	})
	handedOver, before := len(f.receivedBy("retry")), f.queueNamed(newsObserverQueue).Counters[wire.CountDelivered]
	for range messages {
		f.publishAndCountListeners("news", "x")
	}
	after := before
	f.await("all messages to be handed over", func() bool {
		after = f.queueNamed(newsObserverQueue).Counters[wire.CountDelivered]
		return len(f.receivedBy("retry"))-handedOver+int(after-before) >= messages
	})
	if after != before {
		t.Errorf("%d of %d messages were delivered directly, want 0", after-before, messages)
	}
}
