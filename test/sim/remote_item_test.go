//go:build sim

package sim

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// startJoined starts the execution with a message of the route r for each payload. Its final stage, and every other
// join of the route "join", returns its sorted results in brackets.
func (f *fixture) startJoined(payloads ...string) {
	f.Helper()
	start := client.Start{Final: &client.Message{To: client.Queue("e", "join")}}
	for _, payload := range payloads {
		start.Input = append(start.Input, client.Message{To: client.Queue("e", "r"), Data: []byte(payload)})
	}
	_, err := f.producer.StartExecution(f.Context(), "e", start)
	f.must(err)
	harness.Work(f, f.producer, "e", "join", harness.ListResults)
	f.awaitQueue("the input", func(q wire.QueueInfo) bool { return q.Ready == int64(len(payloads)) && q.InHandover == 0 })
}

func echoPayload(_ context.Context, d *client.Delivery) error {
	d.SetResult(d.Data)
	return nil
}

func (f *fixture) wantJoined(want string) client.ExecutionStatus {
	f.Helper()
	f.wantOutcome(protocol.ExecutionSucceeded)
	got, err := f.producer.ExecutionStatusWithResult(f.Context(), "e")
	if err != nil || string(got.Result) != want {
		f.Errorf("got the result %q (error %v), want %q", got.Result, err, want)
	}
	return got
}

func (f *fixture) wantCounts(got client.ExecutionStatus, want protocol.ExecutionCounts) {
	f.Helper()
	if got.ExecutionCounts != want {
		f.Errorf("got %+v, want %+v", got.ExecutionCounts, want)
	}
}

// shareBroker declares that other programs consume the remote broker's queues, so the mesh keeps no copies.
func (f *fixture) shareBroker() {
	f.Helper()
	_, err := mesh.Call(f.Context(), f.admin, wire.OpConfigEdit, wire.ConfigEdit{Change: []byte(`{"brokers": {"remote": {"config": {"external_consumers": true}}}}`)})
	f.must(err)
	time.Sleep(10 * time.Second)
}

func TestRemoteItem_IsDeadIfBrokerDeadLettersIt(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.startJoined("a", "b")
		f.broker.DeadLetterAll(fixtureQueue)
		got := f.wantOutcome(protocol.ExecutionFailed)
		if len(got.Failures) != 2 || got.Failures[0].Kind != protocol.FailureDead || got.Failures[1].Kind != protocol.FailureDead {
			f.Errorf("got %+v, want two dead items", got.Failures)
		}
		harness.Work(f, f.producer, "e", "r", echoPayload)
		_, err := admin.Redrive(f.Context(), f.admin, admin.Selection{All: true})
		f.must(err)
		time.Sleep(aftermath)
		f.wantJoined("[a b]")
	})
}

func TestRemoteItem_LateArrivalResumesLostItem(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.shareBroker()
		f.startJoined("a", "b")
		restore := f.broker.Withdraw(fixtureQueue)
		harness.Work(f, f.producer, "e", "r", echoPayload)
		harness.CheckLost(f, f.wantOutcome(protocol.ExecutionFailed), 2)
		f.crashAndRestart()
		restore()
		restore() // the second copies must have no effect
		time.Sleep(aftermath)
		f.wantCounts(f.wantJoined("[a b]"), protocol.ExecutionCounts{Published: 3, Acknowledged: 3})
	})
}

func TestRemoteItem_EndedNumberIsNotDelivered(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		id := f.publish()
		restore := f.broker.Withdraw(fixtureQueue)
		restore()
		k := f.work()
		k.next(id, 1) <- nil
		f.wantTotals(totals{acknowledged: 1})
		f.crashAndRestart()
		restore()
		k.next(f.publish(), 1) <- nil
		f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 2, Acknowledged: 2})
	})
}

func TestRemoteItem_AcknowledgmentOfSecondCopyKeepsCountersBalanced(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		id := f.publish()
		restore := f.broker.Withdraw(fixtureQueue)
		restore()
		f.broker.SetCopy(fixtureQueue, 1) // the store would recognize an identical copy
		restore()
		k := f.work(client.Concurrency(2))
		for _, end := range []chan<- error{k.next(id, 1), k.next(id, 1)} {
			end <- nil
			time.Sleep(time.Second)
		}
		if r, err := admin.Reconcile(f.Context(), f.admin); err != nil || len(r.Gaps) > 0 {
			f.Errorf("got the gaps %+v (error %v), want none", r.Gaps, err)
		}
	})
}

