//go:build sim

package sim

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/test/harness"
)

// startTolerant starts the execution with a retention of five minutes. Its route has a failure budget of 1, and two
// messages. startTolerant acknowledges the first. The second has the given headers.
func (f *fixture) startTolerant(headers map[string]string) *manualWorker {
	f.Helper()
	k := f.work(client.MaxFailed(1))
	_, err := admin.StartExecution(f.Context(), f.admin, "e", clientwire.ExecutionStartRequest{
		Input: []protocol.StageMessage{{Route: "r"}, {Route: "r", Headers: headers}}, RetentionMs: 300_000,
	})
	f.must(err)
	harness.Receive(f, "the first input", k.deliveries).End <- nil
	return k
}

func (f *fixture) skipAllItems() {
	f.Helper()
	_, err := admin.SkipItems(f.Context(), f.admin, "e", clientwire.ExecutionSkipRequest{All: true})
	f.must(err)
}

func TestLostItem_NeedsOperator(t *testing.T) {
	withQueueOnEachBroker(t, func(f *fixture) {
		f.startTolerant(map[string]string{protocol.HeaderDelayMs: "3600000"})
		f.awaitQueue("the delay", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.InHandover == 0 })
		purge := wire.HoldingsRequest{Execution: "e", Purge: true, Expires: time.Now().Add(time.Minute)}
		for _, shard := range shardmap.Names("retry", routerShards) { // deletes the message without the router
			if _, err := mesh.Request[wire.HoldingsReply](f.Context(), f.admin, wire.OwnerSubject(shard, wire.VerbHoldings), purge); !mesh.IsNoResponders(err) {
				f.must(err)
			}
		}
		if got, want := f.wantOutcome(protocol.ExecutionFailed).Cause, "an item of stage r was lost"; got != want {
			f.Errorf("got the cause %q, want %q", got, want)
		}
		f.skipAllItems()
		f.wantOutcome(protocol.ExecutionSucceeded)
	})
}

func TestSkippedDeadLetter_ExpiryDeletesQueueDespiteLostHint(t *testing.T) {
	withQueue(t, func(f *fixture) {
		k := f.startTolerant(nil)
		harness.Receive(f, "the input", k.deliveries).End <- client.Reject(errScripted)
		f.wantOutcome(protocol.ExecutionSucceeded)
		time.Sleep(time.Second)
		f.each("router", (*instance).stop)
		expire := shardhost.DLQExpireRequest{Before: time.Now().UnixNano()}
		for _, shard := range shardmap.Names("dlq", routerShards) {
			if _, err := mesh.Request[shardhost.DLQExpireReply](f.Context(), f.admin, wire.OwnerSubject(shard, "expire"), expire); !mesh.IsNoResponders(err) {
				f.must(err)
			}
		}
		f.start()
		for _, found := range f.inspectLedgers().working {
			if strings.HasPrefix(found, "dlq") && strings.Contains(found, fixtureQueue) {
				f.Errorf("got that %s, want it deleted", found)
			}
		}
	})
}

func TestSkippedDeadLetter_StaysSkippedUntilRetentionEnds(t *testing.T) {
	withQueueOnEachBroker(t, func(f *fixture) {
		k := f.startTolerant(nil)
		skipped := harness.Receive(f, "the input", k.deliveries)
		skipped.End <- client.Reject(errScripted)
		f.wantOutcome(protocol.ExecutionSucceeded)

		if _, err := admin.Redrive(f.Context(), f.admin, admin.Selection{MessageID: skipped.ID}); protocol.CodeOf(err) != protocol.CodeConflict {
			f.Errorf("redrive: got %v, want %s", err, protocol.CodeConflict)
		}
		f.each("router", (*instance).stop) // the dlq service cannot check the next redrive
		if _, err := admin.Redrive(f.Context(), f.admin, admin.Selection{MessageID: skipped.ID}); protocol.CodeOf(err) != protocol.CodeUnavailable {
			f.Errorf("redrive without a router: got %v, want %s", err, protocol.CodeUnavailable)
		}
		f.start()
		time.Sleep(3 * time.Minute)
		letter, err := mesh.Call(f.Context(), f.admin, wire.OpDLQShow, wire.DLQShowRequest{MessageID: skipped.ID})
		if err != nil || !letter.Skipped || letter.Error != errScripted.Error() {
			f.Errorf("got %+v and %v, want a skipped dead letter with its first error", letter, err)
		}

		f.each("dlq", (*instance).stop) // the deletion must outlast an outage
		time.Sleep(3 * time.Minute)
		f.start()
		time.Sleep(5 * time.Minute) // frees the id
		if _, err := mesh.Call(f.Context(), f.admin, wire.OpDLQShow, wire.DLQShowRequest{MessageID: skipped.ID}); protocol.CodeOf(err) != protocol.CodeNotFound {
			f.Errorf("after the retention: got %v, want %s", err, protocol.CodeNotFound)
		}
		k.next(f.publish(), 1) <- nil
		if got := f.wantOutcome(protocol.ExecutionSucceeded); got.Published != 1 || got.Acknowledged != 1 || got.Skipped != 0 {
			f.Errorf("got %+v, want only one acknowledged message", got)
		}
	})
}

func TestDiscardedDeadLetters_AreMergedIntoCount(t *testing.T) {
	const n = wire.MaxNamedItems + 1
	withQueueOnEachBroker(t, func(f *fixture) {
		_, err := f.producer.Work(f.Context(), "e", "r", func(context.Context, *client.Delivery) error { return client.Reject(errScripted) })
		f.must(err)
		for range n {
			f.publish()
		}
		f.wantOutcome(protocol.ExecutionFailed)
		_, err = admin.Discard(f.Context(), f.admin, admin.Selection{All: true})
		f.must(err)
		time.Sleep(time.Second)
		f.crashAndRestart()
		if got := f.wantOutcome(protocol.ExecutionFailed); got.Failed != n || len(got.Failures) > 2 {
			f.Errorf("got %+v, want %d failed items in at most 2 records", got, n)
		}
		f.skipAllItems()
		if got := f.wantOutcome(protocol.ExecutionSucceeded).Skipped; got != n {
			f.Errorf("got %d skipped items, want %d", got, n)
		}
	})
}

// After the restart, the route has no message that would make the router load its options.
func TestBudget_AppliesToIdleRouteAfterRestart(t *testing.T) {
	withQueueOnEachBroker(t, func(f *fixture) {
		_, err := f.connect(f.newHost("worker")).WorkAll(f.Context(), "r", func(_ context.Context, d *client.Delivery) error {
			if string(d.Data) == "bad" {
				return client.Reject(errScripted)
			}
			return nil
		}, client.MaxFailed(1))
		f.must(err)
		f.publish()
		harness.Publish(f, f.producer, client.Queue("e", "r"), "bad")
		f.awaitQueue("the dead letter", func(q wire.QueueInfo) bool { return q.Dead == 1 && !isBusy(q) })
		f.crashAndRestart()
		if got := f.wantOutcome(protocol.ExecutionSucceeded).Skipped; got != 1 {
			f.Errorf("got %d skipped items, want 1", got)
		}
	})
}
