package router_test

import (
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

func TestBackpressure_DoesNotDelayFailureForQuota(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", func(o *router.Options) {
		o.Limits.QueueMessages = 512 // lowers the threshold to its minimum
		o.Space = func() (wire.DiskSpace, error) { return wire.DiskSpace{Free: 1 << 20, Total: 1 << 20}, nil }
	})
	first := f.startWorker(queueOf("first"), func(s *wire.Subscription) { s.Backpressure = protocol.Some(true) })
	f.mustPublish("first")
	first.finish(first.next(), nil, joinOf(40)...)
	f.awaitEmpty("first")
	f.mustPublish("first")
	f.await("backpressure", func() bool { return slices.Equal(f.queue("first").WaitsFor, []string{"item"}) })
	items := f.startWorker(queueOf("item"), func(s *wire.Subscription) { s.Concurrency = 1 })
	f.fillQuotaWithResults(items)
	if got := f.execution(wire.ExecutionRequest{Close: new(clientwire.Ending), WaitMs: testTimeout.Milliseconds()}); got.Reason != protocol.EndQuota {
		t.Errorf("got %+v, want a failure for the quota", got)
	}
}
