package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/redact"
)

type statsCmd struct {
	watchFlags

	Routes bool `short:"r" help:"Also show counters per route (a queue's name within a pipeline run, such as parse)."`
}

func (c *statsCmd) Run(a *app) error {
	var before *sample
	return c.watchFlags.run(a, func(a *app) error {
		nc, err := a.connect()
		if err != nil {
			return err
		}
		defer nc.Close()
		all, missing, err := gatherStats(a, nc)
		if err != nil {
			return err
		}
		value, printTotals := any(all), func(a *app) { printStats(a, all) }
		if c.Watch {
			before = sampleOf(all, missing, before)
			value, printTotals = before, before.report
		}
		return a.showPartial(value, missing, func() {
			printTotals(a)
			if c.Routes {
				a.printf("")
				tabulateRoutes(a, all, len(missing) > 0)
			}
		})
	})
}

func gatherStats(a *app, nc *nats.Conn) ([]wire.Stats, mesh.Missing, error) {
	ctx, cancel := context.WithTimeout(a.ctx, requestTimeout)
	defer cancel()
	all, missing, err := admin.Stats(ctx, nc)
	if err != nil {
		return nil, nil, err
	}
	if len(all) == 0 {
		return nil, nil, withStartHint(protocol.Errorf(protocol.CodeUnavailable, "NATS is running at %s, but no Waybill service responded", redact.URL(a.flags.NATS)))
	}
	return all, missing, nil
}

// sample is one refresh of stats --watch.
type sample struct {
	At       time.Time          `json:"at"`
	Counters map[string]uint64  `json:"counters"` // summed over all services
	Rates    map[string]float64 `json:"rates"`    // per second, since the previous sample
	Gauges   map[string]float64 `json:"gauges"`
	Missing  mesh.Missing       `json:"missing,omitempty"` // the sums are lower bounds unless it is empty
}

// ledgerCounters count internal events: transfers of messages between services, and shard
// failovers. They do not describe message traffic, so stats --watch leaves them out of its totals.
var ledgerCounters = []string{wire.CountHandoversReceived, wire.CountHandoversSent, wire.CountMoved, wire.CountFailovers}

func sampleOf(all []wire.Stats, missing mesh.Missing, before *sample) *sample {
	s := &sample{At: time.Now().UTC(), Counters: map[string]uint64{}, Rates: map[string]float64{}, Gauges: map[string]float64{}, Missing: missing}
	for _, one := range all {
		for name, n := range one.Counters {
			if !slices.Contains(ledgerCounters, name) {
				s.Counters[name] += n
			}
		}
		for _, name := range []string{"messages_ready", "messages_in_flight", "messages_delayed", "messages_dead", "messages_in_handover"} {
			s.Gauges[name] += one.Gauges[name]
		}
	}
	if before == nil {
		return s
	}
	for name, n := range s.Counters {
		// A sum can drop briefly while a shard has no owner.
		s.Rates[name] = max(0, float64(int64(n)-int64(before.Counters[name]))/s.At.Sub(before.At).Seconds())
	}
	return s
}

// report prints the counters with their rates, followed by the gauges.
func (s *sample) report(a *app) {
	g := newGrid("COUNTER", "TOTAL", "PER SECOND")
	for _, name := range slices.Sorted(maps.Keys(s.Counters)) {
		g.row(name, countCell(int64(s.Counters[name]), len(s.Missing) > 0), fmt.Sprintf("%.1f", s.Rates[name]))
	}
	g.write(a.stdout)
	a.printf("")
	now := newGrid("GAUGE", "MESSAGES")
	for _, name := range slices.Sorted(maps.Keys(s.Gauges)) {
		now.row(name, countCell(int64(s.Gauges[name]), len(s.Missing) > 0))
	}
	now.write(a.stdout)
}

// tabulateRoutes prints a table with one row per route.
func tabulateRoutes(a *app, all []wire.Stats, isPartial bool) {
	columns := []string{
		wire.CountPublished, wire.CountAcknowledged, wire.CountFailed, wire.CountRejected, wire.CountRetried,
		wire.CountDeadLettered, wire.CountRedriven, wire.CountDiscarded, wire.CountFiltered,
	}
	sums, routes := map[string]map[string]uint64{}, map[string]bool{}
	for _, s := range all {
		for route, counters := range s.Routes {
			collect(sums, route, counters)
			routes[route] = true
		}
	}
	header := append(make([]any, 0, 1+len(columns)), "ROUTE")
	for _, name := range columns {
		header = append(header, name)
	}
	g := newGrid(header...)
	for _, route := range slices.Sorted(maps.Keys(routes)) {
		row := append(make([]any, 0, 1+len(columns)), route)
		for _, name := range columns {
			row = append(row, countCell(int64(sums[name][route]), isPartial))
		}
		g.row(row...)
	}
	g.write(a.stdout)
}

// tabulateBrokers prints a table with one row per remote broker.
func tabulateBrokers(a *app, all []wire.Stats) {
	sums := admin.BrokerStats(all)
	if len(sums) == 0 {
		return
	}
	g := newGrid("BROKER", "READY", "DELAYED", "DEAD")
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		if b := sums[name]; !b.Up || b.UnpolledQueues > 0 {
			g.row(name, unknown, unknown, unknown)
		} else {
			g.row(name, b.Ready, b.Delayed, b.Dead)
		}
	}
	g.write(a.stdout)
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		if !sums[name].Up {
			a.printf("%s: broker %s is unavailable, so its messages cannot be counted (see %s)", unknown, name, a.command("broker ls"))
		}
	}
	a.printf("")
}

// printStats prints the counters and gauges with one column per service, followed by the brokers
// and service instances.
func printStats(a *app, all []wire.Stats) {
	var services []string
	counters, gauges := map[string]map[string]uint64{}, map[string]map[string]float64{}
	for _, s := range all {
		if !slices.Contains(services, s.Service) {
			services = append(services, s.Service)
		}
		collect(counters, s.Service, s.Counters)
		collect(gauges, s.Service, s.Gauges)
	}
	tabulate(a, "COUNTER", services, counters)
	a.printf("")
	tabulate(a, "GAUGE", services, gauges)
	a.printf("")
	tabulateBrokers(a, all)
	g := newGrid("SERVICE", "INSTANCE", "VERSION")
	for _, s := range all {
		g.row(s.Service, s.Instance, s.Version)
	}
	g.write(a.stdout)
}

// collect adds each of the values to sums[name][key].
func collect[N uint64 | float64](sums map[string]map[string]N, key string, values map[string]N) {
	for name, n := range values {
		if sums[name] == nil {
			sums[name] = map[string]N{}
		}
		sums[name][key] += n
	}
}

func tabulate[N uint64 | float64](a *app, title string, services []string, sums map[string]map[string]N) {
	header := make([]any, 0, 1+len(services))
	header = append(header, title)
	for _, s := range services {
		header = append(header, s)
	}
	g := newGrid(header...)
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		row := []any{name}
		for _, s := range services {
			if n, ok := sums[name][s]; ok {
				row = append(row, metricCell(name, n))
			} else {
				row = append(row, "")
			}
		}
		g.row(row...)
	}
	g.write(a.stdout)
}
