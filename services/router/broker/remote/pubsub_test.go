package remote

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func topicsOnly(i *driver.Info) { i.Capabilities.TopicsOnly = true }

func TestPubSub_DropsMessagesWithoutCapacity(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("t::observer:a")
		f.Bind("t::observer:offline", "t", func() {})
		for range maxLive + 1 {
			f.conn.topics["t"](own(1))
		}
		f.advance(0)
		want(f, "live", f.LiveCount("t::observer:a"), maxLive)
		want(f, "published", f.ledger.counts[ledger.Published], 2*(maxLive+1))
		want(f, "dropped", f.ledger.counts[ledger.Dropped], maxLive+2)
	}, topicsOnly)
}

func TestPubSub_UnsubscribesWithLastQueue(t *testing.T) {
	run(t, func(f *fixture) {
		f.addQueue("t::observer:a")
		f.addQueue("t::observer:b")
		f.Unbind("t::observer:a", "t")
		want(f, "subscriptions with one queue", len(f.conn.topics), 1)
		f.DeleteQueue("t::observer:b")
		want(f, "subscriptions without queues", len(f.conn.topics), 0)
	}, topicsOnly)
}

func TestPubSub_ReportsWriteResults(t *testing.T) {
	run(t, func(f *fixture) {
		for i, err := range []error{nil, driver.ErrUnconfirmed, driver.ErrRejected} {
			f.publish("1")
			f.finish(i, err)
		}
		f.wantEvents("stored", timedOut, unavailable)
	}, topicsOnly)
}
