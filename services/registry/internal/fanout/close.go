package fanout

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

// Broadcast sends an execution's close or reopen request to every router, retry and DLQ shard and
// sums the replies. It returns UNAVAILABLE or TIMEOUT if a shard has not confirmed it when ctx ends.
//
// A reopen request goes to the routers only after all other shards have confirmed it. Otherwise a router
// could confirm a message and hand it over to a shard that still drops the execution's messages. The sum
// for a reopen request covers only the routers.
func (c *Client) Broadcast(ctx context.Context, q wire.CloseRequest) (wire.CloseReply, error) {
	if q.State != wire.ExecutionOpen {
		return c.broadcastTo(ctx, q, "router", "retry", "dlq")
	}
	if _, err := c.broadcastTo(ctx, q, "retry", "dlq"); err != nil {
		return wire.CloseReply{}, err
	}
	return c.broadcastTo(ctx, q, "router")
}

// broadcastTo sends q to all shards of the given services concurrently and sums the replies.
func (c *Client) broadcastTo(ctx context.Context, q wire.CloseRequest, services ...string) (sum wire.CloseReply, err error) {
	shards, err := c.allShards(ctx, services...)
	if err != nil {
		return sum, err
	}
	replies, err := mesh.FanOut(shards, func(shard string) (wire.CloseReply, error) {
		return mesh.AwaitOwner(ctx, shard, isUnconfirmed, func() (wire.CloseReply, error) {
			return mesh.Request[wire.CloseReply](ctx, c.nc, wire.OwnerSubject(shard, wire.VerbClose), q)
		})
	})
	for _, r := range replies {
		sum.Live += r.Live
		sum.Queues += r.Queues
		sum.Arrived += r.Arrived
		sum.Epoch += r.Epoch
		sum.PartialReason = cmp.Or(sum.PartialReason, r.PartialReason)
	}
	return sum, err
}
