package metrics

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/telemetry/cardinality"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
)

// excludedFromRoutes lists the counters that are not exported per route. They count internal
// transfers of messages between services, not a route's traffic.
var excludedFromRoutes = map[string]bool{wire.CountHandoversReceived: true, wire.CountHandoversSent: true, wire.CountMoved: true}

// initialCounters lists the counters that a route has before their first increment. Otherwise the
// function increase would miss that increment, such as a route's first dead letter.
var initialCounters = []string{wire.CountDelivered, wire.CountAcknowledged, wire.CountFailed, wire.CountRejected, wire.CountDeadLettered}

// routeNames limits the cardinality of the route label. A limited number of routes have their own series, and all others are
// summed under wire.OtherRoutes. The ledgers keep the counters of deleted queues, so a route loses its series
// once it has had no queue and no traffic for latency.IdleTimeout.
type routeNames struct {
	limit int

	mu       sync.Mutex
	names    *cardinality.Set     // the keys of labels
	labels   map[string]time.Time // when each route with its own series was last active
	reported map[string]*routeCounters
	// others holds the counters of wire.OtherRoutes. It adds up increases, because a sum of totals would jump whenever
	// a route gets or loses its label.
	others map[string]uint64
}

// routeCounters holds the counters that the services last reported for a route.
type routeCounters struct {
	byName map[string]monotonicCounter
	seen   time.Time
}

// update stores the current values and returns their increases.
func (c *routeCounters) update(values map[string]uint64, now time.Time) map[string]uint64 {
	c.seen = now
	increases := map[string]uint64{}
	for name, value := range values {
		held := c.byName[name]
		if value > held.value {
			increases[name] = value - held.value
		}
		held.observe(value, now)
		c.byName[name] = held
	}
	return increases
}

func newRouteNames(limit int) *routeNames {
	return &routeNames{limit: limit, names: cardinality.NewSet(limit), labels: map[string]time.Time{}, reported: map[string]*routeCounters{}, others: map[string]uint64{}}
}

// label marks a route as active and returns the value of its route label.
func (r *routeNames) label(route string, owner uint32) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.activate(route, owner, time.Now())
}

func (r *routeNames) activate(route string, owner uint32, now time.Time) string {
	if route == wire.OtherRoutes {
		return route
	}
	evicted, ok := r.names.Add(route, owner)
	if !ok {
		return wire.OtherRoutes
	}
	delete(r.labels, evicted)
	r.labels[route] = now
	return route
}

// isExported reports whether a value of the route label is still in use.
func (r *routeNames) isExported(label string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return label == wire.OtherRoutes || !r.labels[label].IsZero()
}

