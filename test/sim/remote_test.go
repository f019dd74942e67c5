//go:build sim

package sim

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest/memory"
	"github.com/waybill-mq/waybill/test/harness"
)

func withRemoteQueue(t *testing.T, scenario func(*fixture)) {
	simulate(t, testseed.Seed(t), remoteBroker, func(w *world) { scenario(&fixture{w, w.connect(w.newHost("producer"))}) })
}

// wantOutcome closes the execution and waits for its outcome.
func (f *fixture) wantOutcome(want protocol.ExecutionState) client.ExecutionStatus {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.Context(), 5*time.Minute)
	defer cancel()
	_, err := f.producer.CloseExecution(ctx, "e")
	f.must(err)
	got, err := f.producer.WaitExecution(ctx, "e")
	if err != nil || got.State != want {
		f.Fatalf("got %+v (error %v), want the outcome %s", got, err, want)
	}
	return got
}

// deleteDeadLetter deletes a dead letter directly on the broker.
func (f *fixture) deleteDeadLetter(id string) {
	d, err := memory.Adapter(f.broker.NewLink()).New(driver.Config{})
	f.must(err)
	defer d.Close(f.Context())
	_, err = d.VisitDeadLetters(f.Context(), fixtureQueue, driver.Visit{Decide: func(m *driver.StoredMessage) driver.Action {
		if m.Message.ID.String() == id {
			return driver.Discard
		}
		return driver.Keep
	}})
	f.must(err)
}

// After the crash, reconciliation counts a deleted dead letter as unverified, like a lost count.
func TestExecution_FailsIfRemoteDeadLetterVanishes(t *testing.T) {
	for name, c := range map[string]struct {
		deleted int
		want    protocol.ExecutionState
	}{"none": {0, protocol.ExecutionSucceeded}, "one": {1, protocol.ExecutionFailed}, "all": {2, protocol.ExecutionFailed}} {
		t.Run(name, func(t *testing.T) {
			withRemoteQueue(t, func(f *fixture) {
				ids, k := []string{f.publish(), f.publish()}, f.work()
				for _, id := range ids {
					k.next(id, 1) <- client.Reject(errScripted)
				}
				f.awaitQueue("the dead letters", func(q wire.QueueInfo) bool { return q.Dead == 2 })
				f.crash()
				for _, id := range ids[:c.deleted] {
					f.deleteDeadLetter(id)
				}
				f.start()
				for _, id := range ids[c.deleted:] {
					_, err := admin.Redrive(f.Context(), f.admin, admin.Selection{MessageID: id})
					f.must(err)
					harness.Receive(f, "the redriven message", k.deliveries).End <- nil
				}
				if got, want := f.wantOutcome(c.want).Abandoned, c.deleted > 0; got != want {
					f.Errorf("got Abandoned %v, want %v", got, want)
				}
			})
		})
	}
}

// After a crash, an execution with a foreign message waits until nothing has been written to its queues for a while.
func TestExecution_EndsDuringRequestsThatChangeNothing(t *testing.T) {
	all := admin.Selection{All: true}
	withRemoteQueue(t, func(f *fixture) {
		k := f.work()
		k.next(f.publish(), 1) <- nil
		f.wantTotals(totals{acknowledged: 1})
		f.crashAndRestart()
		f.broker.Put(fixtureQueue, []byte("foreign"))
		harness.Receive(f, "the foreign message", k.deliveries).End <- nil
		ctx, stop := context.WithCancel(f.Context())
		var operator sync.WaitGroup
		defer operator.Wait()
		defer stop()
		operator.Go(func() {
			for sleep(ctx, time.Second) {
				_, redriveErr := admin.Redrive(f.Context(), f.admin, all)
				_, releaseErr := admin.ReleaseDelayed(f.Context(), f.admin, all)
				if err := errors.Join(redriveErr, releaseErr); err != nil {
					f.Errorf("got %v, want no error", err)
				}
			}
		})
		f.wantOutcome(protocol.ExecutionSucceeded)
	})
}

// The crash loses the count of the only message, and the broker then omits its redriven copy from the depth.
func TestExecution_KeepsRewrittenMessageThatNoCountIncludes(t *testing.T) {
	const lag = 5 * time.Second
	withRemoteQueue(t, func(f *fixture) {
		id := f.publish()
		f.crashAndRestart()
		k := f.work()
		k.next(id, 1) <- client.Reject(errScripted)
		f.awaitQueue("the dead letter", func(q wire.QueueInfo) bool { return q.Dead == 1 })
		f.must(k.client.Close(f.Context()))
		_, err := f.producer.CloseExecution(f.Context(), "e")
		f.must(err)
		time.Sleep(2 * driver.MaxDepthLag)
		f.broker.SetCountLag(lag)
		_, err = admin.Redrive(f.Context(), f.admin, admin.Selection{Sources: []admin.Source{{Queue: fixtureQueue}}})
		f.must(err)
		for end := time.Now().Add(2 * lag); time.Now().Before(end); time.Sleep(time.Second) {
			if got, err := f.producer.ExecutionStatus(f.Context(), "e"); err != nil || got.State == protocol.ExecutionSucceeded {
				f.Fatalf("got %+v (error %v), want no success yet", got, err)
			}
		}
		harness.Receive(f, "the copy", f.work().deliveries).End <- nil
		f.wantOutcome(protocol.ExecutionSucceeded)
	})
}

