//go:build sim

package sim

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/liveness"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// busyFleet is a set of workers, half of which run a job until finish is closed.
type busyFleet struct {
	hosts  []*host
	jobs   int64
	starts atomic.Int64
	finish chan struct{}
}

// startFleet returns once the routers no longer excuse a worker's absence with their own start.
func (f *fixture) startFleet(size int) *busyFleet {
	all := &busyFleet{jobs: int64(size / 2), finish: make(chan struct{})}
	for i := range size {
		h := f.newHost(fmt.Sprint("worker-", i))
		all.hosts = append(all.hosts, h)
		_, err := f.connect(h, client.DrainTimeout(0)).Work(f.Context(), "e", "r", func(ctx context.Context, _ *client.Delivery) error {
			all.starts.Add(1)
			select {
			case <-all.finish:
			case <-ctx.Done():
			}
			return ctx.Err()
		}, client.Concurrency(1))
		f.must(err)
	}
	for range all.jobs {
		f.publish()
	}
	time.Sleep(longestFault)
	return all
}

func TestMassReconnect_RepeatsNoJob(t *testing.T) {
	for name, c := range map[string]struct {
		size    int
		disrupt func(f *fixture, h *host)
	}{
		"few workers":   {6, func(_ *fixture, h *host) { h.cut(8 * time.Second) }},
		"slow logins":   {60, func(f *fixture, h *host) { h.cut(upTo(f.random, 20*time.Second)) }},
		"stalled proxy": {20, func(_ *fixture, h *host) { h.stall(both, 30*time.Second) }},
	} {
		t.Run(name, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				all := f.startFleet(c.size)
				for _, h := range all.hosts {
					c.disrupt(f, h)
				}
				time.Sleep(2 * longestFault)
				close(all.finish)
				f.wantTotals(totals{acknowledged: uint64(all.jobs)})
				if got := all.starts.Load(); got != all.jobs {
					f.Errorf("got %d starts, want %d", got, all.jobs)
				}
			})
		})
	}
}

func TestMassFailure_WorkersAreLostAfterBoundedWait(t *testing.T) {
	withQueue(t, func(f *fixture) {
		all, began := f.startFleet(20), time.Now()
		for _, h := range all.hosts {
			h.cut(forever)
		}
		const want = clientwire.KeepaliveTimeout + liveness.MaxExtension
		time.Sleep(want - clientwire.KeepaliveInterval - time.Second) // awaitQueue polls less often the longer it waits
		f.awaitQueue("the loss of all workers", func(q wire.QueueInfo) bool {
			return q.Consumers == 0 && q.Counters[wire.CountWorkerLost] == uint64(all.jobs)
		})
		if got := time.Since(began); (got - want).Abs() > clientwire.KeepaliveInterval {
			f.Errorf("got the loss after %v, want about %v", got, want)
		}
	})
}

func TestMassReconnect_UnreadDeliveryConsumesNoAttempt(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(client.Timeout(time.Second))
		for i := range 10 {
			f.wantObserve(f.connect(k.host), fmt.Sprint("o", i), "")
		}
		k.stall(both, 30*time.Second)
		k.next(f.publish(), 1) <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

func TestKilledWorker_MessageIsRedeliveredWithinSeconds(t *testing.T) {
	withQueue(t, func(f *fixture) {
		killed, id := f.work(), f.publish()
		killed.next(id, 1)
		other := f.work()
		time.Sleep(longestFault)
		killed.cut(forever)
		began := time.Now()
		other.next(id, 1) <- nil
		if got, limit := time.Since(began), 4500*time.Millisecond; got > limit {
			f.Errorf("got a redelivery after %v, want at most %v", got, limit)
		}
	})
}
