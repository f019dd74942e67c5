package queue_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

func TestTrimIdle_KeepsOneConsumerUntilNextMessage(t *testing.T) {
	t.Parallel()
	s := newRouteShard(t)
	for i := range 4 {
		w := allExecutions(1, wire.StoredOptions{})
		w.Worker.ID = strconv.Itoa(i)
		s.Queues.Routes.SyncWorker(w)
	}
	q := s.Queues.GetOrCreate(scope.ScopedName("e", "r"))
	trim := func(subscriptions int) {
		t.Helper()
		s.tick()
		s.Advance(2 * time.Second)
		s.Queues.Routes.TrimIdle()
		shardtest.Equal(t, "consumers in memory", len(q.Consumers), 1)
		shardtest.Equal(t, "reported consumers", q.ConsumerCount(), subscriptions)
		shardtest.Equal(t, "next trim", s.Queues.Routes.NextTrim(), clock.Never)
	}
	trim(4)
	s.Queues.Routes.SyncWorker(workers.RouteWorker{Worker: q.Consumers[0].Worker})
	trim(3)
	s.enqueue("e", 4)
	shardtest.Equal(t, "deliveries", s.tick(), "e e e") //nolint:dupword // one execution id per delivery
	s.Advance(2 * time.Second)
	s.Queues.Routes.TrimIdle()
	shardtest.Equal(t, "consumers of a queue with messages", len(q.Consumers), 3)
}
