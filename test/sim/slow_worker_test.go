//go:build sim

package sim

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// queueKind serves and fills one kind of queue. Its messages have one attempt.
type queueKind struct {
	serve   func(f *fixture, c *client.Client, timeout time.Duration, handle func())
	publish func(f *fixture)
}

func routeKind(options ...client.WorkOption) queueKind {
	serve := func(f *fixture, c *client.Client, timeout time.Duration, handle func()) {
		_, err := c.Work(f.Context(), "e", "r", func(context.Context, *client.Delivery) error {
			handle()
			return nil
		}, append(slices.Clone(options), client.Timeout(timeout), client.MaxRetries(1))...)
		f.must(err)
	}
	return queueKind{serve, func(f *fixture) {
		harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.MessageGroup(strconv.Itoa(f.random.IntN(5))))
	}}
}

var queueKinds = map[string]queueKind{
	"standard": routeKind(client.Concurrent()),
	"fifo":     routeKind(client.FIFO()),
	"jobs": {
		func(f *fixture, c *client.Client, timeout time.Duration, handle func()) {
			_, err := c.Define(f.Context(), "jobs", client.Timeout(timeout), client.MaxRetries(1))
			f.must(err)
			_, err = c.Handle(f.Context(), protocol.DefaultNamespace, "f", func(context.Context, []byte) ([]byte, error) {
				handle()
				return nil, nil
			})
			f.must(err)
		},
		func(f *fixture) {
			_, err := f.producer.Enqueue(f.Context(), "jobs", "f", []byte("{}"))
			f.must(err)
		},
	},
}

func (f *fixture) wantSlowWorkers(want ...string) {
	f.Helper()
	workers, err := admin.AllWorkers(f.Context(), f.admin, wire.WorkersRequest{})
	f.must(err)
	var got []string
	for _, w := range workers {
		if w.Slow {
			got = append(got, w.Name)
		}
	}
	if !slices.Equal(got, want) {
		f.Errorf("got the slow workers %q, want %q", got, want)
	}
}

func TestSlowWorker_LosesMessagesToHealthyWorker(t *testing.T) {
	for name, kind := range queueKinds {
		for _, roundTrip := range variants(5750*time.Millisecond, 3*time.Second, 4*time.Second, 8*time.Second) {
			for _, timeout := range variants(time.Hour, time.Second) {
				t.Run(fmt.Sprint(name, "/", roundTrip, "/", timeout), func(t *testing.T) {
					withQueue(t, func(f *fixture) { checkSlowWorker(f, kind, roundTrip, timeout) })
				})
			}
		}
	}
}

func checkSlowWorker(f *fixture, kind queueKind, roundTrip, timeout time.Duration) {
	const messages = 60
	var bySlow, byHealthy atomic.Int64
	link := f.newHost("slow")
	kind.serve(f, f.connect(link, client.Name("slow")), timeout, func() { bySlow.Add(1) })
	kind.serve(f, f.connect(f.newHost("healthy")), timeout, func() { byHealthy.Add(1) })
	publishAll := func(want int64) {
		for range messages {
			kind.publish(f)
			time.Sleep(time.Second)
		}
		time.Sleep(time.Second + 10*roundTrip)
		if got := bySlow.Load() + byHealthy.Load(); got != want {
			f.Fatalf("got %d runs, want %d", got, want)
		}
	}
	f.net.locked(func() { link.delay = roundTrip / 2 })
	publishAll(messages)
	if roundTrip > 3500*time.Millisecond {
		f.wantSlowWorkers("slow")
	}

	f.net.locked(func() { link.delay = 0 })
	before := bySlow.Load()
	publishAll(2 * messages)
	f.wantSlowWorkers()
	if bySlow.Load() == before {
		f.Error("got no run on the repaired worker, want some")
	}
}

func TestSlowWorker_KeepsRunningHandler(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(client.Timeout(time.Hour))
		result := k.next(f.publish(), 1)
		f.work()
		f.net.locked(func() { k.delay = 3 * time.Second })
		time.Sleep(5 * time.Minute)
		result <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

func TestSlowWorker_ReceivesMessageThatOthersCannotDecode(t *testing.T) {
	withQueue(t, func(f *fixture) {
		_, err := f.connect(f.newHost("old")).Work(f.Context(), "e", "r", func(context.Context, *client.Delivery) error { return errUnknownField })
		f.must(err)
		slow := f.work()
		f.net.locked(func() { slow.delay = 2250 * time.Millisecond })
		time.Sleep(30 * time.Second)
		slow.next(f.publish(), 1) <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

// The queue has no event at the repair of the link.
func TestSlowWorker_ReceivesBacklogOfBusyWorkerAfterRepair(t *testing.T) {
	withQueue(t, func(f *fixture) {
		busy := f.work(client.Timeout(time.Hour))
		result, slow := busy.next(f.publish(), 1), f.work()
		f.net.locked(func() { slow.delay = 3 * time.Second })
		time.Sleep(30 * time.Second)
		id := f.publish()
		time.Sleep(time.Minute)
		f.awaitQueue("a ready message without a stall", func(q wire.QueueInfo) bool { return q.Ready == 1 && q.Stall == nil })
		f.net.locked(func() { slow.delay = 0 })
		slow.next(id, 1) <- nil
		result <- nil
		f.wantTotals(totals{acknowledged: 2})
	})
}
