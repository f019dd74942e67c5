//go:build sim

package sim

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

// awaitOwner waits until a router other than previous, which may be nil, owns the shard of a queue.
func (w *world) awaitOwner(queue string, previous *instance) (owner *instance) {
	w.Helper()
	shard := shardmap.Name("router", shardmap.Index(queue, routerShards))
	w.await("a new owner of "+shard, func() error {
		all, _, err := admin.Ready(meshtest.Context(w), w.admin)
		for _, r := range all {
			if owner = w.instance(r.Instance); owner != previous && slices.Contains(r.Shards, shard) {
				return nil
			}
		}
		return errors.Join(err, errors.New("no other router lists the shard"))
	})
	return owner
}

// failOverTwiceWithoutRegistry stops every registry, and then crashes two successive owners of a queue's shard.
// If reconnects is set, the routers reconnect first, so that they may have missed a worker's registration.
func (w *world) failOverTwiceWithoutRegistry(queue string, reconnects bool) {
	third := newInstance(w, "router", "c") // a router cannot start without a registry
	w.instances = append(w.instances, third)
	third.start()
	time.Sleep(longestFault)
	w.each("registry", (*instance).stop)
	if reconnects {
		w.each("router", func(i *instance) { i.current.Load().host.cut(0) })
	}
	for range 2 {
		owner := w.awaitOwner(queue, nil)
		owner.crash()
		w.awaitOwner(queue, owner)
		time.Sleep(longestFault)
	}
}

func TestRegistryOutage_TwoFailoversRepeatNoHandler(t *testing.T) {
	for name, reconnects := range map[string]bool{"connected": false, "reconnected": true} {
		t.Run(name, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				result := f.work(client.Timeout(time.Hour)).next(f.publish(), 1)
				idle := f.work(client.Timeout(time.Hour))
				f.failOverTwiceWithoutRegistry(fixtureQueue, reconnects)
				idle.wantNone()
				result <- nil
				f.wantTotals(totals{acknowledged: 1})
				f.each("registry", (*instance).start)
				time.Sleep(longestFault)
			})
		})
	}
}

func TestRegistryOutage_TwoFailoversKeepJobsInOrder(t *testing.T) {
	for name, reconnects := range map[string]bool{"connected": false, "reconnected": true} {
		t.Run(name, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				_, err := f.producer.Define(f.Context(), jobQueue, client.Serial(true), client.Timeout(time.Hour))
				f.must(err)
				started, finish := make(chan string, 4), make(chan struct{})
				for _, input := range []string{"1", "2"} {
					_, err = f.connect(f.newHost("worker")).Handle(f.Context(), protocol.DefaultNamespace, "f", func(_ context.Context, input []byte) ([]byte, error) {
						started <- string(input)
						<-finish
						return nil, nil
					})
					f.must(err)
					harness.Publish(f, f.producer, client.Job(jobQueue, protocol.DefaultNamespace, "f"), input)
				}
				harness.Receive(f, "the first job", started)
				f.failOverTwiceWithoutRegistry(scope.JobsQueue(jobQueue), reconnects)
				if n := len(started); n > 0 {
					f.Errorf("got %d further starts during the first job, want none", n)
				}
				close(finish)
				if reconnects { // the recovered backlog waits for a complete list of workers
					f.each("registry", (*instance).start)
				}
				if got := harness.Receive(f, "the second job", started); got != "2" {
					f.Errorf("got job %s, want 2", got)
				}
			})
		})
	}
}

// The new owner can reach the worker before it has read the worker's subscription.
func TestRecoveredDelivery_KeepsOptionsOfItsSubscription(t *testing.T) {
	withQueue(t, func(f *fixture) {
		const backoff = 10 * time.Second
		k, id := f.work(client.Backoff(backoff)), f.publish()
		result := k.next(id, 1)
		f.must(f.work(client.Backoff(time.Second)).client.Close(f.Context()))
		f.each("router", (*instance).stop)
		f.dropRequests(wire.OpWorkers.Subject, 5*time.Second)
		f.start()
		f.awaitQueue("the report", func(q wire.QueueInfo) bool { return q.InFlight == 1 })
		failed := time.Now()
		result <- errScripted
		k.next(id, 2) <- nil
		if got := time.Since(failed); got < backoff {
			f.Errorf("got a retry after %v, want %v", got, backoff)
		}
	})
}

func TestRecovery_DoesNotWaitForDeregisteredWorker(t *testing.T) {
	withQueue(t, func(f *fixture) {
		leaving, id := f.workWithLiveness(time.Hour), f.publish()
		leaving.next(id, 1)
		other := f.work()
		f.each("router", (*instance).stop)
		leaving.client.Close(f.Context())
		f.start()
		ready := time.Now()
		other.next(id, 1) <- nil
		if got := time.Since(ready); got > time.Second {
			f.Errorf("got the redelivery after %v, want at most 1s", got)
		}
	})
}

// The new owner stops waiting for the worker's report, and later sends it the same token again.
func TestLongHandler_SurvivesMissedFailoverOfOnlyWorker(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work(client.Timeout(time.Hour))
		result := k.next(f.publish(), 1)
		f.crash()
		k.cut(2 * longestFault)
		f.start()
		time.Sleep(3 * longestFault)
		k.wantNone()
		result <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}
