package fanout

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// SyncWorker sends a worker's record to the shards of the given queues and waits for their
// confirmation. It calls event for each attempt, so that a retry carries the current settings.
func (c *Client) SyncWorker(ctx context.Context, event func() wire.WorkerChanged, queues []string) error {
	shards, err := c.shardsOf(ctx, queues...)
	return cmp.Or(err, c.confirmAll(ctx, shards, wire.VerbSyncWorker, func() any { return event() }))
}

// Configure waits until every router shard has applied the settings. The error names a shard
// that has not.
func (c *Client) Configure(ctx context.Context, settings wire.Settings) error {
	total, err := c.shardCount(ctx)
	if err != nil {
		return err
	}
	return c.confirmAll(ctx, shardmap.Names("router", total), wire.VerbConfigure, func() any { return settings })
}

// SetOptions waits until the shards of a route or an observer's queue have stored its options.
func (c *Client) SetOptions(ctx context.Context, q wire.SetOptionsRequest) error {
	shards, err := c.shardsOf(ctx, q.Queue)
	return cmp.Or(err, c.confirmAll(ctx, shards, wire.VerbSetOptions, func() any { return q }))
}

// AwaitDefinitions waits until every router shard applies the named queues and stages of a configuration revision.
func (c *Client) AwaitDefinitions(ctx context.Context, revision uint64) error {
	total, err := c.awaitShardCount(ctx)
	return cmp.Or(err, c.confirmAll(ctx, shardmap.Names("router", total), wire.VerbAwaitDefinitions, func() any { return wire.ConfigChanged{Revision: revision} }))
}

func (c *Client) confirmAll(ctx context.Context, shards []string, verb string, request func() any) error {
	_, err := mesh.FanOut(shards, func(shard string) (protocol.Empty, error) {
		return confirm[protocol.Empty](ctx, c, shard, verb, request)
	})
	return err
}

// Define sends a named queue's definition to the owner of the queue's router shard and retries
// until the owner confirms it.
func (c *Client) Define(ctx context.Context, q wire.ShardDefineRequest) (reply wire.ShardDefineReply, err error) {
	total, err := c.awaitShardCount(ctx)
	if err != nil {
		return reply, err
	}
	return confirm[wire.ShardDefineReply](ctx, c, routerShard(scope.JobsQueue(q.Queue), total), wire.VerbDefine, func() any { return q })
}

// DeleteQueue discards a queue and its messages on its router shard. It returns UNAVAILABLE if no
// router has ever started.
func (c *Client) DeleteQueue(ctx context.Context, queue string) (wire.DeleteQueueReply, error) {
	return requestSubscriber[wire.DeleteQueueReply](ctx, c, queue, wire.VerbDeleteQueue, wire.DeleteQueueRequest{Queue: queue})
}

// Expire ends the retention of a subscriber on its router shard. It returns UNAVAILABLE if no router has ever started.
func (c *Client) Expire(ctx context.Context, q wire.ObserverExpireRequest) (wire.ObserverExpireReply, error) {
	return requestSubscriber[wire.ObserverExpireReply](ctx, c, q.Queue, wire.VerbExpire, q)
}

// requestSubscriber sends one request to the router shard of a subscriber's queue.
func requestSubscriber[R any](ctx context.Context, c *Client, queue, verb string, request any) (reply R, _ error) {
	total, err := c.shardCount(ctx)
	if err != nil {
		return reply, err
	}
	if total == 0 {
		return reply, protocol.Errorf(protocol.CodeUnavailable, "no router has started yet: topics require a router")
	}
	return mesh.Request[R](ctx, c.nc, wire.OwnerSubject(routerShard(queue, total), verb), request)
}
