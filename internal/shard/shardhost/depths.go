package shardhost

import (
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Depths holds the state of queues, summed by route like Counts.Routes. The zero value is empty.
type Depths map[string]wire.RouteDepth

// Add adds the state of a queue to its route. It ignores the queues created by diagnostic tests.
func (d *Depths) Add(queue string, depth wire.RouteDepth) {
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

func (d *Depths) addRoute(route string, depth wire.RouteDepth) {
	if *d == nil {
		*d = Depths{}
	}
	(*d)[route] = (*d)[route].Add(depth)
}

// ByRoute returns the routes in the form of wire.Stats.Depths. owners is Counts.Owners. The result is never nil.
func (d *Depths) ByRoute(owners map[string]uint32) map[string]wire.RouteDepth {
	limited := Depths{}
	listed := selectRoutes(*d, owners)
	for route, depth := range *d {
		if !listed.Has(route) {
			route = wire.OtherRoutes
		}
		limited.addRoute(route, depth)
	}
	return limited
}
