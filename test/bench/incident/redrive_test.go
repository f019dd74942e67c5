//go:build integration

package incident_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	probeInterval   = 5 * time.Millisecond
	redriveDuration = 10 * time.Second // of a throttled redrive, if there are enough dead letters
)

// redriveRates are in messages per second. The last redrive is unthrottled.
var redriveRates = []int{1_000, 10_000, 0}

// measureRedrives runs a task at each rate. It reports the rate at which workers receive the messages,
// and the p99 latency of another queue during the task and before it.
func (in *incident) measureRedrives(b *testing.B) {
	var mu sync.Mutex
	var received int64
	var first, last time.Time
	workers := in.For(b).Connect()
	for route := range routes {
		harness.Work(b, workers, fmt.Sprint("incident-", route), fmt.Sprint("r", route), func(context.Context, *client.Delivery) error {
			mu.Lock()
			defer mu.Unlock()
			if last, received = time.Now(), received+1; received == 1 {
				first = last
			}
			return nil
		}, client.Concurrency(128))
	}
	p := newProbe(b, in.For(b))
	for _, rate := range redriveRates {
		name, limit := "unthrottled", in.size/2
		if rate > 0 {
			name, limit = strconv.Itoa(rate), min(rate*int(redriveDuration.Seconds()), in.size/2-in.size/10)
		}
		b.Run(name, func(b *testing.B) {
			idle := p.p99(b, func() { harness.Wait(b, redriveDuration/2) })
			busy := p.p99(b, func() {
				t := in.For(b).StartTask(wire.TaskRedrive, wire.TaskStartRequest{All: true, Limit: int64(limit), Rate: float64(rate)})
				harness.Await(b, "the redriven messages", func() bool {
					mu.Lock()
					defer mu.Unlock()
					return received == t.Total
				})
			})
			mu.Lock()
			defer mu.Unlock()
			achieved := float64(received) / last.Sub(first).Seconds()
			received = 0
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(achieved, "messages/s")
			b.ReportMetric(idle, "ms-p99-idle")
			b.ReportMetric(busy, "ms-p99-during")
			b.ReportMetric(busy/idle, "ratio")
		})
	}
}

// probe measures the time from publish to handler in a queue that has no dead letters.
type probe struct {
	client   *client.Client
	received chan time.Time
}

func newProbe(b *testing.B, m *harness.Mesh) *probe {
	p := &probe{client: m.Connect(), received: make(chan time.Time, 1)}
	harness.Work(b, p.client, "bystander", "probe", func(context.Context, *client.Delivery) error {
		p.received <- time.Now()
		return nil
	})
	return p
}

// p99 sends one message at a time while during runs, and returns their p99 latency in milliseconds.
func (p *probe) p99(b *testing.B, during func()) float64 {
	var times []time.Duration
	ctx, cancel := context.WithCancel(b.Context())
	var probing sync.WaitGroup
	probing.Go(func() {
		for tick := time.Tick(probeInterval); len(times) == 0 || ctx.Err() == nil; <-tick {
			sent := time.Now()
			if _, err := p.client.Publish(b.Context(), client.Queue("bystander", "probe"), []byte("x")); err != nil {
				b.Error(err)
				return
			}
			select {
			case at := <-p.received:
				times = append(times, at.Sub(sent))
			case <-b.Context().Done():
				return
			}
		}
	})
	b.Cleanup(probing.Wait)
	during()
	cancel()
	probing.Wait()
	if b.Failed() {
		b.FailNow()
	}
	slices.Sort(times)
	return times[len(times)*99/100].Seconds() * 1000
}
