package queue

import (
	"encoding/json"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// routeOptionsKeyPrefix, followed by a route, is the ledger key of the options that subscriptions to all
// executions have set. One entry covers all of the route's queues in the shard.
const routeOptionsKeyPrefix = "route-options/"

const (
	// routeOptionsRetention is how long a shard keeps the options of an unused route.
	routeOptionsRetention = 30 * 24 * time.Hour
	routeSweepInterval    = time.Hour
)

// routeOptions is the stored form of a route's options.
type routeOptions struct {
	wire.StoredOptions
	// UnusedSince is when the shard first had neither a subscription to all executions nor a queue for the
	// route, in Unix nanoseconds, or 0.
	UnusedSince int64 `json:"unused_since,omitempty"`
}

// affectsStorage reports whether a message that is published without these options would be stored differently.
func (o *routeOptions) affectsStorage() bool {
	return o.MaxPriority > 0 || publishOptions(o.QueueOptions) != protocol.QueueOptions{}
}

// adoptOptions marks a route as used, and replaces its options if o is newer.
func (rs *Routes) adoptOptions(route string, o wire.StoredOptions) {
	if stored := rs.options[route]; o.UpdatedAt.After(stored.UpdatedAt) || stored.UnusedSince != 0 {
		rs.storeOptions(route, &routeOptions{StoredOptions: stored.Newer(o)})
	}
}

// ExpireOptions deletes the options of the routes that have been unused for routeOptionsRetention, unless they are
// defined or decide how messages are stored. It checks them once per routeSweepInterval.
func (rs *Routes) ExpireOptions() {
	now := rs.table.Clock
	if len(rs.options) == 0 || now.Now < rs.nextSweep || !rs.table.RegistryLoaded {
		return
	}
	rs.nextSweep = now.Now + int64(routeSweepInterval)
	hasQueue := sync.OnceValue(rs.routesWithQueues)
	for route, o := range rs.options {
		switch {
		case o.Defined || o.affectsStorage() || rs.byRoute[route] != nil || hasQueue()[route]:
			rs.adoptOptions(route, o.StoredOptions)
		case o.UnusedSince == 0:
			rs.storeOptions(route, &routeOptions{o.StoredOptions, now.Wall})
		case now.Wall-o.UnusedSince >= int64(routeOptionsRetention):
			rs.storeOptions(route, nil)
		}
	}
}

// routesWithQueues returns the set of routes that have a queue in the shard or on one of its remote brokers.
func (rs *Routes) routesWithQueues() map[string]bool {
	routes := make(map[string]bool)
	for route := range rs.table.byRoute {
		routes[route] = true
	}
	for _, r := range rs.table.Stores.Remotes {
		for name := range r.Store.Queues() {
			routes[RouteOf(name)] = true
		}
	}
	return routes
}

// storeOptions replaces and persists a route's options. It deletes them if o is nil.
func (rs *Routes) storeOptions(route string, o *routeOptions) {
	if o == nil {
		delete(rs.options, route)
	} else {
		rs.options[route] = *o
	}
	if err := stores.PutJSON(rs.table.Ledger, routeOptionsKeyPrefix+route, o, nil); err != nil {
		rs.table.Log.Error("failed to persist route options", "route", route, "error", err)
	}
}

// restoreOptions loads the persisted options of the routes, and schedules the existing queues for
// ServeNewQueues.
func (rs *Routes) restoreOptions() {
	for route, value := range stores.WithPrefix(rs.table.Ledger, routeOptionsKeyPrefix) {
		var o routeOptions
		if err := json.Unmarshal(value, &o); err != nil {
			rs.table.Log.Error("failed to read route options", "route", route, "error", err)
			continue
		}
		rs.options[route] = o
	}
	for _, q := range rs.table.byName {
		rs.onCreated(q)
	}
}

// WithRouteOptions returns the options of the named queue, given those that its own subscribers have set.
// An option that they have left unset comes from its route in all executions, or else from its stage's declaration.
func (tb *Table) WithRouteOptions(name string, own *wire.StoredOptions) *wire.StoredOptions {
	o := own
	if len(tb.Routes.options) > 0 {
		if stored, found := tb.Routes.options[RouteOf(name)]; found {
			o = tb.options.get(wire.StoredOptions{QueueOptions: stored.Merge(own.QueueOptions), Defined: stored.Defined || own.Defined})
		}
	}
	if declared, _ := tb.Stages.find(name); declared != noOptions.QueueOptions {
		o = tb.options.get(wire.StoredOptions{QueueOptions: wire.OverrideDeclared(declared, o.QueueOptions), Defined: true})
	}
	return o
}

// OnceField returns the option once_field of a queue, even if that does not exist yet or waits for ServeNewQueues.
func (tb *Table) OnceField(name string) string {
	switch q := tb.Lookup(name); {
	case q == nil:
		return tb.WithRouteOptions(name, new(wire.StoredOptions)).OnceField
	case q.Policy.OnceField == "" && len(tb.Routes.created) > 0:
		return tb.WithRouteOptions(name, q.OwnOptions()).OnceField
	default:
		return q.Policy.OnceField
	}
}

// MaxFailed is like OnceField for the option max_failed.
func (tb *Table) MaxFailed(name string) int64 {
	return tb.WithRouteOptions(name, tb.GetOrTemporary(name).OwnOptions()).MaxFailed.Value
}

// OwnOptions returns the options that the subscribers of this queue alone have set. The caller must not
// modify them.
func (q *Queue) OwnOptions() *wire.StoredOptions {
	if q.table != nil && q.table.Routes.ownOptions[q] != nil {
		return q.table.Routes.ownOptions[q]
	}
	return q.Options
}

// setOwnOptions recomputes q.Options, and the consumers' settings that depend on it.
func (q *Queue) setOwnOptions(own *wire.StoredOptions) {
	if q.Options = q.table.WithRouteOptions(q.Name, own); q.Options != own {
		q.table.Routes.ownOptions[q] = own
	} else {
		delete(q.table.Routes.ownOptions, q)
	}
	for _, c := range q.Consumers {
		c.applyDefaults()
	}
}
