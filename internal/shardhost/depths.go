package shardhost

import (
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Depths holds the state of queues, summed by route like Counts.Routes. The zero value is empty.
type Depths map[string]protocol.RouteDepth

// Add adds the state of a queue to its route. It ignores the queues created by diagnostic tests.
func (d *Depths) Add(queue string, depth protocol.RouteDepth) {
	if !scope.IsDiagnostic(queue) {
		d.addRoute(scope.Template(queue), depth)
	}
}

// Merge adds the routes of other to d.
func (d *Depths) Merge(other Depths) {
	for route, depth := range other {
		d.addRoute(route, depth)
	}
}

func (d *Depths) addRoute(route string, depth protocol.RouteDepth) {
	if *d == nil {
		*d = Depths{}
	}
	(*d)[route] = (*d)[route].Add(depth)
}

// ByRoute returns the routes in the form of protocol.Stats.Depths. The result is never nil.
func (d *Depths) ByRoute() map[string]protocol.RouteDepth {
	limited := Depths{}
	for i, route := range slices.Sorted(maps.Keys(*d)) {
		depth := (*d)[route]
		if i >= protocol.MaxStatsRoutes {
			route = protocol.OtherRoutes
		}
		limited.addRoute(route, depth)
	}
	return limited
}
