//go:build integration

package scale_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// Memory is measured before and while a worker drains the backlog. Each message must be delivered
// once.
func TestBacklog_UsesLittleMemory(t *testing.T) {
	parallelUnlessSoak(t)
	const size = 128
	n := soakOr(t, 1_000_000, 20_000)
	m := harness.Start(t)
	c := m.Connect()
	p := startPublishing(t, c, size)
	publishing := timed(func() {
		for i := range n {
			p.publish(client.Queue("e", "r"), i)
		}
		p.finish()
	})
	waiting := m.Process().Memory()
	b := newDeliveryCounter(t, n)
	working := timed(func() {
		if _, err := c.Work(t.Context(), "e", "r", b.handle, client.Concurrency(256)); err != nil {
			t.Fatal(err)
		}
		b.await(n, 5*time.Minute)
	})
	harness.Await(t, "all messages to be settled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == uint64(n) })
	b.wantOnce(all)
	peak := m.Process().Memory().Peak
	logResultf(t, "%d messages of %d B: %d MiB with the backlog, %d MiB peak; published in %v, handled in %v",
		n, size, waiting.Now/mebibyte, peak/mebibyte, publishing, working)
	checkBound(t, "memory", peak, 512*mebibyte)
}
