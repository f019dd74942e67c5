package registry

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// listDefinitions lists the named queues, ordered by name.
func (s *Service) listDefinitions(ctx context.Context, q protocol.DefinitionsRequest) (protocol.DefinitionsPage, error) {
	page := protocol.DefinitionsPage{Queues: []protocol.DefinedQueue{}}
	limit, err := pageSize(q.Limit)
	if err != nil {
		return page, err
	}
	now, err := s.configForPage(ctx, q.After)
	if err != nil {
		return page, err
	}
	queues := now.config().QueueConfigs
	page.Revision = now.doc.revision
	if q.Queue != "" {
		if d, known := queues[q.Queue]; known {
			page.Queues = append(page.Queues, protocol.DefinedQueue{Queue: q.Queue, Config: d})
		}
	} else {
		names := slices.Sorted(maps.Keys(queues))
		from := sort.Search(len(names), func(i int) bool { return names[i] > q.After })
		to := min(from+min(limit, maxPageItems), len(names))
		for _, name := range names[from:to] {
			page.Queues = append(page.Queues, protocol.DefinedQueue{Queue: name, Config: queues[name]})
		}
		page.More = to < len(names)
	}
	if !q.Effective {
		return page, nil
	}
	return page, s.addEffectiveToQueues(ctx, page.Queues)
}

// addEffectiveToQueues sets each queue's effective policy on its broker.
func (s *Service) addEffectiveToQueues(ctx context.Context, queues []protocol.DefinedQueue) error {
	subs := make([]protocol.Subscription, len(queues))
	for i := range queues {
		subs[i] = subscriptionOf(queues[i].Queue, &queues[i].Config)
	}
	all, err := s.effectivePolicies(ctx, subs)
	for i := range queues {
		queues[i].Effective = all[i]
	}
	return err
}

// configForPage reads the configuration from the bucket for the first page and uses the cache for
// later pages. Reading thousands of queues for every page would exceed the client's timeout, and
// clients start over if the revision changes.
func (s *Service) configForPage(ctx context.Context, after string) (*configState, error) {
	if after != "" {
		return s.configuration.state(), nil
	}
	doc, err := s.store.config(ctx)
	if err != nil {
		return nil, err
	}
	if known := s.configuration.state(); known != nil && known.doc.revision == doc.revision {
		return known, nil
	}
	now := newConfigState(doc)
	s.configuration.update(now)
	return now, nil
}

// checkDefinitions rejects queue changes that the shards or brokers cannot apply.
func (s *Service) checkDefinitions(ctx context.Context, edit *editResult, purge bool) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentDefinitions)
	var refused error
	queues := edit.changedQueues()
	warnings := make([][]string, len(queues))
	for i, queue := range queues {
		now, wanted := definitionOf(edit.before.config(), queue), definitionOf(edit.after.config(), queue)
		if refused = checkChange(queue, now, wanted); refused != nil {
			break
		}
		if wanted != nil && hasBrokers(edit.after.config()) {
			group.Go(func() (err error) {
				warnings[i], err = s.validateDefinition(ctx, queue, wanted)
				return err
			})
		}
		switch {
		case wanted == nil && !purge:
			group.Go(func() error {
				return s.checkEmpty(ctx, queue, "wait until they finish, or discard them (purge)")
			})
		case changesGrouping(now, wanted):
			group.Go(func() error {
				return s.checkEmpty(ctx, queue, "their groups were assigned at enqueue time, so wait until they finish before changing type or message_group_field")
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
	before, after := e.before.config(), e.after.config()
	for queue := range before.QueueConfigs {
		if !sameDefinition(definitionOf(before, queue), definitionOf(after, queue)) {
			all = append(all, queue)
		}
	}
	for queue := range after.QueueConfigs {
		if _, was := before.QueueConfigs[queue]; !was {
			all = append(all, queue)
		}
	}
	slices.Sort(all)
	return all
}

// maxConcurrentDefinitions limits the parallel shard requests of one edit.
const maxConcurrentDefinitions = 64

// confirmDefinitions waits until the shards have applied all changed definitions.
func (s *Service) confirmDefinitions(ctx context.Context, edit *editResult, purge bool) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentDefinitions)
	var discarded atomic.Int64
	for _, queue := range edit.changedQueues() {
		group.Go(func() error {
			n, err := s.confirmDefinition(ctx, edit.after, queue, purge)
			discarded.Add(n)
			return err
		})
	}
	err := group.Wait()
	edit.discarded = discarded.Load()
	return err
}

func (s *Service) confirmDefinition(ctx context.Context, now *configState, queue string, purge bool) (discarded int64, err error) {
	reply, err := s.sendDefinition(ctx, protocol.ShardDefineRequest{Queue: queue, Config: definitionOf(now.config(), queue), Purge: purge, Revision: now.doc.revision})
	if err != nil || !purge || definitionOf(now.config(), queue) != nil {
		return reply.Discarded, err
	}
	delayed, err := mesh.Request[protocol.DelayedOpReply](ctx, s.nc, protocol.SubjectDelayedCancel, protocol.DelayedOpRequest{Queue: scope.JobsQueue(queue)})
	return reply.Discarded + delayed.Count, err
}
