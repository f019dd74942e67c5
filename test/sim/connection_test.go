//go:build sim

package sim

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestConnectionCut_HandlerOutcomeStillCounts(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work()
		result := k.next(f.publish(), 1)
		k.cut(0)
		result <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

// Another worker receives the same attempt. The first worker's late outcome is counted as superseded.
func TestPartitionedWorker_MessageIsRedelivered(t *testing.T) {
	withQueue(t, func(f *fixture) {
		first, id := f.work(), f.publish()
		late := first.next(id, 1)
		first.cut(forever)
		result := f.work().next(id, 1)
		late <- nil
		first.heal()
		result <- nil
		f.wantTotals(totals{acknowledged: 1, workerLost: 1})
		harness.Await(f, "a superseded outcome", func() bool { return f.counter(wire.CountSuperseded) > 0 })
		if n := f.counter(wire.CountLost); n != 0 {
			f.Errorf("got %d lost outcomes, want 0", n)
		}
	})
}

// limitsOfOne holds the options that let only one message of a group run at a time.
var limitsOfOne = map[string]client.QueueOption{"fifo": client.FIFO(), "queue": client.QueueConcurrency(1), "group": client.GroupConcurrency(1)}

// The second delivery still runs after the first worker's acknowledgment, so it counts toward the limit.
func TestLateAcknowledgment_DoesNotExceedLimit(t *testing.T) {
	for name, limit := range limitsOfOne {
		t.Run(name, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				publish := func() string {
					return harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.MessageGroup("g")).MessageID
				}
				first, id := f.work(limit), publish()
				late := first.next(id, 1)
				first.cut(forever)
				second := f.work(limit, client.Concurrency(2))
				result, successor := second.next(id, 1), publish()
				late <- nil
				first.heal()
				time.Sleep(time.Minute)
				first.wantNone()
				second.wantNone()
				first.cut(forever)
				f.awaitQueue("the removal of the first worker", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
				result <- nil
				second.next(successor, 1) <- nil
				f.wantTotals(totals{acknowledged: 2, workerLost: 1})
			})
		})
	}
}

// The first worker misses a failover, so its delivery is repeated without a record in the log. After the next failover,
// both workers report the message, and the report of the first arrives earlier.
func TestCompetingReports_DoNotExceedLimit(t *testing.T) {
	check := func(t *testing.T, limit client.QueueOption, state string) {
		withQueue(t, func(f *fixture) {
			publish := func() string {
				return harness.Publish(f, f.producer, client.Queue("e", "r"), "x", client.MessageGroup("g")).MessageID
			}
			first, id := f.work(limit), publish()
			late, second := harness.Receive(f, "the first delivery", first.deliveries), f.work(limit, client.Concurrency(2))
			if state == "emitted" {
				f.must(late.Emit("next", nil))
			}
			f.each("router", (*instance).stop)
			first.cut(forever)
			f.start()
			result, successor := second.next(id, 1), publish()
			f.each("router", (*instance).stop)
			if state != "running" {
				late.End <- nil
			}
			first.heal()
			f.await("the first worker to register again", func() error {
				if n := len(f.workerRevisions()); n != 2 {
					return fmt.Errorf("got %d workers", n)
				}
				return first.client.CheckReady()
			})
			second.stall(outbound, 400*time.Millisecond)
			f.instance("router-a").start()
			time.Sleep(500 * time.Millisecond)
			if state == "running" {
				late.End <- nil
			}
			time.Sleep(100 * time.Millisecond)
			first.wantNone()
			second.wantNone()
			result <- nil
			select {
			case d := <-first.deliveries:
				d.End <- nil
			case d := <-second.deliveries:
				d.End <- nil
			case <-time.After(time.Minute):
				f.Fatalf("got no delivery, want %s", successor)
			}
			f.wantTotals(totals{acknowledged: 2})
		})
	}
	for name, limit := range namedVariants(limitsOfOne, "fifo") {
		for _, state := range []string{"running", "completed", "emitted"} { // of the first delivery at the second failover
			t.Run(name+"/"+state, func(t *testing.T) { check(t, limit, state) })
		}
	}
}

// counter returns the sum of a counter over all instances.
func (f *fixture) counter(name string) (sum uint64) {
	all, _, err := admin.Stats(f.Context(), f.admin)
	f.must(err)
	for _, stats := range all {
		sum += stats.Counters[name]
	}
	return sum
}

func TestStalledConnection_WorkerExpires(t *testing.T) {
	withQueue(t, func(f *fixture) {
		first, id := f.work(), f.publish()
		late := first.next(id, 1)
		first.stall(both, forever)
		stalled := time.Now()
		f.work().next(id, 1) <- nil
		if took := time.Since(stalled); (took - clientwire.KeepaliveTimeout).Abs() > 5*time.Second {
			f.Errorf("got a redelivery after %v, want about %v", took, clientwire.KeepaliveTimeout)
		}
		late <- nil
		first.heal()
		f.wantTotals(totals{acknowledged: 1, workerLost: 1})
	})
}

