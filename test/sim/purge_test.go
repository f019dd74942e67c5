//go:build sim

package sim

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestPurge_IncludesDelayedMessagesInHandover(t *testing.T) {
	withQueue(t, func(f *fixture) {
		const n = 20
		for range 10 { // a purge overtakes the handovers in about half of the rounds, unless it waits for them
			// A stall keeps the retry service subscribed. After a cut, it can accept handovers before it accepts requests,
			// because they use separate connections, and the purge would rightly fail with UNAVAILABLE.
			f.each("retry", func(i *instance) { i.current.Load().host.stall(both, time.Second) })
			for range n {
				harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.Delay(time.Hour))
			}
			reply, err := admin.PurgeQueues(f.Context(), f.admin, wire.QueuePurgeRequest{Queue: fixtureQueue, Delayed: true})
			if err != nil || reply.Delayed != n {
				f.Errorf("got %+v and %v, want %d delayed messages", reply, err, n)
			}
		}
	})
}