// A shard restores an execution and its queues in any order, so the test uses many executions.
func TestExecutionCancel_FinishesDeletionAfterOutageAndCrash(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		executions := strings.Split("abcdefghijklmnopqrstuvwxyz", "")
		for _, id := range executions {
			harness.Publish(f, f.producer, client.Queue(id, "r"), "x")
		}
		f.each("router", func(i *instance) { i.current.Load().link.Cut(time.Hour, latency) })
		for _, id := range executions {
			got, err := f.producer.CancelExecution(f.Context(), id)
			if err != nil || !got.DeletionPending {
				f.Fatalf("got %+v (error %v), want a pending deletion", got, err)
			}
		}
		f.crashAndRestart()
		time.Sleep(time.Minute)
		for _, id := range executions {
			if got, err := f.producer.ExecutionStatus(f.Context(), id); err != nil || got.DeletionPending {
				f.Errorf("got %+v (error %v), want no pending deletion", got, err)
			}
		}
	})
}

// No execution would own the queues of a refused request, so nothing would delete them.
func TestRefusedRequest_CreatesNoRemoteQueue(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		const outage = time.Minute
		_, err := f.producer.WorkAll(f.Context(), "r", echoPayload)
		f.must(err)
		f.each("router", func(i *instance) { i.current.Load().link.Cut(outage, latency) })
		withTimeout := func() context.Context {
			ctx, cancel := context.WithTimeout(f.Context(), time.Second)
			f.Cleanup(cancel)
			return ctx
		}
		_, publishErr := f.producer.Publish(withTimeout(), client.Queue("published", "r"), nil)
		_, startErr := f.producer.StartExecution(withTimeout(), "started", client.Start{Input: []client.Message{{To: client.Queue("started", "r")}}})
		if publishErr == nil || startErr == nil {
			f.Fatalf("got the errors %v and %v, want two refusals", publishErr, startErr)
		}
		time.Sleep(outage + aftermath)
		queues, err := f.queues()
		f.must(err)
		for _, q := range queues {
			if scope.ExecutionOf(q.Queue) != "" {
				f.Errorf("got the queue %s, want none", q.Queue)
			}
		}
	})
}

func TestFollowUps_StayInMeshIfTooLargeForBroker(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.broker.SetMaxBody(len("small"))
		harness.Work(f, f.producer, "e", "next", func(context.Context, *client.Delivery) error { return nil })
		f.publish()
		d := harness.Receive(f, "the parent", f.work().deliveries)
		f.must(d.Emit("next", []byte("small")))
		f.must(d.Emit("next", []byte("too large")))
		d.End <- nil
		want := protocol.ExecutionCounts{Published: 3, Acknowledged: 3}
		if got := f.wantOutcome(protocol.ExecutionSucceeded).ExecutionCounts; got != want {
			f.Errorf("got %+v, want %+v", got, want)
		}
	})
}

// The broker sends the last message before it learns that the pause has requeued the one before.
func TestFIFO_KeepsOrderIfResumedDuringRequeue(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		const stall = 3 * time.Second
		k := f.work(client.FIFO())
		running, requeued := k.next(f.publish(), 1), f.publish()
		time.Sleep(time.Second)
		f.each("router", func(i *instance) { i.current.Load().link.Stall(stall) })
		last := make(chan string)
		go func() { last <- f.publish() }()
		time.Sleep(100 * time.Millisecond)
		idle := f.work(client.FIFO(), client.Concurrency(100)) // the larger window makes the driver request messages
		time.Sleep(100 * time.Millisecond)
		_, err := admin.PauseQueues(f.Context(), f.admin, wire.QueuePauseRequest{Queue: fixtureQueue})
		f.must(err)
		f.must(idle.client.Close(f.Context()))
		_, err = admin.ResumeQueues(f.Context(), f.admin, wire.QueuePauseRequest{Queue: fixtureQueue})
		f.must(err)
		time.Sleep(stall)
		running <- nil
		k.next(requeued, 1) <- nil
		k.next(<-last, 1) <- nil
	})
}
