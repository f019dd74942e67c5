package remote

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/remote/prefetch"
)

// settleBurst delivers 30 messages of queue "q" and settles 20 of them.
func (f *fixture) settleBurst() {
	for id := range byte(30) {
		f.deliver(own(id))
	}
	for _, e := range f.EntriesOf("q")[:20] {
		f.Settle(e, ledger.Acknowledged)
	}
}

func TestWindow_StalledQueueReturnsExtraMessages(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		f.settleBurst()
		want(f, "window", q.window, 17)
		want(f, "reported window", f.Activity("q").Prefetch, 17)
		f.advance(3 * prefetch.Period)
		want(f, "window without progress", q.window, 1)
		want(f, "unsettled messages", f.LiveCount("q"), 10)
		f.advance(surplusTimeout)
		want(f, "unsettled messages after the timeout", f.LiveCount("q"), 1)
	}, func(info *driver.Info) { info.HasConsumerTimeout = true })
}

func TestWindow_ConstantForFIFO(t *testing.T) {
	run(t, func(f *fixture) {
		q := f.addQueue("q")
		f.Demand("q", broker.Demand{Window: 1, FIFO: true})
		f.settleBurst()
		want(f, "window", q.window, 1)
	})
}
