package meshconfig

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// CheckJob returns NOT_FOUND if a named queue is not defined, and INVALID_ARGS if it would refuse a job with
// this data. It bypasses the cache, because another registry may have just defined the queue.
func (m *Manager) CheckJob(ctx context.Context, queue string, data []byte) error {
	now, err := m.Load(ctx)
	if err != nil {
		return err
	}
	definition := now.Definition(queue)
	if definition == nil {
		return protocol.Errorf(protocol.CodeNotFound, "queue %s is not defined: define it (waybill queue define %s) or list the existing queues (waybill queue ls)", queue, queue)
	}
	_, err = message.JobGroup(queue, definition, new(filter.Document).Input(data))
	return err
}

// ListDefinitions lists the named queues, ordered by name.
func (m *Manager) ListDefinitions(ctx context.Context, q wire.DefinitionsRequest) (wire.DefinitionsPage, error) {
	page := wire.DefinitionsPage{Queues: []wire.DefinedQueue{}}
	limit, err := kv.PageSize(q.Limit)
	if err != nil {
		return page, err
	}
	now, err := m.configForPage(ctx, q.After)
	if err != nil {
		return page, err
	}
	queues := now.queues
	page.Revision = now.doc.revision
	if q.Queue != "" {
		if d, known := queues[q.Queue]; known {
			page.Queues = append(page.Queues, wire.DefinedQueue{Queue: q.Queue, Options: d.QueueOptions, Declared: now.isDeclared(q.Queue)})
		}
	} else {
		names := slices.Sorted(maps.Keys(queues))
		from := sort.Search(len(names), func(i int) bool { return names[i] > q.After })
		to := min(from+min(limit, kv.MaxPageItems), len(names))
		for _, name := range names[from:to] {
			page.Queues = append(page.Queues, wire.DefinedQueue{Queue: name, Options: queues[name].QueueOptions, Declared: now.isDeclared(name)})
		}
		page.More = to < len(names)
	}
	if !q.Effective {
		if q.Queue == "" && q.After == "" {
			page.Stages, page.Fenced = now.stages, now.fenced
		}
		return page, nil
	}
	return page, m.addEffectiveToQueues(ctx, page.Queues)
}

// addEffectiveToQueues sets each queue's Effective field to the options that actually apply on its
// broker.
func (m *Manager) addEffectiveToQueues(ctx context.Context, queues []wire.DefinedQueue) error {
	subs := make([]wire.Subscription, len(queues))
	for i := range queues {
		subs[i] = subscriptionOf(queues[i].Queue, &queues[i].Options)
	}
	all, err := m.shards.EffectivePolicies(ctx, subs)
	for i := range queues {
		queues[i].Effective = all[i]
	}
	return err
}

// configForPage reads the configuration from the bucket for the first page and uses the cache for
// later pages. Reading thousands of queues for every page would exceed the client's timeout. The
// cache is safe to use, because clients restart the listing if the revision changes between pages.
func (m *Manager) configForPage(ctx context.Context, after string) (*State, error) {
	if after != "" {
		return m.Current(), nil
	}
	return m.Load(ctx)
}

// checkDefinitions rejects queue changes that the shards or brokers cannot apply.
func (m *Manager) checkDefinitions(ctx context.Context, edit *editResult, purge bool) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentDefinitions)
	var refused error
	queues := edit.changedQueues()
	warnings := make([][]string, len(queues))
	for i, queue := range queues {
		now, wanted := edit.before.Definition(queue), edit.after.Definition(queue)
		fixed := checkChange(queue, now, wanted)
		if fixed != nil && !edit.before.isDeclared(queue) {
			refused = fixed
			break
		}
		if wanted != nil && edit.after.HasRemoteBrokers() {
			group.Go(func() (err error) {
				warnings[i], err = m.validateDefinition(ctx, queue, wanted)
				return err
			})
		}
		switch {
		case wanted == nil && !purge:
			group.Go(func() error {
				return m.CheckEmpty(ctx, queue, "wait until they finish, or discard them (purge)")
			})
		case fixed != nil:
			group.Go(func() error {
				return m.CheckEmpty(ctx, queue, "wait until they finish before changing max_priority")
			})
		case changesGrouping(now, wanted):
			group.Go(func() error {
				return m.CheckEmpty(ctx, queue, "their groups were assigned at enqueue time, so wait until they finish before changing type or message_group_field")
			})
		}
	}
	err := group.Wait()
	edit.warnings = slices.Concat(warnings...)
	return cmp.Or(refused, err)
}

// changedQueues returns the sorted names of the queues that were added, changed or removed.
func (e *editResult) changedQueues() []string {
	var all []string
	for queue := range e.before.queues {
		if !sameDefinition(e.before.Definition(queue), e.after.Definition(queue)) {
			all = append(all, queue)
		}
	}
	for queue := range e.after.queues {
		if _, was := e.before.queues[queue]; !was {
			all = append(all, queue)
		}
	}
	slices.Sort(all)
	return all
}

// maxConcurrentDefinitions limits the parallel shard requests of one edit.
const maxConcurrentDefinitions = 64

// confirmDefinitions waits until the shards have applied all changed definitions.
func (m *Manager) confirmDefinitions(ctx context.Context, edit *editResult, purge bool) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentDefinitions)
	var discarded atomic.Int64
	for _, queue := range edit.changedQueues() {
		group.Go(func() error {
			n, err := m.confirmDefinition(ctx, edit.after, queue, purge)
			discarded.Add(n)
			return err
		})
	}
	err := group.Wait()
	edit.discarded = discarded.Load()
	return err
}

func (m *Manager) confirmDefinition(ctx context.Context, now *State, queue string, purge bool) (discarded int64, err error) {
	reply, err := m.shards.Define(ctx, wire.ShardDefineRequest{
		Queue: queue, Options: now.Definition(queue), Purge: purge, Revision: now.doc.revision, DefinesOrder: now.Defines(queue, "type") || !now.isDeclared(queue),
	})
	if err != nil || !purge || now.Definition(queue) != nil {
		return reply.Discarded, err
	}
	delayed, err := admin.CancelDelayed(ctx, m.nc, admin.Selection{Sources: []admin.Source{{Queue: scope.JobsQueue(queue)}}})
	return reply.Discarded + delayed.Count, err
}

// validateDefinition rejects a definition that the queue's broker does not support, and returns
// warnings for options that have no effect there.
func (m *Manager) validateDefinition(ctx context.Context, queue string, d *protocol.QueueOptions) ([]string, error) {
	sub := subscriptionOf(queue, d)
	if d.MaxRetries == protocol.DefaultMaxRetries {
		sub.MaxRetries = 0
	}
	return m.shards.Validate(ctx, []wire.Subscription{sub})
}

// subscriptionOf converts a queue definition to a subscription with the same options, which is the
// form in which router shards check broker support.
func subscriptionOf(queue string, d *protocol.QueueOptions) wire.Subscription {
	return wire.Subscription{Queue: scope.JobsQueue(queue), QueueOptions: *d}
}
