//go:build sim

package sim

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const livenessTimeout = 90 * time.Second

func (f *fixture) workWithLiveness(deliveryTimeout time.Duration) *manualWorker {
	k := &manualWorker{t: f.T, host: f.newHost("blocked")}
	k.client = f.connect(k.host, client.LivenessTimeout(livenessTimeout), client.DrainTimeout(0))
	k.deliveries, _ = harness.WorkManually(f, k.client, "e", "r", client.Timeout(deliveryTimeout))
	return k
}

// checkSilentWorker runs a scenario in which a worker with livenessTimeout has become silent during a delivery.
func checkSilentWorker(t *testing.T, scenario func(f *fixture, id string, resume func())) {
	withQueue(t, func(f *fixture) {
		k := f.workWithLiveness(time.Hour)
		id := f.publish()
		result := k.next(id, 1)
		k.stall(both, forever)
		scenario(f, id, func() {
			result <- nil
			k.heal()
		})
	})
}

func TestLivenessTimeout_SilentWorkerKeepsDelivery(t *testing.T) {
	for name, disrupt := range map[string]func(*fixture){"stable": func(*fixture) {}, "failover": (*fixture).crashAndRestart} {
		t.Run(name, func(t *testing.T) {
			checkSilentWorker(t, func(f *fixture, _ string, resume func()) {
				f.work()
				disrupt(f)
				time.Sleep(livenessTimeout - 30*time.Second)
				resume()
				f.wantTotals(totals{acknowledged: 1})
			})
		})
	}
}

func TestLivenessTimeout_UnreadDeliveryConsumesNoAttempt(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.workWithLiveness(time.Second)
		k.stall(both, forever)
		id := f.publish()
		time.Sleep(livenessTimeout - 30*time.Second)
		k.heal()
		k.next(id, 1) <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

func TestLivenessTimeout_WorkerIsLostAfterwards(t *testing.T) {
	checkSilentWorker(t, func(f *fixture, id string, resume func()) {
		other, began := f.work(), time.Now()
		time.Sleep(livenessTimeout - 10*time.Second)
		other.next(id, 1) <- nil
		if took := time.Since(began); (took - livenessTimeout).Abs() > 5*time.Second {
			f.Errorf("got a redelivery after %v, want about %v", took, livenessTimeout)
		}
		resume()
		f.wantTotals(totals{acknowledged: 1, workerLost: 1})
	})
}

// A router keeps sending to a lost worker until a registry removes it or NATS disconnects it.
func TestLivenessTimeout_OneSilenceCountsAsOneLoss(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k, id := f.work(), f.publish()
		result := k.next(id, 1)
		f.each("registry", (*instance).stop)
		time.Sleep(longestFault)
		// This subscriber hides the disconnect, as a NATS server with a long ping interval would.
		_, err := f.admin.Subscribe("wb.v1.deliver.>", func(*nats.Msg) {})
		f.must(err)
		k.stall(both, forever)
		time.Sleep(2 * time.Minute)
		f.each("registry", (*instance).start)
		f.work().next(id, 1) <- nil
		result <- nil
		f.wantTotals(totals{acknowledged: 1, workerLost: 1})
	})
}

func (f *fixture) wantObserve(c *client.Client, id string, want protocol.Code) {
	f.Helper()
	_, err := c.Observe(f.Context(), "t", func(context.Context, *client.Delivery) error { return nil }, client.ObserverID(id))
	if protocol.CodeOf(err) != want {
		f.Errorf("observer %s: got the error %v, want the code %q", id, err, want)
	}
}

func TestLivenessTimeout_DisconnectedWorkerKeepsObserverID(t *testing.T) {
	withQueue(t, func(f *fixture) {
		h, namesake := f.newHost("blocked"), f.producer
		f.wantObserve(f.connect(h, client.LivenessTimeout(livenessTimeout)), "a", "")
		h.cut(forever)
		time.Sleep(livenessTimeout - 10*time.Second)
		f.wantObserve(namesake, "a", protocol.CodeObserverIDConflict)
		time.Sleep(15 * time.Second)
		f.wantObserve(namesake, "a", "")
	})
}

func TestLivenessTimeout_LowerLimitRefusesOnlyNewWorkers(t *testing.T) {
	withQueue(t, func(f *fixture) {
		registered := f.connect(f.newHost("registered"), client.LivenessTimeout(livenessTimeout))
		f.wantObserve(registered, "a", "")
		_, err := mesh.Call(f.Context(), f.admin, wire.OpConfigEdit, wire.ConfigEdit{Change: []byte(`{"max_liveness_timeout_ms":20000}`)})
		f.must(err)
		f.wantObserve(registered, "b", "")
		f.wantObserve(f.connect(f.newHost("new"), client.LivenessTimeout(livenessTimeout)), "c", protocol.CodeInvalidArgs)
	})
}

func TestLivenessTimeout_SilentJobWorkerStallsOnlyItsQueues(t *testing.T) {
	withQueue(t, func(f *fixture) {
		started, finish := make(chan string, 3), make(chan struct{})
		serve := func(c *client.Client, function string) {
			_, err := c.Handle(f.Context(), protocol.DefaultNamespace, function, func(context.Context, []byte) ([]byte, error) {
				started <- function
				<-finish
				return nil, nil
			})
			f.must(err)
		}
		for _, name := range []string{"render", "email"} {
			_, err := f.producer.Define(f.Context(), name, client.Timeout(time.Hour))
			f.must(err)
			_, err = f.producer.Enqueue(f.Context(), name, name, []byte("{}"))
			f.must(err)
		}
		blocked := f.newHost("blocked")
		serve(f.connect(blocked, client.LivenessTimeout(livenessTimeout)), "render")
		<-started
		blocked.stall(both, forever)
		f.crashAndRestart()
		idle := f.connect(f.newHost("idle"))
		serve(idle, "render")
		serve(idle, "email")
		time.Sleep(30 * time.Second)
		if len(started) != 1 || <-started != "email" {
			f.Error("the job of the other function was not the only one that started")
		}
		close(finish)
		blocked.heal()
	})
}
