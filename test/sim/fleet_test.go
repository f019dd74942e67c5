//go:build sim

package sim

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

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
func (f *fixture) startFleet(size int, liveness time.Duration) *busyFleet {
	all := &busyFleet{jobs: int64(size+1) / 2, finish: make(chan struct{})}
	for i := range size {
		h := f.newHost(fmt.Sprint("worker-", i))
		all.hosts = append(all.hosts, h)
		options := []client.Option{client.DrainTimeout(0)}
		if liveness > 0 {
			options = append(options, client.LivenessTimeout(liveness))
		}
		_, err := f.connect(h, options...).Work(f.Context(), "e", "r", func(ctx context.Context, _ *client.Delivery) error {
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
	for name, c := range namedVariants(map[string]struct {
		size     int
		liveness time.Duration // 0 is the default
		disrupt  func(f *fixture, h *host)
	}{
		"one worker":    {1, 0, func(_ *fixture, h *host) { h.cut(8 * time.Second) }},
		"two workers":   {2, 0, func(_ *fixture, h *host) { h.cut(4 * time.Second) }},
		"few workers":   {6, 0, func(_ *fixture, h *host) { h.cut(8 * time.Second) }},
		"slow logins":   {60, 30 * time.Second, func(f *fixture, h *host) { h.cut(upTo(f.random, 20*time.Second)) }},
		"stalled proxy": {20, 40 * time.Second, func(_ *fixture, h *host) { h.stall(both, 30*time.Second) }},
	}, "one worker", "slow logins", "stalled proxy") {
		t.Run(name, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				all := f.startFleet(c.size, c.liveness)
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

func TestMassFailure_WorkersAreLostAfterLivenessTimeout(t *testing.T) {
	withQueue(t, func(f *fixture) {
		all, began := f.startFleet(20, 0), time.Now()
		for _, h := range all.hosts {
			h.cut(forever)
		}
		const want = clientwire.KeepaliveTimeout
		time.Sleep(want - clientwire.KeepaliveInterval - time.Second) // awaitQueue polls less often the longer it waits
		f.awaitQueue("the loss of all workers", func(q wire.QueueInfo) bool {
			return q.Consumers == 0 && q.Counters[wire.CountWorkerLost] == uint64(all.jobs)
		})
		if got := time.Since(began); (got - want).Abs() > clientwire.KeepaliveInterval {
			f.Errorf("got the loss after %v, want about %v", got, want)
		}
	})
}

// The failure of a router and the registries extends the worker's liveness timeout beyond the backstop of its delivery.
func TestMeshDisruption_UnreadDeliveryConsumesNoAttempt(t *testing.T) {
	for _, router := range []string{"router-a", "router-b"} { // one of them owns the queue
		t.Run(router, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				k := f.work(client.Timeout(time.Second))
				k.stall(both, 22*time.Second)
				id := f.publish()
				time.Sleep(8 * time.Second)
				f.instance(router).crash()
				f.each("registry", (*instance).crash)
				f.each("registry", (*instance).start)
				k.next(id, 1) <- nil
				f.wantTotals(totals{acknowledged: 1})
			})
		})
	}
}

// The silent workers belong to another queue, as those of another tenant would.
func TestKilledWorker_IsLostAfterLivenessTimeout(t *testing.T) {
	for _, silent := range []int{0, 12} {
		t.Run(fmt.Sprint(silent, " silent workers"), func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				killed, id := f.work(client.Timeout(time.Hour)), f.publish()
				killed.next(id, 1)
				other, silentHost := f.work(), f.newHost("silent")
				for i := range silent {
					f.wantObserve(f.connect(silentHost), fmt.Sprint("o", i), "")
				}
				time.Sleep(longestFault)
				silentHost.stall(both, forever)
				killed.cut(forever)
				began := time.Now()
				other.next(id, 1) <- nil
				least, most := clientwire.KeepaliveTimeout-clientwire.KeepaliveInterval, clientwire.KeepaliveTimeout+2*time.Second
				if got := time.Since(began); got < least || got > most {
					f.Errorf("got a redelivery after %v, want %v to %v", got, least, most)
				}
			})
		})
	}
}

func TestClosedWorker_MessageIsRedeliveredAtOnce(t *testing.T) {
	withQueue(t, func(f *fixture) {
		closed, id := f.work(), f.publish()
		closed.next(id, 1)
		other, began := f.work(), time.Now()
		f.must(closed.client.Close(f.Context()))
		other.next(id, 1) <- nil
		if got := time.Since(began); got > time.Second {
			f.Errorf("got a redelivery after %v, want at most 1s", got)
		}
	})
}
