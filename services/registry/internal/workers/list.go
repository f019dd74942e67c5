package workers

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
)

// ListWorkers lists the workers, ordered by id. A page may be shorter than the limit; More reports
// whether others follow.
func (d *Directory) ListWorkers(ctx context.Context, q wire.WorkersRequest) (wire.WorkersPage, error) {
	settings := d.config.Settings()
	page := wire.WorkersPage{Workers: []wire.Worker{}, Settings: &settings}
	limit, err := kv.PageSize(q.Limit)
	if err != nil {
		return page, err
	}
	cache, err := d.synced(ctx)
	if err != nil {
		return page, err
	}
	all := cache.all()
	var digest wire.WorkersDigest
	for _, doc := range all {
		digest.Add(&doc.Worker)
	}
	page.Digest = digest.String()
	from := sort.Search(len(all), func(i int) bool { return all[i].ID > q.After })
	weight := 0
	for _, doc := range all[from:] {
		weight += len(doc.Subscriptions) + len(doc.Functions)
		if len(page.Workers) == limit || (weight > kv.MaxPageItems && len(page.Workers) > 0) {
			page.More = true
			break
		}
		w := doc.Worker
		w.Slow = d.presence.isSlow(w.ID)
		page.Workers = append(page.Workers, w)
	}
	return page, nil
}

// ListSubscriptions lists the subscriptions, ordered by queue and id.
func (d *Directory) ListSubscriptions(ctx context.Context, q wire.SubscriptionsRequest) (wire.SubscriptionsPage, error) {
	page := wire.SubscriptionsPage{Subscriptions: []wire.SubscriptionInfo{}}
	limit, err := kv.PageSize(q.Limit)
	if err != nil {
		return page, err
	}
	if q.Offset < 0 {
		return page, protocol.Errorf(protocol.CodeInvalidArgs, "invalid offset %d: must not be negative", q.Offset)
	}
	if q.Execution != "" {
		if err := scope.CheckExecution(q.Execution); err != nil {
			return page, err
		}
	}
	if q.Topic != "" {
		if err := scope.CheckTopic(q.Topic); err != nil {
			return page, err
		}
	}
	all, err := d.subscriptionsOf(ctx, q.Execution, q.Topic)
	if err != nil {
		return page, err
	}
	from := min(q.Offset, len(all))
	to := min(from+min(limit, kv.MaxPageItems), len(all))
	for _, s := range all[from:to] {
		page.Subscriptions = append(page.Subscriptions, wire.SubscriptionInfo{Subscription: *s.Subscription, WorkerName: s.worker.Name, Namespace: s.worker.Namespace})
	}
	page.More = to < len(all)
	if !q.Effective {
		return page, nil
	}
	listed := make([]*wire.SubscriptionInfo, len(page.Subscriptions))
	for i := range listed {
		listed[i] = &page.Subscriptions[i]
	}
	return page, d.addEffective(ctx, listed)
}

// cachedSubscription points into the cache, so that sorting all subscriptions for one page copies none of them.
type cachedSubscription struct {
	*wire.Subscription

	worker *workerDoc
}

// subscriptionsOf returns the subscriptions that match an execution and a topic. An empty argument
// matches all.
func (d *Directory) subscriptionsOf(ctx context.Context, execution, topic string) (all []cachedSubscription, _ error) {
	cache, err := d.synced(ctx)
	for _, doc := range cache.all() {
		for i := range doc.Subscriptions {
			if sub := &doc.Subscriptions[i]; (execution == "" || sub.Execution == execution) && (topic == "" || sub.Topic == topic) {
				all = append(all, cachedSubscription{sub, doc})
			}
		}
	}
	slices.SortFunc(all, func(a, b cachedSubscription) int {
		return cmp.Or(strings.Compare(a.Queue, b.Queue), strings.Compare(a.ID, b.ID))
	})
	return all, err
}

// ListFunctions lists the functions and their workers, ordered by namespace and id.
func (d *Directory) ListFunctions(ctx context.Context, q wire.FunctionsRequest) (wire.FunctionsPage, error) {
	page := wire.FunctionsPage{Functions: []wire.FunctionInfo{}}
	if q.Namespace != "" {
		if err := scope.CheckNamespace(q.Namespace); err != nil {
			return page, err
		}
	}
	workers := map[clientwire.FunctionSpec][]string{}
	cache, err := d.synced(ctx)
	if err != nil {
		return page, err
	}
	for _, doc := range cache.all() {
		for _, f := range doc.Functions {
			if q.Namespace == "" || f.Namespace == q.Namespace {
				workers[f.FunctionSpec] = append(workers[f.FunctionSpec], doc.ID)
			}
		}
	}
	specs := slices.SortedFunc(maps.Keys(workers), func(a, b clientwire.FunctionSpec) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.ID, b.ID))
	})
	for _, f := range specs {
		page.Functions = append(page.Functions, wire.FunctionInfo{FunctionSpec: f, Workers: slices.Compact(workers[f])})
	}
	return page, nil
}

// Policy returns the options that a new subscriber of a queue inherits, or a named
// queue's definition.
func (d *Directory) Policy(ctx context.Context, q wire.PolicyRequest) (protocol.QueueOptions, error) {
	if name, ok := scope.NamedQueue(q.Queue); ok {
		return d.definedPolicy(ctx, name)
	}
	doc, _, err := d.store.policy(ctx, q.Queue)
	if err != nil {
		return protocol.QueueOptions{}, err
	}
	resolved, err := d.shards.EffectivePolicies(ctx, []wire.Subscription{{Queue: q.Queue, Stored: doc.Options}})
	if e := resolved[0]; e != nil {
		return e.QueueOptions, err
	}
	return doc.Options.QueueOptions, err
}

func (d *Directory) definedPolicy(ctx context.Context, queue string) (protocol.QueueOptions, error) {
	now, err := d.config.Load(ctx) // another registry may have just defined the queue
	if err != nil {
		return protocol.QueueOptions{}, err
	}
	def := now.Definition(queue)
	if def == nil {
		return protocol.QueueOptions{}, protocol.Errorf(protocol.CodeNotFound, "queue %s is not defined: define it, or list the queues (waybill queue ls)", queue)
	}
	return *def, nil
}

// addEffective sets each subscription's effective policy, the options that actually apply on its
// broker, and fills in the subscription's unset options from that policy.
func (d *Directory) addEffective(ctx context.Context, all []*wire.SubscriptionInfo) error {
	subs := make([]wire.Subscription, len(all))
	for i := range all {
		subs[i] = all[i].Subscription
	}
	policies, err := d.shards.EffectivePolicies(ctx, subs)
	for i, e := range policies {
		if e == nil {
			continue
		}
		info := all[i]
		info.Effective, info.Concurrency, info.TimeoutMs = e, e.Concurrency, e.TimeoutMs
		info.MaxRetries, info.BackoffMs = cmp.Or(info.MaxRetries, e.MaxRetries), cmp.Or(info.BackoffMs, e.BackoffMs)
	}
	return err
}
