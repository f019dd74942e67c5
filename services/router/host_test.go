package router

import (
	"context"
	"errors"
	"testing"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shard"
)

// A shard stays open on a frozen or partitioned router after its lease has passed to another one.
func TestHost_DoesNotReplyForShardWithoutLease(t *testing.T) {
	t.Parallel()
	ctx, nc := meshtest.Context(t), meshtest.Connect(t, meshtest.Server(t))
	service, err := mesh.NewService(nc, mesh.ServiceOptions{Name: serviceName, Instance: "a"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := service.Stop(ctx); err != nil {
			t.Error(err)
		}
	}()
	h := &host{env: &shard.Env{Leases: lease.NewManager(lease.Options{})}, mesh: service}
	stale := &ownedShard{Handle: shard.NewHandle(h.env, "router-00", 0, false), host: h}
	slots := make([]slot, 1)
	slots[0].Store(stale)
	h.slots.Store(&slots)

	if open, held := len(h.Shards()), len(h.HeldShards(ctx)); open != 1 || held != 0 {
		t.Errorf("got %d open and %d held shards, want 1 and 0", open, held)
	}
	handle := func(context.Context, protocol.Empty) (protocol.Empty, error) { return protocol.Empty{}, nil }
	endpoints := &shardhost.Endpoints{Service: service, Leases: h.env.Leases, Shard: "router-00"}
	shardhost.ServeVerb(endpoints, wire.VerbDeleteQueue, handle)
	if err := errors.Join(endpoints.Err, service.Flush(ctx)); err != nil {
		t.Fatal(err)
	}
	_, err = mesh.Request[protocol.Empty](ctx, nc, wire.OwnerSubject("router-00", wire.VerbDeleteQueue), protocol.Empty{})
	if protocol.CodeOf(err) != protocol.CodeUnavailable || mesh.IsNoResponders(err) {
		t.Errorf("got %v, want an UNAVAILABLE reply", err)
	}
}
