package registry

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// effectivePolicies requests the effective policy of each subscription from its router shard. An
// element of the result is nil if its shard did not respond.
func (s *Service) effectivePolicies(ctx context.Context, subs []protocol.Subscription) ([]*protocol.EffectivePolicy, error) {
	all := make([]*protocol.EffectivePolicy, len(subs))
	total, err := s.shardCount(ctx, "router")
	if total == 0 || err != nil {
		return all, err
	}
	byShard := make(map[int][]int)
	for i := range subs {
		shard := shardmap.Index(subs[i].Queue, total)
		byShard[shard] = append(byShard[shard], i)
	}
	var group errgroup.Group
	for shard, at := range byShard {
		group.Go(func() error {
			for indexes := range slices.Chunk(at, maxPageItems) {
				s.queryEffective(ctx, shardmap.Name("router", shard), subs, indexes, all)
			}
			return nil
		})
	}
	return all, group.Wait()
}

// addEffective sets the effective policy of each subscription and fills in its defaults.
func (s *Service) addEffective(ctx context.Context, all []*protocol.SubscriptionInfo) error {
	subs := make([]protocol.Subscription, len(all))
	for i := range all {
		subs[i] = all[i].Subscription
	}
	policies, err := s.effectivePolicies(ctx, subs)
	for i, e := range policies {
		if e == nil {
			continue
		}
		info := all[i]
		info.Effective, info.Concurrency = e, e.Concurrency
		info.MaxRetries, info.BackoffMs = cmp.Or(info.MaxRetries, e.MaxRetries), cmp.Or(info.BackoffMs, e.BackoffMs)
	}
	return err
}

// queryEffective requests from one shard the policies of the subscriptions at the given indexes and
// stores them in all.
func (s *Service) queryEffective(ctx context.Context, shard string, subs []protocol.Subscription, indexes []int, all []*protocol.EffectivePolicy) {
	q := protocol.ValidateRequest{Effective: true}
	for _, i := range indexes {
		sub := &subs[i]
		query := protocol.Subscription{
			Queue: sub.Queue, Type: sub.Type, MaxRetries: sub.MaxRetries, BackoffMs: sub.BackoffMs, MaxPriority: sub.MaxPriority,
			Concurrency: sub.Concurrency, ConcurrencyDefault: sub.ConcurrencyDefault, Retention: sub.Retention, QueueOptions: sub.QueueOptions,
		}
		query.BackoffType, query.DelayMs = sub.BackoffType, sub.DelayMs
		q.Subscriptions = append(q.Subscriptions, query)
	}
	reply, err := s.requestValidation(ctx, shard, q)
	if err != nil || len(reply.Effective) != len(indexes) {
		return
	}
	for k, i := range indexes {
		all[i] = &reply.Effective[k]
	}
}

// maxUnsupportedWarnings limits the warnings in the reply to an edit.
const maxUnsupportedWarnings = 20

// unsupportedWarnings logs and returns the features that subscriptions and named queues request but
// their brokers lack after an edit.
func (s *Service) unsupportedWarnings(ctx context.Context, edit *editResult) []string {
	if !changesPlacement(edit.before, edit.after) {
		return nil
	}
	var subs []protocol.Subscription
	for _, info := range s.subscriptionsOf("", "") {
		subs = append(subs, info.Subscription)
	}
	for name, d := range edit.after.config().QueueConfigs {
		subs = append(subs, subscriptionOf(name, &d))
	}
	all, err := s.effectivePolicies(ctx, subs)
	if err != nil {
		s.log.Warn("failed to check broker capabilities", "error", err)
	}
	unique := map[string]bool{}
	for _, e := range all {
		if e == nil {
			continue
		}
		for _, text := range e.Warnings {
			unique[text] = true
		}
		if e.Unsupported != "" {
			unique[e.Unsupported] = true
		}
	}
	warnings := slices.Sorted(maps.Keys(unique))
	for _, text := range warnings {
		s.log.Warn("broker does not support a requested queue feature", "warning", text)
	}
	if more := len(warnings) - maxUnsupportedWarnings; more > 0 {
		warnings = append(warnings[:maxUnsupportedWarnings], fmt.Sprintf("and %d more similar warnings (waybill subscription ls, waybill diagnose)", more))
	}
	return warnings
}