// The instance receives no keepalives, but its connection stays open and its writes still arrive.
func TestStalledService_KeepsHealthyWorker(t *testing.T) {
	for _, service := range []string{"registry", "router"} {
		t.Run(service, func(t *testing.T) {
			withQueue(t, func(f *fixture) {
				k := f.work(client.Timeout(time.Hour))
				result := k.next(f.publish(), 1)
				f.work()
				before := f.workerRevisions()
				f.each(service, func(i *instance) {
					for range 4 { // the stalls start at different times between the client's pings
						i.current.Load().host.stall(inbound, longestFault)
						time.Sleep(longestFault + 7*time.Second)
					}
				})
				if after := f.workerRevisions(); !maps.Equal(after, before) {
					f.Errorf("got the worker revisions %v, want %v", after, before)
				}
				result <- nil
				f.wantTotals(totals{acknowledged: 1})
			})
		})
	}
}

// workerRevisions returns the revision of each worker's record, which changes if the worker expires and registers again.
func (f *fixture) workerRevisions() map[string]uint64 {
	workers, err := admin.AllWorkers(f.Context(), f.admin, wire.WorkersRequest{})
	f.must(err)
	revisions := map[string]uint64{}
	for _, w := range workers {
		revisions[w.ID] = w.KVRevision
	}
	return revisions
}

func TestLostOutcome_IsResent(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work()
		result := k.next(f.publish(), 1)
		k.stall(outbound, time.Second)
		result <- nil
		second := f.publish()
		time.Sleep(time.Second - 100*time.Millisecond)
		k.cut(0)
		k.next(second, 1) <- nil
		f.wantTotals(totals{acknowledged: 2})
	})
}

func TestLostDelivery_IsRedelivered(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.work()
		k.stall(inbound, forever)
		id := f.publish()
		f.awaitQueue("the delivery", func(q wire.QueueInfo) bool { return q.InFlight == 1 })
		k.cut(0)
		k.heal()
		k.next(id, 1) <- nil
		f.wantTotals(totals{acknowledged: 1})
	})
}

// The connection drops before the confirmations arrive.
func TestPublish_RetryAfterCutIsDeduplicated(t *testing.T) {
	withQueue(t, func(f *fixture) {
		const n = 100
		h := f.newHost("publisher")
		c := f.connect(h)
		harness.Publish(f, c, client.Queue("warmup", "r"), "") // fetches the shard count while replies still arrive
		messages := make([]client.Message, n)
		for i := range messages {
			messages[i] = client.Message{To: client.Queue("e", "r"), DedupID: strconv.Itoa(i)}
		}
		h.stall(inbound, forever)
		time.AfterFunc(time.Second, func() {
			h.cut(0)
			h.heal()
		})
		unconfirmed, _ := c.PublishMany(f.Context(), messages)
		repeated, err := c.PublishMany(f.Context(), messages)
		f.must(err)
		for i := range messages {
			if !isTransient(unconfirmed[i].Err) || !repeated[i].Receipt.Duplicate {
				f.Fatalf("publish %d: got %v and then %+v, want an error and then a duplicate", i, unconfirmed[i].Err, repeated[i].Receipt)
			}
		}
		f.awaitQueue("one copy of each message", func(q wire.QueueInfo) bool {
			return q.Ready == n && q.Counters[wire.CountDeduplicated] == n
		})
	})
}

// The receipt is lost, and the resend reaches a router that knows the message only from its log.
func TestPublish_ResendAfterCrashIsStoredOnce(t *testing.T) {
	withQueue(t, func(f *fixture) {
		h := f.newHost("publisher")
		c := f.connect(h)
		harness.Publish(f, c, client.Queue("warmup", "r"), "")
		h.stall(inbound, forever)
		var publishing sync.WaitGroup
		publishing.Go(func() {
			ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
			defer cancel()
			if receipt, err := c.Publish(ctx, client.Queue("e", "r"), nil); err != nil || receipt.Duplicate {
				f.Errorf("got %+v and %v, want a receipt that is not a duplicate", receipt, err)
			}
		})
		f.awaitQueue("the message", func(q wire.QueueInfo) bool { return q.Ready == 1 })
		h.cut(forever)
		f.crashAndRestart()
		h.heal()
		publishing.Wait()
		f.awaitQueue("one message", func(q wire.QueueInfo) bool { return q.Ready == 1 && q.Counters[wire.CountPublished] == 1 })
	})
}
