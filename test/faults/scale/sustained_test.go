//go:build integration

package scale_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// Blocking publishers and a worker run for WAYBILL_SOAK, up to ten minutes.
func TestSustainedPublish_RateAndMemoryStayFlat(t *testing.T) {
	parallelUnlessSoak(t)
	const publishers, rounds = 64, 10
	period := soakOr(t, min(harness.Soak(t), 10*time.Minute), time.Second) / rounds
	m := harness.Start(t)
	c, to, payload := m.Connect(), client.Queue("e", "r"), make([]byte, 128)
	var published, handled atomic.Int64
	count := func(context.Context, *client.Delivery) error { handled.Add(1); return nil }
	if _, err := m.Connect().Work(t.Context(), "e", "r", count, client.Concurrency(256)); err != nil {
		t.Fatal(err)
	}
	var counts, resident []int64
	for range rounds {
		var running sync.WaitGroup
		before, end := published.Load(), time.Now().Add(period)
		for range publishers {
			running.Go(func() {
				for ; time.Now().Before(end); published.Add(1) {
					if _, err := c.Publish(t.Context(), to, payload); err != nil {
						t.Errorf("publish failed: %v", err)
						return
					}
				}
			})
		}
		running.Wait()
		counts, resident = append(counts, published.Load()-before), append(resident, m.Process().Memory().Now/mebibyte)
	}
	if _, err := c.Publish(t.Context(), to, payload, client.DedupID("own")); err != nil {
		t.Fatalf("publish with a deduplication id failed: %v", err)
	}
	harness.Await(t, "each message to be handled once", func() bool { return handled.Load() == published.Load()+1 })
	peak := m.Process().Memory().Peak
	logResultf(t, "messages per %v: %v; MiB: %v, peak %d", period, counts, resident, peak/mebibyte)
	checkBound(t, "memory", peak, 256*mebibyte)
	checkBound(t, "decrease of the messages per round", counts[0]-slices.Min(counts), counts[0]/4)
}