func TestRemoteItem_FinishedRunEndsPromptlyAfterCrash(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		k, id := f.work(), f.publish()
		k.next(id, 1) <- errScripted
		k.next(id, 2) <- nil
		k.next(f.publish(), 1) <- nil
		time.Sleep(250 * time.Millisecond)
		f.crashAndRestart()
		opened := time.Now()
		f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 2, Acknowledged: 2, FailedAttempts: 1})
		if took := time.Since(opened); took > 2*time.Second {
			f.Errorf("got the outcome %v after the restart, want it within 2s", took)
		}
	})
}

func TestRemoteItem_RunningMessageOutlastsTTLAndRestart(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		const ttl = 5 * time.Second
		harness.Work(f, f.producer, "e", "next", echoPayload)
		harness.Work(f, f.producer, "e", "r", func(ctx context.Context, d *client.Delivery) error {
			if !sleep(ctx, 4*ttl) {
				return ctx.Err()
			}
			return d.Emit("next", nil)
		})
		harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.TTL(ttl))
		time.Sleep(2 * ttl)
		f.stop()
		f.start()
		f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 2, Acknowledged: 2})
	})
}

func TestRemoteItem_ForeignMessageIsOutsideJoins(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.startJoined("own")
		f.broker.Put(fixtureQueue, []byte("foreign"))
		k := f.work(client.Concurrency(2))
		running := map[string]chan<- error{}
		for range 2 {
			d := harness.Receive(f, "a delivery", k.deliveries)
			d.SetResult(d.Data)
			running[string(d.Data)] = d.End
		}
		running["foreign"] <- nil
		time.Sleep(time.Second) // the join must keep waiting
		running["own"] <- nil
		f.wantCounts(f.wantJoined("[own]"), protocol.ExecutionCounts{Published: 3, Acknowledged: 3})
	})
}

// A publish that is too large for the ledger bypasses the outbox, so only the remote store knows its deduplication id.
func TestRemoteItem_FollowUpRepeatsOversizedPublish(t *testing.T) {
	for fate, want := range map[string][]string{"confirmed": nil, "lost": {"follow-up"}} {
		t.Run(fate, func(t *testing.T) {
			withRemoteQueue(t, func(f *fixture) {
				f.maxPayload = 2 << 20
				f.crashAndRestart()
				f.publish() // declares the queue
				if fate == "lost" {
					f.each("router", func(i *instance) { i.current.Load().link.Stall(time.Minute) })
				}
				ctx, cancel := context.WithTimeout(f.Context(), time.Second)
				defer cancel()
				if _, err := f.producer.Publish(ctx, client.Queue("e", "r"), make([]byte, f.maxPayload), client.DedupID("key")); (err != nil) != (fate == "lost") {
					f.Fatalf("got the error %v, want a publish that is %s", err, fate)
				}
				f.each("router", func(i *instance) { i.current.Load().link.Cut(0, 0) })

				harness.Work(f, f.producer, "e", "split", func(_ context.Context, d *client.Delivery) error {
					return d.After("join", nil, func(j *client.Join) error { return j.Emit("r", d.Data, client.DedupID("key")) })
				})
				harness.Work(f, f.producer, "e", "r", echoPayload)
				var got []string
				harness.Work(f, f.producer, "e", "join", func(ctx context.Context, d *client.Delivery) error {
					for result, err := range d.Results(ctx) {
						if err != nil {
							return err
						}
						got = append(got, string(result.Data))
					}
					return nil
				})
				harness.Publish(f, f.producer, client.Queue("e", "split"), "follow-up")
				if status := f.wantOutcome(protocol.ExecutionSucceeded); status.Acknowledged != 4 || !slices.Equal(got, want) {
					f.Errorf("got %d acknowledgments and the results %q, want 4 and %q", status.Acknowledged, got, want)
				}
			})
		})
	}
}

// routeAllTo routes all queues to b.
func (f *fixture) routeAllTo(b backend) {
	f.Helper()
	change, err := json.Marshal(map[string]any{"routes": b.routes()})
	f.must(err)
	_, err = mesh.Call(f.Context(), f.admin, wire.OpConfigEdit, wire.ConfigEdit{Change: change})
	f.must(err)
	time.Sleep(10 * time.Second)
}

