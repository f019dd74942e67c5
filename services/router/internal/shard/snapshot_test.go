package shard

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

func (f *fixture) purge(q wire.QueuePurgeRequest) wire.QueuePurgeReply {
	f.t.Helper()
	q.Queue = orders
	reply, err := f.Controls().Purger.Purge(meshtest.Context(f.t), q)
	f.must(err)
	return reply
}

func TestPurge_KeepsToSnapshotAfterReopen(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	deliveries := f.subscribe(orders)
	for _, body := range []string{"running", "a", "b"} {
		f.publish(orders, body)
	}
	f.receive(deliveries)
	counted := f.purge(wire.QueuePurgeRequest{DryRun: true})
	shardtest.Equal(t, "counted", counted.Ready, 2)
	f.wantCounts("after the dry run", orders, counts{ready: 2, inFlight: 1, published: 3})
	f.publish(orders, "later")
	f.reopen() // the running message becomes ready, because its worker is gone
	f.RegistryLoaded()
	for _, want := range []int64{2, 0} {
		shardtest.Equal(t, "purged", f.purge(wire.QueuePurgeRequest{Snapshot: counted.Snapshot}).Ready, want)
	}
	f.wantCounts("after the purge", orders, counts{ready: 2, published: 4, discarded: 2})
	shardtest.Equal(t, "first remaining message", string(f.receiveRecovered(orders).Data), "running")
}

func TestSkip_KeepsToSnapshot(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.purgeNew(30, 0)
	counted := f.wantState(wire.ExecutionRequest{SkipAll: true, SkipDryRun: true}, protocol.ExecutionOpen)
	shardtest.Equal(t, "counted and skipped items", [2]int64{counted.Skippable, counted.Skipped}, [2]int64{30, 0})
	f.purgeNew(5, 0)
	got := f.wantState(wire.ExecutionRequest{SkipAll: true, SkipSnapshot: counted.Snapshot}, protocol.ExecutionOpen)
	shardtest.Equal(t, "skipped and failed items", [2]int64{got.Skipped, got.Failed}, [2]int64{30, 5})
}
