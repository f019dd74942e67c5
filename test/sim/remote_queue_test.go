//go:build sim

package sim

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// wantObjects lets the mesh settle, and checks what the remote broker has.
func (f *fixture) wantObjects(want ...string) {
	f.Helper()
	time.Sleep(2 * aftermath)
	if got := f.broker.Objects(); !slices.Equal(got, want) {
		f.Fatalf("got %q on the broker, want %q", got, want)
	}
}

// startTwoStages starts the execution with workers for all executions. Its first stage emits a message to the route r,
// whose handler is last. A final stage follows.
func (f *fixture) startTwoStages(resumable time.Duration, last client.Handler, opts ...client.WorkOption) {
	f.Helper()
	first := func(_ context.Context, d *client.Delivery) error { return d.Emit("r", nil) }
	for route, handler := range map[string]client.Handler{"first": first, "unused": echoPayload, "final": echoPayload} {
		_, err := f.producer.WorkAll(f.Context(), route, handler)
		f.must(err)
	}
	_, err := f.producer.WorkAll(f.Context(), "r", last, opts...)
	f.must(err)
	_, err = f.producer.StartExecution(f.Context(), "e", client.Start{
		Input: []client.Message{{To: client.Queue("e", "first")}}, Final: &client.Message{To: client.Queue("e", "final")}, Resumable: resumable,
	})
	f.must(err)
}

func TestRemoteQueue_IsCreatedByWriteOrOwnSubscriber(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		_, err := f.producer.WorkAll(f.Context(), "scheduled", echoPayload)
		f.must(err)
		_, err = f.producer.Publish(f.Context(), client.Queue("e", "scheduled"), nil, client.Delay(time.Hour)) // the mesh holds it
		f.must(err)
		f.wantObjects()
		f.work()
		f.wantObjects(fixtureQueue)
		_, err = f.producer.Publish(f.Context(), client.Queue("e", "scheduled"), nil)
		f.must(err)
		f.wantObjects(fixtureQueue, "/queue/e/scheduled")
		if got, err := f.producer.ExecutionStatus(f.Context(), "e"); err != nil || got.Acknowledged != 1 {
			f.Errorf("got %+v (error %v), want one acknowledgment", got, err)
		}
	})
}

func TestFailedExecution_KeepsOnlyDeadLettersOnBroker(t *testing.T) {
	for _, name := range variants("crash", "no crash", "fifo", "skip", "expiry") {
		t.Run(name, func(t *testing.T) {
			withRemoteQueue(t, func(f *fixture) {
				var isRepaired atomic.Bool
				f.startTwoStages(map[string]time.Duration{"expiry": 3 * aftermath}[name], func(context.Context, *client.Delivery) error {
					if isRepaired.Load() {
						return nil
					}
					return client.Reject(errScripted)
				}, map[string][]client.WorkOption{"fifo": {client.FIFO()}}[name]...)
				f.wantOutcome(protocol.ExecutionFailed)
				f.wantObjects(fixtureQueue + ".dlq")
				switch name {
				case "skip":
					f.skipAllItems()
					f.wantOutcome(protocol.ExecutionSucceeded)
					f.wantObjects(fixtureQueue + ".dlq")
					return
				case "expiry":
					time.Sleep(aftermath)
					f.wantObjects(fixtureQueue + ".dlq")
					return
				case "crash":
					f.crashAndRestart()
					time.Sleep(5 * time.Second)
					if got := f.broker.Objects(); len(got) != 1 {
						f.Errorf("got %q after the restart, want only the dead letter", got)
					}
				}
				isRepaired.Store(true)
				_, err := admin.Redrive(f.Context(), f.admin, admin.Selection{All: true})
				f.must(err)
				f.wantObjects()
				f.wantOutcome(protocol.ExecutionSucceeded)
			})
		})
	}
}

func TestWaitingExecution_KeepsOnlyQueuesThatHoldSomething(t *testing.T) {
	for _, name := range variants("crash", "no crash") {
		t.Run(name, func(t *testing.T) {
			withRemoteQueue(t, func(f *fixture) {
				release := make(chan struct{})
				f.startTwoStages(0, func(ctx context.Context, d *client.Delivery) error {
					if len(d.Data) > 0 {
						return nil
					}
					select {
					case <-release:
					case <-ctx.Done():
						return ctx.Err()
					}
					return d.Emit("r", []byte("after the wait"), client.Delay(10*aftermath))
				})
				f.wantObjects(fixtureQueue)
				close(release)
				f.wantObjects()
				if name == "crash" {
					f.crashAndRestart()
					time.Sleep(5 * time.Second)
					if got := f.broker.Objects(); len(got) > 0 {
						f.Errorf("got %q after the restart, want no queue", got)
					}
				}
				time.Sleep(10 * aftermath)
				f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 4, Acknowledged: 4})
			})
		})
	}
}

func TestIdleQueue_IsCreatedAgainByItsNextMessage(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.startTwoStages(0, func(ctx context.Context, d *client.Delivery) error {
			sleep(ctx, 3*aftermath)
			return d.Emit("first", nil, client.OnceKey("again"))
		})
		f.wantObjects(fixtureQueue)
		time.Sleep(6 * aftermath)
		f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 5, Acknowledged: 5})
	})
}
