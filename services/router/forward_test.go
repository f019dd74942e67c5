package router_test

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// unresponsiveShard holds a lease but serves no subjects, like the shard of a router that has just
// been killed.
type unresponsiveShard struct{ done chan struct{} }

func (d *unresponsiveShard) Compact(uint64)        {}
func (d *unresponsiveShard) Done() <-chan struct{} { return d.done }
func (d *unresponsiveShard) Err() error            { return nil }
func (d *unresponsiveShard) CommitErr() error      { return nil }
func (d *unresponsiveShard) Stop(context.Context) error {
	close(d.done)
	return nil
}

// A publish to a shard whose owner is dead gets an error promptly. Publishes succeed again once the
// shard has a new owner.
func TestPublish_RefusedWhileShardHasNoOwner(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	conn, err := mesh.Connect(f.timeoutContext(), mesh.ConnectOptions{URL: f.url, NoBuffer: true})
	f.must(err)
	t.Cleanup(conn.Close)
	gone := lease.NewManager(lease.Options{
		Conn: conn, Service: "router", Ledgers: 4, Instance: "gone",
		Open: func(context.Context, string) (lease.Handle, error) {
			return &unresponsiveShard{done: make(chan struct{})}, nil
		},
	})
	f.must(gone.Start(f.timeoutContext()))
	t.Cleanup(func() { f.must(gone.Stop(context.Background())) })
	f.startRouter("b", nil)
	f.await("the router to own half of the shards", func() bool { return f.ownedShards("b") == 2 })
	route := f.routeInShard(gone.Owned()[0])
	want := protocol.CodeTimeout // the first publish is forwarded to the dead owner, so its result is unknown
	for range 10 {
		if _, refused := f.publish(route); refused == nil || refused.Code != want {
			t.Fatalf("publish without an owner: got %v, want %s", refused, want)
		}
		want = protocol.CodeUnavailable
	}
	f.must(gone.Stop(context.Background()))
	f.await("the router to own all shards", func() bool { return f.ownedShards("b") == 4 })
	f.mustPublish(route)
}

// Each router accepts publishes for any shard, including during its periodic checks that the
// shards' owners are alive.
func TestPublish_ForwardedToShardOwner(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.startRouter("b", nil)
	f.await("both routers to own half of the shards", func() bool { return f.ownedShards("a") == 2 && f.ownedShards("b") == 2 })
	f.await("both routers to be ready", func() bool {
		ready, err := meshtest.Gather[wire.Ready](f.timeoutContext(), f.nc, wire.OpReady.Subject, protocol.Empty{}, 100*time.Millisecond)
		return err == nil && len(ready) == 2 && ready[0].Ready && ready[1].Ready
	})
	end := time.NewTimer(4 * ownerProbeInterval)
	defer end.Stop()
	for n := 0; ; n++ {
		f.mustPublish(spreadRoute(n % 8))
		select {
		case <-end.C:
			return
		default:
		}
	}
}

// ownerProbeInterval matches the interval at which a router checks that other shards' owners are
// alive.
const ownerProbeInterval = 250 * time.Millisecond

// routeInShard returns a route that hashes to the given shard out of four.
func (f *fixture) routeInShard(shard string) string {
	for i := 0; ; i++ {
		route := spreadRoute(i)
		if shardmap.Name("router", shardmap.Index(queueOf(route), 4)) == shard {
			return route
		}
	}
}
