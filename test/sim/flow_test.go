//go:build sim

package sim

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

// flow is a world with three routers. The payload of each message is its handler's duration.
type flow struct {
	fixture

	mu   sync.Mutex
	runs []flowRun
}

type flowRun struct {
	execution  string
	start, end time.Time
}

func withThreeRouters(t *testing.T, b backend, scenario func(*flow)) {
	simulate(t, testseed.Seed(t), b, func(w *world) {
		w.instances = append(w.instances, newInstance(w, "router", "c"))
		w.instance("router-c").start()
		w.await("three routers to own shards", func() error {
			all, _, err := admin.Ready(meshtest.Context(w), w.admin)
			owners, shards := 0, 0
			for _, r := range all {
				if r.Service == "router" && r.Ready && len(r.Shards) > 0 {
					owners, shards = owners+1, shards+len(r.Shards)
				}
			}
			if err == nil && (owners != 3 || shards != routerShards) {
				return fmt.Errorf("got %+v", all)
			}
			return err
		})
		scenario(&flow{fixture: fixture{w, w.connect(w.newHost("producer"))}})
	})
}

// fill publishes n messages, which the executions share equally.
func (f *flow) fill(executions, n int, duration func() time.Duration) {
	for i := range n {
		harness.Publish(f, f.producer, client.Queue(fmt.Sprint("e", i%executions), "r"), duration().String())
	}
}

func (f *flow) handle(ctx context.Context, d *client.Delivery) error {
	duration, err := time.ParseDuration(string(d.Data))
	start := time.Now()
	sleep(ctx, duration)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.runs = append(f.runs, flowRun{d.Execution, start, time.Now()})
	return err
}

func (f *flow) workAll(workers int, opts ...client.WorkOption) {
	for range workers {
		_, err := f.connect(f.newHost("worker")).WorkAll(f.Context(), "r", f.handle, append(opts, client.MaxRetries(1))...)
		f.must(err)
	}
}