func TestJoin_SurvivesMigrationToRemoteBrokerAndBack(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		split := func(from, to string) {
			harness.Work(f, f.producer, "e", from, harness.SplitInTwo(to, "join"))
			time.Sleep(aftermath)
		}
		f.routeAllTo(builtinBroker)
		f.startJoined("a")
		split("r", "middle")
		f.routeAllTo(remoteBroker)
		f.crashAndRestart()
		split("middle", "leaf")
		f.routeAllTo(builtinBroker)
		f.crashAndRestart()
		harness.Work(f, f.producer, "e", "leaf", echoPayload)
		f.wantCounts(f.wantJoined("[[[a00 a01] [a10 a11]]]"), protocol.ExecutionCounts{Published: 11, Acknowledged: 11})
	})
}

func TestBlockedGroup_ResumesAfterMigrations(t *testing.T) {
	for name, path := range namedVariants(map[string][]backend{
		"to remote":      {builtinBroker, remoteBroker},
		"to builtin":     {remoteBroker, builtinBroker},
		"there and back": {remoteBroker, builtinBroker, remoteBroker},
		"twice":          {remoteBroker, builtinBroker, remoteBroker, builtinBroker, remoteBroker},
	}, "twice") {
		t.Run(name, func(t *testing.T) {
			withRemoteQueue(t, func(f *fixture) {
				f.routeAllTo(path[0])
				k := f.work(client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
				first, second := f.publish(), f.publish()
				k.next(first, 1) <- client.Reject(errScripted)
				var later []string
				for _, b := range path[1:] {
					f.routeAllTo(b)
					later = append(later, f.publish())
					time.Sleep(aftermath)
				}
				for range 600 { // more than a prefetch window
					later = append(later, f.publish())
				}
				_, err := admin.Redrive(f.Context(), f.admin, admin.Selection{All: true})
				f.must(err)
				redriven := harness.Receive(f, "the redriven message", k.deliveries)
				if redriven.ID != first {
					f.Fatalf("got message %s, want %s", redriven.ID, first)
				}
				redriven.End <- nil
				for _, id := range append([]string{second}, later...) {
					k.next(id, 1) <- nil
				}
				f.wantOutcome(protocol.ExecutionSucceeded)
			})
		})
	}
}

func TestOnceKey_OutlastsDeduplicationWindow(t *testing.T) {
	withQueueOnEachBroker(t, func(f *fixture) {
		links := map[string]string{"a": "b", "b": "c", "c": "a"}
		harness.Work(f, f.producer, "e", "r", func(ctx context.Context, d *client.Delivery) error {
			sleep(ctx, protocol.DedupWindow/2)
			next := links[string(d.Data)]
			return d.Emit("r", []byte(next), client.OnceKey(next))
		}, client.Timeout(handlerTimeout))
		harness.Publish(f, f.producer, client.Queue("e", "r"), "a", client.OnceKey("a"))
		f.wantCounts(f.wantOutcome(protocol.ExecutionSucceeded), protocol.ExecutionCounts{Published: 3, Acknowledged: 3})
	})
}

func TestRemoteItem_PurgeDoesNotLetBudgetSkipLostItems(t *testing.T) {
	withRemoteQueue(t, func(f *fixture) {
		f.shareBroker()
		k := f.work(client.Backoff(time.Hour), client.MaxFailed(2))
		input := slices.Repeat([]client.Message{{To: client.Queue("e", "r")}}, 2)
		_, err := f.producer.StartExecution(f.Context(), "e", client.Start{
			Input: append(input, client.Message{To: client.Queue("e", "unserved")}), Final: &client.Message{To: client.Queue("e", "join")},
		})
		f.must(err)
		harness.Receive(f, "the first input", k.deliveries).End <- nil
		harness.Receive(f, "the second input", k.deliveries).End <- errScripted
		f.awaitQueue("the retry", func(q wire.QueueInfo) bool { return q.Delayed == 1 })
		_, err = mesh.Call(f.Context(), f.admin, wire.OpQueuePurge, wire.QueuePurgeRequest{Queue: fixtureQueue, Delayed: true})
		f.must(err)
		time.Sleep(time.Second)
		f.crashAndRestart()
		f.broker.Withdraw("/queue/e/unserved")
		isLost := func(i protocol.FailedItem) bool { return i.Kind == protocol.FailureLost && i.Route == "unserved" }
		if got := f.wantOutcome(protocol.ExecutionFailed); got.Failed != 2 || got.Skipped != 0 || !slices.ContainsFunc(got.Failures, isLost) {
			f.Errorf("got %+v, want one lost item and one purged item, neither skipped", got)
		}
	})
}
