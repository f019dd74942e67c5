package fanout

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Validate checks with the router shards that the brokers support the subscriptions, and returns
// the distinct warnings. It returns UNSUPPORTED or INVALID_NAME if a broker rejects a subscription.
// It returns UNAVAILABLE if a shard has not replied when ctx ends.
func (c *Client) Validate(ctx context.Context, subs []wire.Subscription) ([]string, error) {
	byShard := make(map[string][]wire.Subscription)
	for _, sub := range subs {
		shards, err := c.shardsOf(ctx, sub.Queue)
		if err != nil {
			return nil, err
		}
		for _, shard := range shards {
			byShard[shard] = append(byShard[shard], sub)
		}
	}
	warnings, err := mesh.FanOut(slices.Sorted(maps.Keys(byShard)), func(shard string) ([]string, error) {
		reply, err := confirm[wire.ValidateReply](ctx, c, shard, wire.VerbValidate, func() any { return wire.ValidateRequest{Subscriptions: byShard[shard]} })
		return reply.Warnings, err
	})
	all := slices.Concat(warnings...)
	slices.Sort(all)
	return slices.Compact(all), err
}

// routeCheckTimeout limits how long an unresponsive shard delays CheckRoutes.
const routeCheckTimeout = 250 * time.Millisecond

// CheckRoutes returns LIMIT_EXCEEDED if the subscriptions would give an execution too many routes, and FORBIDDEN if
// the request's user may not use the execution. Unlike Validate, it skips the shards that do not reply, because
// workers can register while no router runs. A restricted user gets UNAVAILABLE instead, because only the shard knows
// who owns an execution.
func (c *Client) CheckRoutes(ctx context.Context, subs []wire.Subscription, r wire.Restrictions) error {
	subs = slices.DeleteFunc(slices.Clone(subs), func(sub wire.Subscription) bool {
		_, isInAll := scope.RouteOfAllExecutions(sub.Queue)
		return isInAll || scope.ExecutionOf(sub.Queue) == ""
	})
	if !r.IsZero() {
		_, err := c.Validate(ctx, subs)
		return err
	}
	byShard := make(map[string][]wire.Subscription)
	for i := range subs {
		queue := subs[i].Queue
		total, err := c.shardCount(ctx)
		if total == 0 {
			return err
		}
		shard := routerShard(queue, total)
		byShard[shard] = append(byShard[shard], wire.Subscription{Queue: queue})
	}
	ctx, cancel := context.WithTimeout(ctx, routeCheckTimeout)
	defer cancel()
	_, err := mesh.FanOut(slices.Sorted(maps.Keys(byShard)), func(shard string) (wire.ValidateReply, error) {
		reply, err := mesh.Request[wire.ValidateReply](ctx, c.nc, wire.OwnerSubject(shard, wire.VerbValidate), wire.ValidateRequest{Subscriptions: byShard[shard]})
		if code := protocol.CodeOf(err); code == protocol.CodeLimitExceeded || code == protocol.CodeForbidden {
			return reply, err
		}
		return reply, nil
	})
	return err
}

// maxEffectiveBatch limits the subscriptions in one request, so that it fits into a NATS message.
const maxEffectiveBatch = 1024

// EffectivePolicies requests from the router shards the effective policy of each subscription: the
// options that actually apply on its broker. An element of the result is nil if its shard did not
// respond.
func (c *Client) EffectivePolicies(ctx context.Context, subs []wire.Subscription) ([]*wire.EffectivePolicy, error) {
	all := make([]*wire.EffectivePolicy, len(subs))
	total, err := c.shardCount(ctx)
	if total == 0 || err != nil {
		return all, err
	}
	byShard := make(map[int][]int)
	for i := range subs {
		shard := shardmap.Index(subs[i].Queue, total)
		byShard[shard] = append(byShard[shard], i)
	}
	var group sync.WaitGroup
	for shard, at := range byShard {
		group.Go(func() {
			for indexes := range slices.Chunk(at, maxEffectiveBatch) {
				c.queryEffective(ctx, shardmap.Name("router", shard), subs, indexes, all)
			}
		})
	}
	group.Wait()
	return all, nil
}

// effectiveTimeout allows for a busy router, because the request is not repeated.
const effectiveTimeout = 5 * time.Second

// queryEffective requests from one shard the policies of the subscriptions at the given indexes and
// stores them in all.
func (c *Client) queryEffective(ctx context.Context, shard string, subs []wire.Subscription, indexes []int, all []*wire.EffectivePolicy) {
	q := wire.ValidateRequest{Effective: true}
	for _, i := range indexes {
		sub := &subs[i]
		q.Subscriptions = append(q.Subscriptions, wire.Subscription{
			Queue: sub.Queue, Concurrency: sub.Concurrency, ConcurrencyDefault: sub.ConcurrencyDefault, QueueOptions: sub.QueueOptions, Stored: sub.Stored,
		})
	}
	ctx, cancel := context.WithTimeout(ctx, effectiveTimeout)
	defer cancel()
	reply, err := mesh.Request[wire.ValidateReply](ctx, c.nc, wire.OwnerSubject(shard, wire.VerbValidate), q)
	if err != nil || len(reply.Effective) != len(indexes) {
		return
	}
	for k, i := range indexes {
		all[i] = &reply.Effective[k]
	}
}
