package lease_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
)

// localNode is an instance whose NATS server runs in its process.
type localNode struct {
	*natsserver.Server
	*fakes

	manager *lease.Manager
	js      jetstream.JetStream
	probes  atomic.Int64
	full    atomic.Bool // makes ProbeStore fail
	hung    atomic.Bool // makes ProbeStore block
}

func (n *localNode) ProbeStore(ctx context.Context) bool {
	n.probes.Add(1)
	if n.hung.Load() {
		<-ctx.Done()
	}
	return ctx.Err() == nil && !n.full.Load()
}

func startLocalNode(t *testing.T) *localNode {
	t.Helper()
	n := &localNode{Server: startLeaseServer(t, t.TempDir()), fakes: newFakes(t)}
	n.lease = 2 * shortLease
	nc := connectLeaseServer(t, n.Server)
	n.js, _ = jetstream.New(nc) // fails only for invalid options
	n.manager = lease.NewManager(lease.Options{Conn: nc, Service: "router", Ledgers: 8, Instance: "local", Lease: n.lease, Open: n.Open, Local: n})
	if err := n.manager.Start(testContext(t)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.manager.Stop(testContext(t)); err != nil {
			t.Error(err)
		}
	})
	return n
}

// writes returns the number of writes to the lease bucket.
func (n *localNode) writes() uint64 {
	n.t.Helper()
	stream, err := n.js.Stream(n.t.Context(), "KV_"+shardmap.LeaseBucket)
	if err != nil {
		n.t.Fatal(err)
	}
	return stream.CachedInfo().State.LastSeq
}

func (n *localNode) awaitWrites(reason string) {
	n.t.Helper()
	before := n.writes()
	n.until("heartbeats are written "+reason, func() bool { return n.writes() >= before+2 })
}

func TestManager_SoleInstanceRenewsWithoutWriting(t *testing.T) {
	n := startLocalNode(t)
	before := n.writes()
	n.until("the lease has been renewed for longer than it lasts", func() bool { return n.probes.Load() > 6 && n.manager.Holds("router-00") })
	if got := n.writes(); got != before {
		t.Errorf("got %d writes, want none", got-before)
	}
}

func TestManager_WritesForInstanceThatIsNotInTheTableYet(t *testing.T) {
	n := startLocalNode(t)
	if _, err := connectLeaseServer(t, n.Server).SubscribeSync(wire.SubjectLeases + "router.beacon"); err != nil {
		t.Fatal(err)
	}
	n.awaitWrites("for another subscriber")
}

func TestManager_SharesWithSeparateInstanceAfterSkippingWrites(t *testing.T) {
	n := startLocalNode(t)
	n.until("a write has been skipped", func() bool { return n.probes.Load() > 1 })
	other := n.mustStart(connectLeaseServer(t, n.Server), "separate")
	n.until("both instances are ready with four ledgers", func() bool {
		ready, _ := other.Ready()
		return ready && len(other.Owned()) == 4 && len(n.manager.Owned()) == 4
	})
}

func TestManager_SoleInstanceDetectsDiskFaults(t *testing.T) {
	n := startLocalNode(t)
	n.full.Store(true)
	n.awaitWrites("after a failed probe")
	n.hung.Store(true)
	n.until("the lease expires on a hung disk", func() bool { return n.manager.LeaseState("router-00") == lease.Expired })
}

func TestManager_SoleInstanceRecordsTails(t *testing.T) {
	n := startLocalNode(t)
	before := n.writes()
	if _, err := n.js.Publish(t.Context(), "wb.log.router.router-01", []byte("x")); err != nil {
		t.Fatal(err)
	}
	n.until("the stream's new tail is written", func() bool { return n.writes() > before })
}

func (*localNode) HoldBlocks(string) func() { return func() {} }
