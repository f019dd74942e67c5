package queue

import (
	"maps"
	"reflect"
	"slices"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Routes connects the queues of executions to the subscriptions that serve a route in all executions.
// Such a subscription gets an ordinary Consumer in each queue of its route. Those consumers share the
// subscription's concurrency through workers.Slots.
type Routes struct {
	table      *Table
	options    map[string]routeOptions                           // by route; see Table.WithRouteOptions
	ownOptions map[*Queue]*wire.StoredOptions                    // of the queues whose route has options
	byRoute    map[string]map[*routeSubscription]struct{}        // without empty sets
	byWorker   map[*workers.Worker]map[string]*routeSubscription // by subscription id
	created    []*Queue                                          // new queues that ServeNewQueues has not seen
	reserved   []*slotClaim                                      // the claims that have taken a slot since ReleaseUnusedSlots
	awake      map[*Queue]struct{}                               // the queues that TrimIdle has to check
	nextTrim   int64                                             // when it does so next
	nextSweep  int64                                             // when ExpireOptions runs next, as a clock.Clock value
}

// routeSubscription is a shard's state for one subscription to all executions.
type routeSubscription struct {
	workers.RouteSubscription
	worker       *workers.Worker
	frameSubject string
	restrictions wire.Restrictions
	account      *workers.SlotAccount
	removed      bool
}

func (rs *Routes) open(tb *Table) {
	rs.table, rs.options = tb, make(map[string]routeOptions)
	rs.ownOptions, rs.awake = make(map[*Queue]*wire.StoredOptions), make(map[*Queue]struct{})
	rs.byRoute = make(map[string]map[*routeSubscription]struct{})
	rs.byWorker = make(map[*workers.Worker]map[string]*routeSubscription)
}

// splitRouteQueue returns the execution and route of a queue. Both are empty unless the queue belongs to
// an execution other than a diagnostic one.
func splitRouteQueue(name string) (execution, route string) {
	execution, route, err := scope.ParseScoped(name)
	if err != nil || scope.IsDiagnostic(name) {
		return "", ""
	}
	return execution, route
}

// RouteOf returns the route of the named queue, or "" if no subscription to all executions can serve it.
func RouteOf(name string) string {
	_, route := splitRouteQueue(name)
	return route
}

// serves reports whether s receives the messages of the named queue, which has its route.
func (s *routeSubscription) serves(name string) bool {
	return !s.removed && (s.restrictions.IsZero() || access.PermitsQueue(s.restrictions, name))
}

// SyncWorker replaces a worker's subscriptions to all executions.
func (rs *Routes) SyncWorker(w workers.RouteWorker) {
	previous, current := rs.byWorker[w.Worker], make(map[string]*routeSubscription, len(w.Subscriptions))
	changed := make(map[string][]*routeSubscription) // by route
	for id, sub := range w.Subscriptions {
		s := previous[id]
		if s == nil || s.Slots != sub.Slots {
			s = &routeSubscription{worker: w.Worker, account: sub.Slots.Open(rs.table.Clock)}
		}
		current[id] = s
		if s.frameSubject == w.FrameSubject && reflect.DeepEqual(s.Subscription, sub.Subscription) && reflect.DeepEqual(s.restrictions, w.Restrictions) {
			continue
		}
		s.RouteSubscription, s.frameSubject, s.restrictions = sub, w.FrameSubject, w.Restrictions
		if rs.byRoute[s.Route] == nil {
			rs.byRoute[s.Route] = make(map[*routeSubscription]struct{})
		}
		rs.byRoute[s.Route][s] = struct{}{}
		rs.adoptOptions(s.Route, s.Stored)
		changed[s.Route] = append(changed[s.Route], s)
	}
	for id, s := range previous {
		if current[id] == s {
			continue
		}
		s.removed = true
		delete(rs.byRoute[s.Route], s)
		if len(rs.byRoute[s.Route]) == 0 {
			delete(rs.byRoute, s.Route)
		}
		changed[s.Route] = append(changed[s.Route], s)
	}
	if rs.byWorker[w.Worker] = current; len(current) == 0 {
		delete(rs.byWorker, w.Worker)
	}
	for route, subscriptions := range changed {
		rs.applyToRoute(route, subscriptions)
	}
}

// applyToRoute calls apply for the queues of a route in all executions.
func (rs *Routes) applyToRoute(route string, subscriptions []*routeSubscription) {
	for q := range rs.table.byRoute[route] {
		rs.apply(q, scope.ExecutionOf(q.Name), subscriptions)
		rs.replaceConsumer(q)
	}
}

// onCreated records a new queue for ServeNewQueues.
func (rs *Routes) onCreated(q *Queue) {
	if len(rs.byRoute)+len(rs.options)+len(rs.table.Stages.byRoute) > 0 {
		rs.created = append(rs.created, q)
	}
}

// ServeNewQueues gives the queues that were created since the last call the consumers and options of their
// routes. This is separate from their creation, because a consumer declares its queue on a remote broker,
// and the queue of a refused publish must leave nothing behind.
func (rs *Routes) ServeNewQueues() {
	for len(rs.created) > 0 {
		q := rs.created[0]
		rs.created[0], rs.created = nil, rs.created[1:]
		execution, route := splitRouteQueue(q.Name)
		if !rs.table.Owns(q) || !rs.isKnown(route) {
			continue
		}
		// The order is random, so that the queues start with different workers.
		rs.apply(q, execution, slices.Collect(maps.Keys(rs.byRoute[route])))
	}
}

// isKnown reports whether a route has options, a stage or a subscription to all executions.
func (rs *Routes) isKnown(route string) bool {
	_, hasOptions := rs.options[route]
	_, isStage := rs.table.Stages.byRoute[route]
	return hasOptions || isStage || rs.byRoute[route] != nil
}

// WillBeFIFO reports whether q is FIFO for a new message, or becomes so when ServeNewQueues gives it the options of its route.
func (rs *Routes) WillBeFIFO(q *Queue) bool {
	if q.IsFIFO() || !rs.isKnown(RouteOf(q.Name)) || !slices.Contains(rs.created, q) {
		return q.IsFIFO() && !rs.table.Drains.EndsOrder(q)
	}
	return ResolvePolicy(rs.table.WithRouteOptions(q.Name, q.OwnOptions()).QueueOptions, q.Defaults()).FIFO
}

// apply adds, updates or removes q's consumer for each of the subscriptions.
func (rs *Routes) apply(q *Queue, execution string, subscriptions []*routeSubscription) {
	hadConsumers := len(q.Consumers) > 0
	for _, s := range subscriptions {
		i := slices.IndexFunc(q.Consumers, func(c *Consumer) bool { return c.shared == s })
		if !s.serves(q.Name) {
			if i >= 0 {
				q.detach(q.Consumers[i])
			}
			continue
		}
		if i < 0 && q.isDormant && q.TotalConcurrency() > 0 || len(q.Consumers) == 0 && rs.table.Lobbies.parks(q) {
			continue
		}
		sub := s.Subscription
		sub.Queue, sub.Execution = q.Name, execution
		if i < 0 {
			i, q.Consumers = len(q.Consumers), append(q.Consumers, newConsumer(q, s.worker, sub))
			q.Consumers[i].claim = &slotClaim{queue: q, account: s.account}
		}
		c := q.Consumers[i]
		c.shared, c.FrameSubject = s, s.frameSubject
		c.update(sub)
		c.ResetBackoff()
	}
	if len(q.Consumers) > 1 && execution != "" {
		rs.awake[q] = struct{}{}
	}
	q.rebuildFilters()
	q.setOwnOptions(q.OwnOptions()) // the route's options may have changed
	q.ApplyOptions()
	if hadConsumers || len(q.Consumers) > 0 || q.Options.Defined && q.Topic() == "" { // a broker must learn the options before the first publish
		rs.table.Remote.UpdateDemand(q)
	}
	rs.table.MarkDispatchable(q)
}

// ConsumerCount returns the number of subscriptions to all executions that serve the named queue, even if
// the shard has no state for it.
func (rs *Routes) ConsumerCount(name string) (n int) {
	for s := range rs.byRoute[RouteOf(name)] {
		if s.serves(name) {
			n++
		}
	}
	return n
}

// Options returns the options that the named queue inherits from its route in all executions.
func (rs *Routes) Options(name string) protocol.QueueOptions {
	return rs.table.WithRouteOptions(name, &noOptions).QueueOptions
}

// ServesAllExecutions reports whether c belongs to a subscription to all executions. Its deliveries must
// then name their execution.
func (c *Consumer) ServesAllExecutions() bool { return c.shared != nil }

// Close frees the slots of a shard that has closed. Its next owner accounts for the running deliveries.
func (rs *Routes) Close() {
	for _, subscriptions := range rs.byWorker {
		for _, s := range subscriptions {
			s.account.Close()
		}
	}
}
