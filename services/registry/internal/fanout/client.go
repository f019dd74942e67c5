// Package fanout sends the registry's changes and queries to the shards that they concern and
// collects the replies.
package fanout

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	attemptTimeout = time.Second           // limits one request to a router shard
	retryInterval  = 50 * time.Millisecond // pause before a request is repeated
)

// Client sends requests to shard owners. It is safe for concurrent use.
type Client struct {
	nc *nats.Conn
	js jetstream.JetStream

	routerShards atomic.Int64 // 0 until a router has started; it never changes afterwards
}

// New returns a client that uses the connection of js.
func New(js jetstream.JetStream) *Client {
	return &Client{nc: js.Conn(), js: js}
}

// RouterStream returns the configuration of the routers' first stream, or nil if no router has ever
// started.
func (c *Client) RouterStream(ctx context.Context) (*jetstream.StreamConfig, error) {
	stream, err := c.js.Stream(ctx, shardmap.StreamName("router", 0))
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil, nil //nolint:nilnil // a missing stream is not an error
	}
	if err != nil {
		return nil, unavailable(err)
	}
	return &stream.CachedInfo().Config, nil
}

func unavailable(err error) error {
	return protocol.Errorf(protocol.CodeUnavailable, "failed to look up the shards (%v): check that NATS is running with JetStream, and try again", err)
}

// routerShard returns the name of the router shard that owns a queue.
func routerShard(queue string, total int) string {
	return shardmap.Name("router", shardmap.Index(queue, total))
}

// shardCount returns the number of router shards, or 0 if no router has ever started.
func (c *Client) shardCount(ctx context.Context) (int, error) {
	if n := c.routerShards.Load(); n > 0 {
		return int(n), nil
	}
	n, err := layout.ShardCount(ctx, c.js.Conn(), "router")
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return 0, nil
	}
	if err != nil {
		return 0, unavailable(err)
	}
	c.routerShards.Store(int64(n))
	return n, nil
}

// awaitShardCount returns the number of router shards. It waits for the first router to start if
// necessary.
func (c *Client) awaitShardCount(ctx context.Context) (int, error) {
	total, err := c.shardCount(ctx)
	for total == 0 && err == nil {
		if !mesh.Sleep(ctx, retryInterval) {
			return 0, protocol.Errorf(protocol.CodeUnavailable, "no router has started yet: topics, named queues and priorities require a router")
		}
		total, err = c.shardCount(ctx)
	}
	return total, err
}

// Routers returns the routers in the lease table.
func (c *Client) Routers(ctx context.Context) ([]string, error) {
	names, err := lease.Instances(ctx, c.js, "router")
	if err != nil {
		return nil, unavailable(err)
	}
	return names, nil
}

// shardsOf returns the router shards of the given queues. A route in all executions has queues in every shard.
func (c *Client) shardsOf(ctx context.Context, queues ...string) (shards []string, err error) {
	for _, queue := range queues {
		total, err := c.awaitShardCount(ctx)
		if _, isRoute := scope.RouteOfAllExecutions(queue); isRoute || err != nil {
			return shardmap.Names("router", total), err
		}
		shards = append(shards, routerShard(queue, total))
	}
	slices.Sort(shards)
	return slices.Compact(shards), nil
}

// confirm sends an idempotent request to a shard until its owner replies. It calls request for each attempt. It returns
// UNAVAILABLE if the shard has not replied when ctx ends.
func confirm[R any](ctx context.Context, c *Client, shard, verb string, request func() any) (R, error) {
	reason := "try again"
	reply, err := mesh.AwaitOwner(ctx, shard, isUnconfirmed, func() (R, error) {
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		reply, err := mesh.Request[R](ctx, c.nc, wire.OwnerSubject(shard, verb), request())
		if mesh.IsUnavailable(err) && !mesh.IsNoResponders(err) {
			reason = protocol.AsError(err).Message
		}
		return reply, err
	})
	if isUnconfirmed(err) {
		err = protocol.Errorf(protocol.CodeUnavailable, "shard %s has not confirmed the request yet: %s", shard, reason)
	} else if protocol.CodeOf(err) == protocol.CodeInternal {
		err = protocol.Errorf(protocol.CodeInternal, "shard %s: %s", shard, protocol.AsError(err).Message)
	}
	return reply, err
}

// isUnconfirmed reports whether a request failed because its shard had no owner or changed it.
func isUnconfirmed(err error) bool {
	return mesh.IsUnavailable(err) || protocol.CodeOf(err) == protocol.CodeTimeout
}
