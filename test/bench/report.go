package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// report holds the results of a run.
type report struct {
	Machine  machine  `json:"machine"`
	Settings settings `json:"settings"`
	Results  []result `json:"results"`

	scenarios []scenario
	systems   []system
}

// result holds the per-round values of one row of a scenario on one system.
type result struct {
	Scenario string    `json:"scenario"`
	System   string    `json:"system"`
	Row      string    `json:"row,omitempty"`
	Unit     string    `json:"unit"`
	Values   []float64 `json:"values"`
	Costs    []cost    `json:"costs"`
}

func (r *report) add(sc *scenario, sys system, values []float64, costs cost) {
	for i, row := range sc.rows {
		res := r.find(sc.name, row.title, sys.name)
		if res == nil {
			r.Results = append(r.Results, result{Scenario: sc.name, System: sys.name, Row: row.title, Unit: row.unit})
			res = &r.Results[len(r.Results)-1]
		}
		res.Values = append(res.Values, values[i])
		res.Costs = append(res.Costs, costs)
	}
}

func (r *report) find(scenario, row, system string) *result {
	for i := range r.Results {
		if res := &r.Results[i]; res.Scenario == scenario && res.Row == row && res.System == system {
			return res
		}
	}
	return nil
}

// String formats the report as Markdown.
func (r *report) String() string {
	var s strings.Builder
	fmt.Fprintf(&s, "> %s\n\n", strings.ReplaceAll(r.Machine.String(), "\n", "\n> "))
	r.figures().writeTo(&s)
	fmt.Fprintf(&s, "\nRounds: %d, and %d for tracing. Values are median (min–max); ratios are the median of the per-round ratios.\n\n",
		r.Settings.Rounds, tracingRoundFactor*r.Settings.Rounds)
	r.durabilities().writeTo(&s)
	for _, t := range []table{r.costs(), r.leaderTable(), r.indicatorTable()} {
		if len(t) > 1 {
			s.WriteString("\n")
			t.writeTo(&s)
		}
	}
	return s.String()
}

// durabilities returns the table of each measured system's durability setting.
func (r *report) durabilities() table {
	t := table{{"system", "", "a confirmed publish is"}}
	for _, sys := range r.systems {
		if slices.ContainsFunc(r.Results, func(res result) bool { return res.System == sys.name }) {
			t = append(t, []string{sys.name, sys.title, sys.durability})
		}
	}
	return t
}

// baselines maps a mesh system to the systems that the report compares it with.
var baselines = map[string][]string{
	mesh2m: {raw, fileLog}, meshAlways: {raw, rawAsync, rawAlways, rawEach, fileLog, inProcess, meshOther}, meshSecured: {meshAlways},
	meshCluster: {rawCluster}, meshRabbit: {rawRabbit, meshOther}, meshArtemis: {rawArtemis, meshOther}, meshPulsar: {rawPulsar, meshOther},
}

// baselinesOf returns the baselines of a system. Those of the default mesh include the peers.
func (r *report) baselinesOf(name string) []string {
	all := slices.Clone(baselines[name])
	for _, sys := range r.systems {
		if sys.peerProgram != "" && name == meshAlways {
			all = append(all, sys.name)
		}
	}
	return all
}

// figures returns the table of measurements, with one line per value and system.
func (r *report) figures() table {
	t := table{{"scenario", "unit", "system", "measured", "ratio to other systems"}}
	for i := range r.scenarios {
		sc := &r.scenarios[i]
		for _, row := range sc.rows {
			for _, sys := range r.systems {
				if res := r.find(sc.name, row.title, sys.name); res != nil {
					t = append(t, []string{strings.TrimSpace(sc.title + " " + row.title), row.unit, sys.name, summarize(res.Values), r.compare(res)})
				}
			}
		}
	}
	return t
}

// compare formats the ratios of res to the results of its baselines.
func (r *report) compare(res *result) string {
	var all []string
	for _, baseline := range r.baselinesOf(res.System) {
		if q := quotients(res, r.find(res.Scenario, res.Row, baseline)); len(q) > 0 {
			all = append(all, summarize(q)+" of "+baseline)
		}
	}
	return strings.Join(all, ", ")
}

// summarize formats the median and the range of values.
func summarize(values []float64) string {
	least, most := figure(slices.Min(values)), figure(slices.Max(values))
	if least == most {
		return least
	}
	return fmt.Sprintf("%s (%s–%s)", figure(median(values)), least, most)
}

// quotients returns the per-round ratios, or nil if either result is missing.
func quotients(over, under *result) []float64 {
	if over == nil || under == nil {
		return nil
	}
	n := min(len(over.Values), len(under.Values))
	all := make([]float64, n)
	for i := range all {
		all[i] = over.Values[i] / under.Values[i]
	}
	return all
}

