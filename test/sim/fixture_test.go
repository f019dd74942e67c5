//go:build sim

package sim

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

// fixture is a world for directed cases on one queue, the route r of the execution e.
type fixture struct {
	*world

	producer *client.Client
}

var fixtureQueue = scope.ScopedName("e", "r")

func withQueue(t *testing.T, scenario func(*fixture)) {
	simulate(t, testseed.Seed(t), builtinBroker, func(w *world) { scenario(&fixture{w, w.connect(w.newHost("producer"))}) })
}

func withQueueOnEachBroker(t *testing.T, scenario func(*fixture)) {
	t.Run(string(builtinBroker), func(t *testing.T) { withQueue(t, scenario) })
	t.Run(string(remoteBroker), func(t *testing.T) { withRemoteQueue(t, scenario) })
}

// variants returns the variants of a case. The gate, which sets -short, runs only the first.
func variants[T any](all ...T) []T {
	if testing.Short() {
		return all[:1]
	}
	return all
}

// namedVariants is like variants for a table of names. The gate runs only those in inGate.
func namedVariants[T any](all map[string]T, inGate ...string) map[string]T {
	if !testing.Short() {
		return all
	}
	selected := map[string]T{}
	for _, name := range inGate {
		variant, ok := all[name]
		if !ok {
			panic("no variant has the name " + name)
		}
		selected[name] = variant
	}
	return selected
}

func (f *fixture) publish() (id string) {
	f.Helper()
	return harness.Publish(f, f.producer, client.Queue("e", "r"), "x").MessageID
}

// crashAndRestart kills the whole mesh and waits until it is ready again.
func (w *world) crashAndRestart() {
	w.crash()
	w.start()
}

func (f *fixture) awaitQueue(what string, ok func(wire.QueueInfo) bool) (q wire.QueueInfo) {
	f.Helper()
	f.await(what, func() error {
		queues, err := f.queues()
		if err != nil {
			return err
		}
		i := slices.IndexFunc(queues, func(q wire.QueueInfo) bool { return q.Queue == fixtureQueue && ok(q) })
		if i < 0 {
			return fmt.Errorf("got %+v", queues)
		}
		q = queues[i]
		return nil
	})
	return q
}

// totals describes how the deliveries of a queue ended.
type totals struct{ acknowledged, failed, workerLost, dead uint64 }

// wantTotals waits until the queue has drained and checks its counters.
func (f *fixture) wantTotals(want totals) {
	f.Helper()
	// The services are counted at different times, so one listing can miss a message that is being handed over. The
	// next listing then shows the message, or its outcome in the counters.
	var previous *wire.QueueInfo
	q := f.awaitQueue("the queue to drain", func(q wire.QueueInfo) bool {
		isStable := previous != nil && !isBusy(*previous) && previous.Dead == q.Dead && maps.Equal(previous.Counters, q.Counters)
		previous = &q
		return isStable && !isBusy(q)
	})
	got := totals{q.Counters[wire.CountAcknowledged], q.Counters[wire.CountFailed], q.Counters[wire.CountWorkerLost], uint64(q.Dead)}
	if got != want {
		f.Errorf("got %+v, want %+v", got, want)
	}
}

// manualWorker passes each delivery to the test to complete.
type manualWorker struct {
	*host

	t          *testing.T
	client     *client.Client
	deliveries <-chan harness.ManualDelivery
}

// work starts a worker with a concurrency of 1. The test fails if it leaves a delivery unread.
func (f *fixture) work(opts ...client.WorkOption) *manualWorker {
	f.Helper()
	k := &manualWorker{t: f.T, host: f.newHost("worker")}
	k.client = f.connect(k.host, client.DrainTimeout(100*time.Millisecond))
	k.deliveries, _ = harness.WorkManually(f, k.client, "e", "r", append([]client.WorkOption{client.Concurrency(1)}, opts...)...)
	f.Cleanup(k.wantNone)
	return k
}

// next waits for a delivery and returns the channel that takes its handler's result.
func (k *manualWorker) next(id string, attempt int) chan<- error {
	k.t.Helper()
	d := harness.Receive(k.t, "a delivery", k.deliveries)
	if d.ID != id || d.Attempt != attempt || d.Generation != 0 {
		k.t.Errorf("got attempt %d of %s in generation %d, want attempt %d of %s", d.Attempt, d.ID, d.Generation, attempt, id)
	}
	return d.End
}

func (k *manualWorker) wantNone() {
	k.t.Helper()
	if n := len(k.deliveries); n > 0 {
		k.t.Errorf("got %d further deliveries, want none", n)
	}
}
