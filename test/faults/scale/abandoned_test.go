//go:build integration

package scale_test

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// An observer (durable topic subscriber) that never reconnects uses disk only for messages
// published within its retention period. Removing the observer frees that space.
func TestAbandonedObserver_DiskUseIsBounded(t *testing.T) {
	parallelUnlessSoak(t)
	const size = 16 << 10
	n := soakOr(t, 1<<30/size, 16*mebibyte/size)
	m := harness.Start(t)
	c := m.Connect()
	there := newDeliveryCounter(t, n)
	observe(t, c, "there", there.handle)
	past := func(id string, retention int64, holds int64) {
		t.Helper()
		m.Set(config.Overrides{SubscriberRetentionMs: &retention})
		w, err := c.Observe(t.Context(), "news", there.handle, client.ObserverID(id))
		if err != nil {
			t.Fatal(err)
		}
		if err := w.Dispose(t.Context()); err != nil {
			t.Fatal(err)
		}
		publishing := startPublishing(t, m.Connect(), size)
		before := there.handled.Load()
		for i := range n {
			publishing.publish(client.Topic("news"), i)
		}
		publishing.finish()
		there.await(int(before)+n, 5*time.Minute)
		if info, listed := m.Observer("news::observer:" + id); !listed || info.Ready != holds {
			t.Errorf("%s holds %d, want %d", id, info.Ready, holds)
		}
	}
	const day = 24 * 60 * 60 * 1000
	past("at-once", 0, 0)
	var log int64
	base := func(what string) {
		t.Helper()
		harness.Await(t, what, func() bool { log = logSize(t, m); return log <= logSlack })
	}
	base("the log to shrink despite the abandoned observer")
	past("kept", day, int64(n))
	full := logSize(t, m)
	if removed, err := m.RemoveObserver("news::observer:kept"); err != nil || removed.Discarded != int64(n) {
		t.Fatalf("%+v, %v", removed, err)
	}
	base("the log to shrink after the observer is removed")
	logResultf(t, "%d MiB published with an abandoned observer: log %d MiB while retained, %d MiB after removal", n*size/mebibyte, full/mebibyte, log/mebibyte)
}

// Workers with many observers restart in turn under load. Each must reclaim its observer ids
// immediately and miss no message.
func TestRollingRestart_ObserversMissNothing(t *testing.T) {
	parallelUnlessSoak(t)
	workers, observers := soakOr(t, 100, 6), soakOr(t, 50, 5)
	m := harness.Start(t)
	n := workers * 5
	counters := make([][]*deliveryCounter, workers)
	programs := make([]*client.Client, workers)
	begin := func(i int) {
		c := m.Connect(client.Name(fmt.Sprint("worker-", i)), client.DrainTimeout(10*time.Second))
		programs[i] = c
		for j, b := range counters[i] {
			name := strconv.Itoa(j)
			if _, err := c.Observe(t.Context(), "topic-"+name, b.handle, client.ObserverID(fmt.Sprint("w", i, "-", j))); err != nil {
				t.Fatal(err)
			}
		}
	}
	starting := timed(func() {
		for i := range workers {
			for range observers {
				counters[i] = append(counters[i], newDeliveryCounter(t, n))
			}
			begin(i)
		}
	})
	publisher := startPublishing(t, m.Connect(), 128)
	number := 0
	var slowest time.Duration
	rolling := timed(func() {
		for i := range workers {
			slowest = max(slowest, timed(func() {
				ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
				defer cancel()
				if err := programs[i].Close(ctx); err != nil {
					t.Error(err)
				}
				for range n / workers {
					publisher.publish(client.Topic("topic-"+strconv.Itoa(number%observers)), number)
					number++
				}
				begin(i)
			}))
		}
	})
	publisher.finish()
	for _, ofWorker := range counters {
		for j, b := range ofWorker {
			expected := func(number int) bool { return number%observers == j }
			want := 0
			for i := range n {
				if expected(i) {
					want++
				}
			}
			b.await(want, harness.Timeout)
			b.wantOnce(expected)
		}
	}
	logResultf(t, "%d workers with %d observers each: startup %v, rolling restart %v, slowest restart %v", workers, observers, starting, rolling, slowest)
}
