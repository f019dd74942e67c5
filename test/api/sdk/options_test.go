package sdk_test

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

func TestOptions_ExplicitDefaultsAreSent(t *testing.T) {
	s := startFakeMesh(t)
	if _, err := s.connect().Observe(t.Context(), "news", done, client.Concurrent(), client.Delay(0), client.Retention(0)); err != nil {
		t.Fatal(err)
	}
	if got := s.awaitSubscription(1); got.Type != protocol.TypeConcurrent || got.Retention != "0s" || got.DelayMs != protocol.Some[int64](0) {
		t.Errorf("got %+v, want an explicit type, retention and delay", got)
	}
}

// TestStop_KeepsRunningDeliveryOfInheritedFIFO checks that Stop does not requeue a running delivery
// that is marked FIFO, even though the worker did not set the FIFO option. Requeuing the message
// would let another worker process the same message group at the same time.
func TestStop_KeepsRunningDeliveryOfInheritedFIFO(t *testing.T) {
	t.Parallel()
	s := startFakeMesh(t)
	outcomes := s.outcomeMessages("shard")
	started, release := make(chan struct{}, 1), make(chan struct{})
	w := s.work(s.connect(client.DrainTimeout(time.Millisecond)), func(context.Context, *client.Delivery) error {
		started <- struct{}{}
		<-release
		return nil
	})
	data := frame.AppendDelivery(frame.BeginDeliveries(nil, 1), &frame.Delivery{Subscription: w.ID(), Token: []byte("a"), Attempt: 1, FIFO: true})
	if err := s.nc.PublishRequest(frameSubject(receive(t, s.registrations).WorkerID, wire.DeliverFrames), clientwire.SubjectOutcome+"shard.whole", data); err != nil {
		t.Fatal(err)
	}
	receive(t, started)
	wantCode(t, w.Stop(t.Context()), protocol.CodeTimeout)
	close(release)
	if got := framedOutcomes(t, outcomes, 1)["a"].Outcome; got != protocol.Acknowledged {
		t.Errorf("outcome = %s, want %s", got, protocol.Acknowledged)
	}
}
