package metrics

import (
	"maps"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/wire"
)

// excludedFromRoutes lists the counters that are not exported per route. They count internal
// transfers of messages between services, not a route's traffic.
var excludedFromRoutes = map[string]bool{wire.CountHandoversReceived: true, wire.CountHandoversSent: true, wire.CountMoved: true}

// initialCounters lists the counters that a route has before their first increment. Otherwise the
// function increase would miss that increment, such as a route's first dead letter.
var initialCounters = []string{wire.CountDelivered, wire.CountAcknowledged, wire.CountFailed, wire.CountRejected, wire.CountDeadLettered}

// routeNames limits the cardinality of the route label. The first routes seen keep their own series
// until the gateway restarts. All others are summed under wire.OtherRoutes.
type routeNames struct {
	limit int

	mu    sync.Mutex
	known map[string]bool
}

func newRouteNames(limit int) *routeNames {
	return &routeNames{limit: limit, known: map[string]bool{wire.OtherRoutes: true}}
}

// label returns the value of the route label for a route.
func (r *routeNames) label(route string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.known[route] {
		if len(r.known) > r.limit {
			return wire.OtherRoutes
		}
		r.known[route] = true
	}
	return route
}

// sum adds up the per-route counters and depths of all services and instances. Every route with
// counters also has a depth, which is zero if its queues were deleted.
func (r *routeNames) sum(all []wire.Stats) (counters map[series]uint64, depths map[string]wire.RouteDepth) {
	counters, depths = map[series]uint64{}, map[string]wire.RouteDepth{}
	for _, s := range all {
		routes := slices.AppendSeq(slices.Collect(maps.Keys(s.Routes)), maps.Keys(s.Depths))
		slices.Sort(routes)
		for _, route := range slices.Compact(routes) {
			label := r.label(route)
			depths[label] = depths[label].Add(s.Depths[route])
			if s.Service == routerService {
				for _, name := range initialCounters {
					counters[series{route: label, name: name}] += 0
				}
			}
			for name, n := range s.Routes[route] {
				if !excludedFromRoutes[name] {
					counters[series{route: label, name: name}] += n
				}
			}
		}
	}
	return counters, depths
}

// routeGauges lists the gauges that are exported for each route. Routers contribute to all of them,
// and service names the other service that does.
var routeGauges = []struct {
	name, service, help string
	value               func(wire.RouteDepth) float64
}{
	{"messages_ready", routerService, gaugeHelp["messages_ready"], func(d wire.RouteDepth) float64 { return float64(d.Ready) }},
	{"messages_paused", routerService, gaugeHelp["messages_paused"], func(d wire.RouteDepth) float64 { return float64(d.PausedReady) }},
	{"messages_in_flight", routerService, gaugeHelp["messages_in_flight"], func(d wire.RouteDepth) float64 { return float64(d.InFlight) }},
	{"messages_delayed", "retry", gaugeHelp["messages_delayed"], func(d wire.RouteDepth) float64 { return float64(d.Delayed) }},
	{"messages_dead", "dlq", gaugeHelp["messages_dead"], func(d wire.RouteDepth) float64 { return float64(d.Dead) }},
	{"consumers", routerService, "Subscriptions that consume the route's queues.", func(d wire.RouteDepth) float64 { return float64(d.Consumers) }},
	{"queues_paused", routerService, gaugeHelp["queues_paused"], func(d wire.RouteDepth) float64 { return float64(d.PausedQueues) }},
	{
		"oldest_ready_seconds", routerService, "Seconds for which the oldest message in a queue that is not paused has been ready. It is an estimate on remote brokers.",
		func(d wire.RouteDepth) float64 { return float64(d.OldestReadyMs) / 1e3 },
	},
}

const routerService = "router"

// emitDepths emits the gauges of each route. While some shards report no depths, it omits zero values,
// so that an autoscaler does not mistake a failover for an empty queue.
func emitDepths(out chan<- prometheus.Metric, depths map[string]wire.RouteDepth, all []wire.Stats) {
	reporting := map[string][]wire.ShardCoverage{}
	for _, s := range all {
		if s.Depths != nil {
			reporting[s.Service] = append(reporting[s.Service], s.ShardCoverage)
		}
	}
	for _, gauge := range routeGauges {
		isComplete := wire.AllShards(reporting[routerService]) && wire.AllShards(reporting[gauge.service])
		desc := routeDesc(gauge.name, gauge.help)
		for route, depth := range depths {
			if value := gauge.value(depth); value != 0 || isComplete {
				out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, route)
			}
		}
	}
}

func routeDesc(name, text string) *prometheus.Desc {
	return prometheus.NewDesc("waybill_route_"+name, text, []string{"route"}, nil)
}
