package delivery

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestCancel_FIFOGroupWaitsForHandler(t *testing.T) {
	for name, stop := range map[string]func(t *testing.T, f *fixture, sent *nats.Msg){
		"outcome":     func(_ *testing.T, f *fixture, sent *nats.Msg) { f.reply(sent, protocol.Failed) },
		"worker lost": func(_ *testing.T, f *fixture, _ *nats.Msg) { f.tracker.HandleWorkerLost(f.worker) },
		"unreported":  func(t *testing.T, f *fixture, _ *nats.Msg) { f.reportTwice("w", reportOf(t)) },
	} {
		for state, age := range map[string]time.Duration{"running": 30 * time.Second, "timed out": 2 * time.Minute} {
			t.Run(name+"/"+state, func(t *testing.T) {
				f := newFixture(t, shardtest.FIFO("q", ""))
				e := f.Enqueue("q", 1, "first")
				f.Enqueue("q", 1, "second")
				sent := f.dispatch()[0]
				f.Advance(age)
				f.tracker.Expire()

				worker, token, canceled := f.tracker.Cancel(e)
				shardtest.Equal(t, "cancelled at the worker", canceled && worker == f.worker && token == sent.Reply, true)
				f.Queues.Of(e).MarkFinished(e) // the settlement is committed
				f.reportTwice("w", reportOf(t, token))
				shardtest.Equal(t, "deliveries while the handler runs", len(f.dispatch()), 0)

				stop(t, f, &sent)
				shardtest.Equal(t, "store", f.Builtin.Ops(), "sync discarded first")
				shardtest.Equal(t, "failures", len(f.failed), 0)
				shardtest.Equal(t, "unsettled", f.tracker.UnsettledCount()+f.worker.InFlight.Load(), 0)
				shardtest.Equal(t, "deliveries afterwards", len(f.dispatch()), 1)
			})
		}
	}
}

func TestCancel_HandlerMayOutlastItsQueue(t *testing.T) {
	f := newFixture(t, shardtest.FIFO("q", ""))
	e := f.Enqueue("q", 1, "only")
	q, sent := f.Queues.Of(e), f.dispatch()[0]
	f.tracker.Cancel(e)
	q.MarkFinished(e) // the settlement is committed
	f.Queues.Remove(q)

	f.reply(&sent, protocol.Failed)
	shardtest.Equal(t, "unsettled", f.tracker.UnsettledCount()+f.worker.InFlight.Load(), 0)
}
