package registry

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const (
	defaultPage  = 1000
	maxPage      = 10000
	maxPageItems = 1024 // subscriptions and functions per page, so that a page fits into one NATS message
)

func pageSize(limit int) (int, error) {
	if limit < 0 || limit > maxPage {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid limit %d: must be from 1 to %d, or omitted for %d", limit, maxPage, defaultPage)
	}
	return cmp.Or(limit, defaultPage), nil
}

// workers lists the workers, ordered by id. A page may be shorter than the limit; More reports
// whether others follow.
func (s *Service) workers(_ context.Context, q protocol.WorkersRequest) (protocol.WorkersPage, error) {
	settings := s.configuration.settings()
	page := protocol.WorkersPage{Workers: []protocol.Worker{}, Settings: &settings}
	limit, err := pageSize(q.Limit)
	if err != nil {
		return page, err
	}
	all := s.cache.all()
	from := sort.Search(len(all), func(i int) bool { return all[i].ID > q.After })
	weight := 0
	for _, doc := range all[from:] {
		weight += len(doc.Subscriptions) + len(doc.Functions)
		if len(page.Workers) == limit || (weight > maxPageItems && len(page.Workers) > 0) {
			page.More = true
			break
		}
		page.Workers = append(page.Workers, doc.Worker)
	}
	return page, nil
}

// subscriptions lists the subscriptions, ordered by queue and id.
func (s *Service) subscriptions(ctx context.Context, q protocol.SubscriptionsRequest) (protocol.SubscriptionsPage, error) {
	page := protocol.SubscriptionsPage{Subscriptions: []protocol.SubscriptionInfo{}}
	limit, err := pageSize(q.Limit)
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
	all := s.subscriptionsOf(q.Execution, q.Topic)
	from := min(q.Offset, len(all))
	to := min(from+min(limit, maxPageItems), len(all))
	page.Subscriptions = append(page.Subscriptions, all[from:to]...)
	page.More = to < len(all)
	if !q.Effective {
		return page, nil
	}
	listed := make([]*protocol.SubscriptionInfo, len(page.Subscriptions))
	for i := range listed {
		listed[i] = &page.Subscriptions[i]
	}
	return page, s.addEffective(ctx, listed)
}

// subscriptionsOf returns the subscriptions that match an execution and a topic. An empty argument
// matches all.
func (s *Service) subscriptionsOf(execution, topic string) []protocol.SubscriptionInfo {
	var all []protocol.SubscriptionInfo
	for _, doc := range s.cache.all() {
		for _, sub := range doc.Subscriptions {
			if (execution == "" || sub.Execution == execution) && (topic == "" || sub.Topic == topic) {
				all = append(all, protocol.SubscriptionInfo{Subscription: sub, WorkerName: doc.Name, Namespace: doc.Namespace})
			}
		}
	}
	slices.SortFunc(all, func(a, b protocol.SubscriptionInfo) int {
		return cmp.Or(strings.Compare(a.Queue, b.Queue), strings.Compare(a.ID, b.ID))
	})
	return all
}

// functions lists the functions and their workers, ordered by namespace and id.
func (s *Service) functions(_ context.Context, q protocol.FunctionsRequest) (protocol.FunctionsPage, error) {
	page := protocol.FunctionsPage{Functions: []protocol.FunctionInfo{}}
	if q.Namespace != "" {
		if err := scope.CheckNamespace(q.Namespace); err != nil {
			return page, err
		}
	}
	workers := map[protocol.FunctionSpec][]string{}
	for _, doc := range s.cache.all() {
		for _, f := range doc.Functions {
			if q.Namespace == "" || f.Namespace == q.Namespace {
				workers[f.FunctionSpec] = append(workers[f.FunctionSpec], doc.ID)
			}
		}
	}
	specs := slices.SortedFunc(maps.Keys(workers), func(a, b protocol.FunctionSpec) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.ID, b.ID))
	})
	for _, f := range specs {
		page.Functions = append(page.Functions, protocol.FunctionInfo{FunctionSpec: f, Workers: slices.Compact(workers[f])})
	}
	return page, nil
}

// policy returns the options that a new subscriber of a queue inherits, or a named
// queue's definition.
func (s *Service) policy(ctx context.Context, q protocol.PolicyRequest) (protocol.Policy, error) {
	if name, ok := scope.NamedQueue(q.Queue); ok {
		return s.definedPolicy(name)
	}
	doc, _, err := s.store.policy(ctx, q.Queue)
	if err != nil {
		return protocol.Policy{}, err
	}
	o := doc.Options
	p := protocol.Policy{
		MaxRetries: o.MaxRetries, BackoffMs: o.BackoffMs, TimeoutMs: defaultTimeoutMs(q.Queue),
		Type: o.Type, OnDeadLetter: o.OnDeadLetter, MaxPriority: o.MaxPriority,
		Tuning: protocol.Tuning{BackoffType: o.BackoffType, DelayMs: o.DelayMs, Serial: o.Serial, GroupField: o.GroupField},
	}
	resolved, err := s.effectivePolicies(ctx, []protocol.Subscription{{Queue: q.Queue, QueueOptions: o}})
	if e := resolved[0]; e != nil {
		p.MaxRetries, p.BackoffMs, p.BackoffType, p.Type = e.MaxRetries, e.BackoffMs, e.BackoffType, e.Type
	}
	return p, err
}

func (s *Service) definedPolicy(queue string) (protocol.Policy, error) {
	d := definitionOf(s.configuration.state().config(), queue)
	if d == nil {
		return protocol.Policy{}, protocol.Errorf(protocol.CodeNotFound, "queue %s is not defined: define it, or list the queues (waybill queue ls)", queue)
	}
	p := protocol.Policy{
		MaxRetries: d.MaxRetries, BackoffMs: d.BackoffMs, TimeoutMs: d.TimeoutMs, OnDeadLetter: d.OnDeadLetter, MaxPriority: uint8(d.MaxPriority),
	}
	if d.Type == protocol.TypeFIFO {
		p.Type = protocol.TypeFIFO
	}
	return p, nil
}
