package fanout

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// SyncWorker sends a worker's record to the shards of the given queues and waits for their
// confirmation. It calls event for each attempt, so that a retry carries the current settings.
func (c *Client) SyncWorker(ctx context.Context, event func() protocol.WorkerChanged, queues []string) error {
	if len(queues) == 0 {
		return nil
	}
	total, err := c.awaitShardCount(ctx)
	if err != nil {
		return err
	}
	shards := map[string]bool{}
	for _, queue := range queues {
		shards[routerShard(queue, total)] = true
	}
	var group sync.WaitGroup
	errs := make([]error, len(shards))
	for i, shard := range slices.Collect(maps.Keys(shards)) {
		group.Go(func() { errs[i] = c.confirm(ctx, shard, protocol.VerbSyncWorker, func() any { return event() }) })
	}
	group.Wait()
	return errors.Join(errs...)
}

// Configure waits until every router shard has applied the settings. The error names the shards
// that have not.
func (c *Client) Configure(ctx context.Context, settings protocol.Settings) error {
	total, err := c.shardCount(ctx, "router")
	if err != nil {
		return err
	}
	var group sync.WaitGroup
	errs := make([]error, total)
	for i := range total {
		group.Go(func() {
			errs[i] = c.confirm(ctx, shardmap.Name("router", i), protocol.VerbConfigure, func() any { return settings })
		})
	}
	group.Wait()
	return joinShardErrors(errs)
}

// confirm sends a request to a router shard until its owner confirms it.
func (c *Client) confirm(ctx context.Context, shard, verb string, request func() any) error {
	return untilConfirmed(ctx, shard, func(ctx context.Context) error {
		_, err := mesh.Request[protocol.Empty](ctx, c.nc, routerSubject(shard, verb), request())
		return err
	})
}

// joinShardErrors joins errors indexed by shard number. Shards with the same error are listed
// together.
func joinShardErrors(errs []error) error {
	shards := map[string][]string{}
	for i, err := range errs {
		if err != nil {
			shard := shardmap.Name("router", i)
			text := strings.ReplaceAll(err.Error(), "shard "+shard, "the shard")
			shards[text] = append(shards[text], shard)
		}
	}
	all := make([]error, 0, len(shards))
	for _, text := range slices.Sorted(maps.Keys(shards)) {
		all = append(all, fmt.Errorf("%s: %s", strings.Join(shards[text], ", "), text))
	}
	return errors.Join(all...)
}

// Define sends a named queue's definition to the owner of the queue's router shard and retries
// until the owner confirms it.
func (c *Client) Define(ctx context.Context, q protocol.ShardDefineRequest) (reply protocol.ShardDefineReply, err error) {
	total, err := c.awaitShardCount(ctx)
	if err != nil {
		return reply, err
	}
	shard := routerShard(scope.JobsQueue(q.Queue), total)
	err = untilConfirmed(ctx, shard, func(ctx context.Context) error {
		reply, err = mesh.Request[protocol.ShardDefineReply](ctx, c.nc, routerSubject(shard, protocol.VerbDefine), q)
		return err
	})
	return reply, err
}

// DeleteQueue discards a queue and its messages on its router shard. It returns UNAVAILABLE if no
// router has ever started.
func (c *Client) DeleteQueue(ctx context.Context, queue string) (protocol.DeleteQueueReply, error) {
	total, err := c.shardCount(ctx, "router")
	if err != nil {
		return protocol.DeleteQueueReply{}, err
	}
	if total == 0 {
		return protocol.DeleteQueueReply{}, protocol.Errorf(protocol.CodeUnavailable, "no router has started yet: topics require a router")
	}
	return mesh.Request[protocol.DeleteQueueReply](ctx, c.nc, routerSubject(routerShard(queue, total), protocol.VerbDeleteQueue), protocol.DeleteQueueRequest{Queue: queue})
}
