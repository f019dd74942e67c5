package delivery

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func TestRevalidate_ExtendsOnlyStartedHandlers(t *testing.T) {
	const grace, interval = 20 * time.Second, 5 * time.Second
	f := newFixture(t, wire.Subscription{Concurrency: 2})
	f.worker.TimeoutGrace.Store(int64(grace))
	f.Queues.MarkRegistryLoaded()
	rv := Revalidator{
		Clock: &f.Clock, Stores: &f.Stores, Queues: &f.Queues, Tracker: &f.tracker, Auditor: &f.auditor, Lease: &f.Fake.Shard, Workers: f,
	}
	started, unstarted := f.Enqueue("q", 0, "started"), f.Enqueue("q", 0, "unstarted")
	f.dispatch()
	tokens := []string{f.tokenOf(started), f.tokenOf(unstarted)}
	for age := interval; age < 3*time.Minute; age += interval {
		f.Advance(interval)
		reply, want := rv.Revalidate(clientwire.RevalidateRequest{Tokens: tokens, Unstarted: tokens[1:]}), 2
		if age > grace {
			want = 1
		}
		isRevoked := age > grace && age <= time.Minute+grace // until the backstop has requeued it
		if !slices.Equal(reply.Valid, tokens[:want]) || slices.Equal(reply.Revoked, tokens[1:]) != isRevoked {
			t.Fatalf("after %v: got %+v, want the first %d of %q valid, and a revocation: %v", age, reply, want, tokens, isRevoked)
		}
		f.tracker.Expire()
	}
	shardtest.Equal(t, "states", [...]queue.State{queue.StateOf(started), queue.StateOf(unstarted)}, [...]queue.State{queue.StateInFlight, queue.StateReady})
	shardtest.Equal(t, "failures", len(f.failed), 0)
}