// costs returns the table of CPU time and allocations per message. It has a broker column only if a
// remote broker was measured.
func (r *report) costs() table {
	columns := costColumns
	if !r.hasBroker() {
		columns = slices.DeleteFunc(slices.Clone(columns), func(c costColumn) bool { return c.ofBroker })
	}
	header := append(make([]string, 0, 2+len(columns)), "cost per message", "system")
	for _, column := range columns {
		header = append(header, column.title)
	}
	t := table{header}
	for i := range r.scenarios {
		sc := &r.scenarios[i]
		for _, sys := range r.systems {
			res := r.find(sc.name, sc.rows[0].title, sys.name)
			if res == nil || res.Costs[0].Messages == 0 { // an idle mesh and the peers have no costs per message
				continue
			}
			row := append(make([]string, 0, len(header)), sc.title, sys.name)
			for _, column := range columns {
				row = append(row, res.cost(column.of))
			}
			t = append(t, row)
		}
	}
	return t
}

// leaderTable returns the table of each node's share of a cluster's writes. The shares are those of
// the least balanced round.
func (r *report) leaderTable() table {
	t := table{{"leader writes", "system", "messages per write", "share of each node, %"}}
	for i := range r.scenarios {
		sc := &r.scenarios[i]
		for _, sys := range r.systems {
			res := r.find(sc.name, sc.rows[0].title, sys.name)
			if shares := res.leastBalanced(); len(shares) > 0 {
				perWrite := res.cost(func(c cost) float64 { return float64(c.Messages) / float64(c.Writes) })
				t = append(t, []string{sc.title, sys.name, perWrite, names(shares, figure)})
			}
		}
	}
	return t
}

// leastBalanced returns the leader shares of the round in which one node had the largest share. It
// returns nil if r is nil or is not the result of a cluster.
func (r *result) leastBalanced() []float64 {
	if r == nil {
		return nil
	}
	return slices.MaxFunc(r.Costs, func(a, b cost) int { return slices.Compare(a.LeaderShares, b.LeaderShares) }).LeaderShares
}

type costColumn struct {
	title    string
	of       func(c cost) float64
	ofBroker bool
}

var costColumns = []costColumn{
	{title: "client µs", of: perMessage(func(c cost) float64 { return micros(c.Client.CPU) })},
	{title: "server µs", of: perMessage(func(c cost) float64 { return micros(c.Server.CPU) })},
	{title: "broker µs", of: perMessage(func(c cost) float64 { return micros(c.BrokerCPU) }), ofBroker: true},
	{title: "client allocations", of: perMessage(func(c cost) float64 { return float64(c.Client.Mallocs) })},
	{title: "server allocations", of: perMessage(func(c cost) float64 { return float64(c.Server.Mallocs) })},
	{title: "server disk bytes", of: perMessage(func(c cost) float64 { return float64(c.Server.Written) })},
	{title: "server peak MiB", of: func(c cost) float64 { return float64(c.Server.PeakRSS) / 1024 }},
}

// perMessage divides a cost by the number of messages.
func perMessage(of func(c cost) float64) func(c cost) float64 {
	return func(c cost) float64 { return of(c) / float64(c.Messages) }
}

func micros(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1000 }

// hasBroker reports whether any result used a remote broker.
func (r *report) hasBroker() bool {
	return slices.ContainsFunc(r.Results, func(res result) bool {
		return slices.ContainsFunc(res.Costs, func(c cost) bool { return c.BrokerCPU > 0 })
	})
}

// cost formats the median of a cost over all rounds.
func (r *result) cost(of func(c cost) float64) string {
	all := make([]float64, len(r.Costs))
	for i, c := range r.Costs {
		all[i] = of(c)
	}
	return figure(median(all))
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	n := len(sorted)
	if n%2 == 1 {
		return sorted[n/2]
	}
	return (sorted[n/2-1] + sorted[n/2]) / 2
}

// figure formats v with about three significant digits.
func figure(v float64) string {
	switch {
	case v < 0:
		return "-" + figure(-v)
	case v >= 1000:
		return thousands(int(v))
	case v >= 100:
		return strconv.FormatFloat(v, 'f', 0, 64)
	case v >= 10:
		return strconv.FormatFloat(v, 'f', 1, 64)
	case v >= 0.1 || v == 0:
		return strconv.FormatFloat(v, 'f', 2, 64)
	default:
		return strconv.FormatFloat(v, 'g', 2, 64)
	}
}

func thousands(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
