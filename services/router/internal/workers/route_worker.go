package workers

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// RouteWorker is the part of a worker's registration that serves routes in all executions. Every shard
// receives it, because the queues of a route are spread over all of them.
type RouteWorker struct {
	Worker        *Worker
	FrameSubject  string
	Restrictions  wire.Restrictions            // of the worker's user
	Subscriptions map[string]RouteSubscription // by id; never modified
}

// RouteSubscription is a subscription to a route in all executions.
type RouteSubscription struct {
	wire.Subscription
	// Slots stays the same until the subscription is removed or changes its route.
	Slots *Slots
}

// routeSubscriptions returns w's subscriptions to all executions. Those that are also in previous keep
// their slots.
func routeSubscriptions(w *wire.Worker, previous map[string]RouteSubscription) (all map[string]RouteSubscription) {
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		if sub.Execution != scope.AllExecutions {
			continue
		}
		slots := new(Slots)
		if old, ok := previous[sub.ID]; ok && old.Route == sub.Route {
			slots = old.Slots
		}
		slots.SetLimit(min(sub.Concurrency, cmp.Or(w.Concurrency, sub.Concurrency)))
		if all == nil {
			all = make(map[string]RouteSubscription)
		}
		all[sub.ID] = RouteSubscription{*sub, slots}
	}
	return all
}

// sendRoutes sends a shard the worker's subscriptions to all executions, if there are any or were any
// before.
func sendRoutes(shard Shard, r *registration, previous map[string]RouteSubscription) {
	if len(r.routes)+len(previous) > 0 {
		shard.SyncRouteWorker(RouteWorker{Worker: r.worker, FrameSubject: r.record.Frames, Restrictions: r.record.Restrictions, Subscriptions: r.routes})
	}
}