// wantRuns checks that each of n messages was delivered, run and acknowledged once, and returns the runs.
func (f *flow) wantRuns(n int) []flowRun {
	f.Helper()
	f.await("all acknowledgments", func() error {
		queues, err := f.queues()
		var delivered, acknowledged, dead int
		for _, q := range queues {
			delivered += int(q.Counters[wire.CountDelivered])
			acknowledged += int(q.Counters[wire.CountAcknowledged])
			dead += int(q.Dead)
		}
		if err == nil && (delivered != n || acknowledged != n || dead != 0) {
			return fmt.Errorf("got %d delivered, %d acknowledged and %d dead, want %d, %[4]d and 0", delivered, acknowledged, dead, n)
		}
		return err
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.runs) != n {
		f.Errorf("got %d runs, want %d", len(f.runs), n)
	}
	return f.runs
}

func oneSecond() time.Duration { return time.Second }

func TestFlow_SurplusConsumesNoAttempt(t *testing.T) {
	for _, b := range backends {
		t.Run(string(b), func(t *testing.T) {
			withThreeRouters(t, b, func(f *flow) {
				f.workAll(1, client.Concurrency(2), client.Timeout(2*time.Second))
				f.fill(10, 30, oneSecond)
				f.wantRuns(30)
			})
		})
	}
}

func TestFlow_JobsOfSeveralQueuesConsumeNoAttempt(t *testing.T) {
	withThreeRouters(t, builtinBroker, func(f *flow) {
		_, err := f.connect(f.newHost("worker")).Handle(f.Context(), protocol.DefaultNamespace, "f", func(ctx context.Context, _ []byte) ([]byte, error) {
			return nil, f.handle(ctx, &client.Delivery{Data: []byte("1s")})
		}, client.Concurrency(1))
		f.must(err)
		for i := range 12 {
			queue := fmt.Sprint("q", i%6)
			_, err = f.producer.Define(f.Context(), queue, client.MaxRetries(1), client.Timeout(2*time.Second))
			f.must(err)
			_, err = f.producer.Enqueue(f.Context(), queue, "f", []byte("{}"))
			f.must(err)
		}
		f.wantRuns(12)
	})
}

func TestFlow_SurvivesRouterCrash(t *testing.T) {
	withThreeRouters(t, builtinBroker, func(f *flow) {
		f.fill(10, 30, oneSecond)
		f.workAll(1, client.Concurrency(2), client.Timeout(2*time.Second))
		time.Sleep(2500 * time.Millisecond)
		f.instance("router-a").crash()
		f.wantRuns(30)
	})
}

func TestFlow_SurplusMovesToIdleWorkers(t *testing.T) {
	withThreeRouters(t, builtinBroker, func(f *flow) {
		f.workAll(12, client.Concurrency(1))
		f.fill(12, 12, func() time.Duration { return 20 * time.Second })
		published := time.Now()
		for _, r := range f.wantRuns(12) {
			if waited := r.start.Sub(published); waited > 500*time.Millisecond {
				f.Errorf("%s started after %v, want at most 500ms", r.execution, waited)
			}
		}
	})
}

// Each router gets every third turn and has at most ten of the executions, which take turns within it.
func TestFlow_RoutersTakeTurns(t *testing.T) {
	withThreeRouters(t, builtinBroker, func(f *flow) {
		const executions, messages, round = 12, 240, 3 * 10
		f.fill(executions, messages, func() time.Duration { return 200 * time.Millisecond })
		f.workAll(1, client.Concurrency(1))
		served := map[string]int{}
		for _, r := range f.wantRuns(messages)[:round] {
			served[r.execution]++
		}
		if len(served) != executions {
			f.Errorf("got %v in the first %d runs, want all %d executions", served, round, executions)
		}
	})
}

func TestFlow_KeepsWorkersBusy(t *testing.T) {
	const workers, executions, window = 12, 12, 20 * time.Second
	for _, concurrency := range variants(1, 4) {
		t.Run(fmt.Sprint("concurrency ", concurrency), func(t *testing.T) {
			withThreeRouters(t, builtinBroker, func(f *flow) {
				slots := workers * concurrency
				f.fill(executions, 25*slots, func() time.Duration { return time.Duration(100+f.random.IntN(1901)) * time.Millisecond })
				f.workAll(workers, client.Concurrency(concurrency), client.Timeout(3*time.Second))
				from, busy := time.Now(), time.Duration(0)
				for _, r := range f.wantRuns(25 * slots) {
					busy += max(0, min(r.end.Sub(from), window)-max(r.start.Sub(from), 0))
				}
				share := busy.Seconds() / window.Seconds() / float64(slots)
				f.Logf("busy share: %.4f", share)
				if share < 0.98 {
					f.Errorf("got a busy share of %.3f, want at least 0.98", share)
				}
			})
		})
	}
}

func TestFlow_UnreadDeliveryKeepsItsTimeout(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(client.Timeout(time.Second), client.MaxRetries(1))
		k.stall(both, 3*time.Second)
		k.next(f.publish(), 1) <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

// The worker's keepalives arrive, but it starts no handler while a round trip takes longer than its lease.
func TestFlow_SlowNetworkConsumesNoAttempt(t *testing.T) {
	for name, order := range namedVariants(map[string]client.WorkOption{"standard": client.Concurrency(1), "fifo": client.Serial(true)}, "fifo") {
		t.Run(name, func(t *testing.T) {
			withQueueOnEachBroker(t, func(f *fixture) {
				k := f.work(order, client.Timeout(time.Second), client.MaxRetries(1))
				f.net.locked(func() { k.delay = 4 * time.Second })
				time.Sleep(10 * time.Second)
				id := f.publish()
				time.Sleep(10 * time.Minute)
				k.wantNone()
				f.net.locked(func() { k.delay = 0 })
				k.next(id, 1) <- nil
				f.wantTotals(totals{acknowledged: 1})
			})
		})
	}
}
