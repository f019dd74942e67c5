package shardhost

import (
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/cardinality"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Counts holds counter sums, in total and per route. A route is a queue name without its execution
// (pipeline run) ID, as returned by scope.Template.
type Counts struct {
	All       [ledger.NumCounters]uint64
	Routes    map[string]*[ledger.NumCounters]uint64
	Owners    map[string]uint32 // by route; see ledger.Queue.Account
	Failovers uint64            // number of times a ledger was reopened, summed over the ledgers
}

// LedgerCounts returns the counter sums of a ledger (a shard's log and state). It includes deleted
// queues and excludes the queues created by diagnostic tests.
func LedgerCounts(l *ledger.Ledger) Counts {
	c := Counts{Routes: map[string]*[ledger.NumCounters]uint64{}, Failovers: max(l.Epoch(), 1) - 1} // the first open has epoch 1
	for q := range l.CounterQueues() {
		if scope.IsDiagnostic(q.Name) {
			continue
		}
		addTo(&c.All, q.Counters.All())
		if q.Name != "" {
			addTo(c.route(scope.Template(q.Name)), q.Counters.All())
			c.addOwner(scope.Template(q.Name), q.Account())
		}
	}
	return c
}

func (c *Counts) route(name string) *[ledger.NumCounters]uint64 {
	if c.Routes == nil {
		c.Routes = map[string]*[ledger.NumCounters]uint64{}
	}
	sum := c.Routes[name]
	if sum == nil {
		sum = new([ledger.NumCounters]uint64)
		c.Routes[name] = sum
	}
	return sum
}

// addOwner keeps the highest of a route's owners, so that the result does not depend on the order of its queues.
func (c *Counts) addOwner(route string, owner uint32) {
	if owner <= c.Owners[route] {
		return
	}
	if c.Owners == nil {
		c.Owners = map[string]uint32{}
	}
	c.Owners[route] = owner
}

// Add adds the counters of other to c.
func (c *Counts) Add(other *Counts) {
	addTo(&c.All, &other.All)
	c.Failovers += other.Failovers
	for name, counters := range other.Routes {
		addTo(c.route(name), counters)
		c.addOwner(name, other.Owners[name])
	}
}

func addTo(sum, counters *[ledger.NumCounters]uint64) {
	for i, n := range counters {
		sum[i] += n
	}
}

// ByName returns the totals in the form of wire.Stats.Counters.
func (c *Counts) ByName() map[string]uint64 {
	named := ledger.CountersByName(&c.All)
	named[wire.CountFailovers] = c.Failovers
	return named
}

// ByRoute returns the per-route sums in the form of wire.Stats.Routes.
func (c *Counts) ByRoute() map[string]map[string]uint64 {
	result := make(map[string]map[string]uint64, len(c.Routes))
	var rest [ledger.NumCounters]uint64
	listed := selectRoutes(c.Routes, c.Owners)
	for name := range c.Routes {
		if !listed.Has(name) || name == wire.OtherRoutes {
			addTo(&rest, c.Routes[name])
			continue
		}
		result[name] = ledger.CountersByName(c.Routes[name])
	}
	if len(c.Routes) > len(result) {
		result[wire.OtherRoutes] = ledger.CountersByName(&rest)
	}
	return result
}

// RouteOwners returns the owners in the form of wire.Stats.RouteOwners.
func (c *Counts) RouteOwners() map[string]uint32 { return selectRoutes(c.Routes, c.Owners).Owners() }

// selectRoutes returns the routes that wire.Stats lists by name.
func selectRoutes[V any](routes map[string]V, owners map[string]uint32) *cardinality.Set {
	listed := cardinality.NewSet(wire.MaxStatsRoutes)
	for _, name := range slices.Sorted(maps.Keys(routes)) {
		listed.Add(name, owners[name])
	}
	return listed
}