// sum returns the counters and depths of all services and instances by label, and frees the labels of idle routes.
// A route whose queues were deleted has a depth of zero.
func (r *routeNames) sum(all []wire.Stats) (counters map[series]uint64, depths map[string]wire.RouteDepth) {
	values, queues := sumByRoute(all)
	owners := map[string]uint32{}
	for _, s := range all {
		maps.Copy(owners, s.RouteOwners)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.update(values, queues, owners, time.Now())
	counters, depths = map[series]uint64{}, map[string]wire.RouteDepth{}
	for route := range values {
		if depth, hasQueue := queues[route]; !r.labels[route].IsZero() {
			depths[route] = depth
			for name := range values[route] {
				counters[series{route: route, name: name}] = r.reported[route].byName[name].value
			}
		} else if hasQueue || len(r.others) > 0 {
			depths[wire.OtherRoutes] = depths[wire.OtherRoutes].Add(depth)
		}
	}
	for name, n := range r.others {
		counters[series{route: wire.OtherRoutes, name: name}] = n
	}
	return counters, depths
}

// update applies the result of sumByRoute.
func (r *routeNames) update(values map[string]map[string]uint64, queues map[string]wire.RouteDepth, owners map[string]uint32, now time.Time) {
	for _, route := range slices.Sorted(maps.Keys(values)) {
		if r.reported[route] == nil {
			r.reported[route] = &routeCounters{byName: map[string]monotonicCounter{}}
		}
		increases := r.reported[route].update(values[route], now)
		if _, hasQueue := queues[route]; !hasQueue && len(increases) == 0 {
			continue
		}
		if r.activate(route, owners[route], now) == wire.OtherRoutes {
			for name := range values[route] {
				r.others[name] += increases[name]
			}
		}
	}
	for route, at := range r.labels {
		if now.Sub(at) >= latency.IdleTimeout {
			delete(r.labels, route)
			r.names.Remove(route)
		}
	}
	maps.DeleteFunc(r.reported, func(_ string, c *routeCounters) bool { return now.Sub(c.seen) >= latency.IdleTimeout })
}

// sumByRoute returns the counters of every reported route, and the depths of those that have a queue.
func sumByRoute(all []wire.Stats) (counters map[string]map[string]uint64, depths map[string]wire.RouteDepth) {
	counters, depths = map[string]map[string]uint64{}, map[string]wire.RouteDepth{}
	for _, s := range all {
		if s.Service == registryService {
			continue // see addDeclared
		}
		for route, depth := range s.Depths {
			depths[route] = depths[route].Add(depth)
			counters[route] = addCounters(counters[route], s.Service, nil)
		}
		for route, values := range s.Routes {
			counters[route] = addCounters(counters[route], s.Service, values)
		}
	}
	return counters, depths
}

// addCounters adds one instance's counters of a route to sums, which may be nil, and returns the result.
func addCounters(sums map[string]uint64, service string, values map[string]uint64) map[string]uint64 {
	if sums == nil {
		sums = map[string]uint64{}
	}
	if service == routerService {
		for _, name := range initialCounters {
			sums[name] += 0
		}
	}
	for name, n := range values {
		if !excludedFromRoutes[name] {
			sums[name] += n
		}
	}
	return sums
}

// routeGauges lists the gauges that are exported for each route. Routers contribute to all of them,
// and service names the other service that does.
var routeGauges = []struct {
	name, service, help string
	value               func(wire.RouteDepth) float64
}{
	{"messages_ready", routerService, gaugeHelp["messages_ready"], func(d wire.RouteDepth) float64 { return float64(d.Ready) }},
	{"messages_paused", routerService, gaugeHelp["messages_paused"], func(d wire.RouteDepth) float64 { return float64(d.PausedReady) }},
	{"messages_incompatible", routerService, gaugeHelp["messages_incompatible"], func(d wire.RouteDepth) float64 { return float64(d.Incompatible) }},
	{"messages_backpressured", routerService, "Ready messages that wait because a later route has a large backlog, or because their execution has no room to grow.", func(d wire.RouteDepth) float64 { return float64(d.Backpressured) }},
	{"messages_in_flight", routerService, gaugeHelp["messages_in_flight"], func(d wire.RouteDepth) float64 { return float64(d.InFlight) }},
	{"messages_delayed", "retry", gaugeHelp["messages_delayed"], func(d wire.RouteDepth) float64 { return float64(d.Delayed) }},
	{"messages_dead", "dlq", gaugeHelp["messages_dead"], func(d wire.RouteDepth) float64 { return float64(d.Dead) }},
	{"consumers", routerService, "Subscriptions that consume the route's queues.", func(d wire.RouteDepth) float64 { return float64(d.Consumers) }},
	{"queues_paused", routerService, gaugeHelp["queues_paused"], func(d wire.RouteDepth) float64 { return float64(d.PausedQueues) }},
	{
		"oldest_ready_seconds", routerService, "Seconds for which the oldest message in a queue that is neither paused nor backpressured has been ready. It is an estimate on remote brokers.",
		func(d wire.RouteDepth) float64 { return float64(d.OldestReadyMs) / 1e3 },
	},
}

const (
	routerService   = "router"
	registryService = "registry"
)

// addDeclared adds a depth of zero for each declared route that has no queue yet, as far as the limit on series has room.
// Such a route takes no label, so it never displaces a route with traffic.
func (r *routeNames) addDeclared(depths map[string]wire.RouteDepth, all []wire.Stats) {
	_, queues := sumByRoute(all)
	if _, isTruncated := queues[wire.OtherRoutes]; isTruncated {
		return // a route that is not listed may have a backlog
	}
	for _, s := range all {
		if s.Service != registryService {
			continue
		}
		for _, route := range slices.Sorted(maps.Keys(s.Depths)) {
			if _, hasQueue := queues[route]; !hasQueue && len(depths) < r.limit {
				depths[route] = wire.RouteDepth{}
			}
		}
	}
}

// emitDepths emits the gauges of each route. It omits a gauge unless its services are complete, so that an autoscaler
// does not mistake a failover for a smaller backlog.
func emitDepths(out chan<- prometheus.Metric, depths map[string]wire.RouteDepth, complete map[string]bool) {
	for _, gauge := range routeGauges {
		if !complete[routerService] || !complete[gauge.service] {
			continue
		}
		desc := routeDesc(gauge.name, gauge.help)
		for route, depth := range depths {
			out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, gauge.value(depth), route)
		}
	}
}

func routeDesc(name, text string) *prometheus.Desc {
	return prometheus.NewDesc("waybill_route_"+name, text, []string{"route"}, nil)
}
