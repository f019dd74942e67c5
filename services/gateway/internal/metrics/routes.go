package metrics

import (
	"maps"
	"slices"
	"sync"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxRoutes limits the cardinality of the route label. The first routes seen keep their own series
// until the gateway restarts. All others are summed under protocol.OtherRoutes.
const maxRoutes = 500

// excludedFromRoutes lists the counters that are not exported per route. They count internal
// transfers of messages between services, not a route's traffic.
var excludedFromRoutes = map[string]bool{protocol.CountHandoversReceived: true, protocol.CountHandoversSent: true}

// routeNames is the set of routes that have their own series.
type routeNames struct {
	mu    sync.Mutex
	known map[string]bool
}

// add sums the per-route counters of all services and instances.
func (r *routeNames) add(all []protocol.Stats) map[series]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.known == nil {
		r.known = map[string]bool{}
	}
	sums := map[series]uint64{}
	for _, s := range all {
		for _, route := range slices.Sorted(maps.Keys(s.Routes)) {
			label := r.label(route)
			for name, n := range s.Routes[route] {
				if !excludedFromRoutes[name] {
					sums[series{route: label, name: name}] += n
				}
			}
		}
	}
	return sums
}

func (r *routeNames) label(route string) string {
	if !r.known[route] {
		if len(r.known) >= maxRoutes {
			return protocol.OtherRoutes
		}
		r.known[route] = true
	}
	return route
}
