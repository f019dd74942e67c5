package latency

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Report is a router's reply on wire.SubjectLatencies.
type Report struct {
	wire.ShardCoverage
	// Recorder identifies the router's process.
	Recorder string                       `json:"recorder"`
	UptimeMs int64                        `json:"uptime_ms"`
	Routes   map[string]map[Kind]Snapshot `json:"routes"`
	// Sequence numbers the reports of one recorder.
	Sequence uint64 `json:"sequence"`
	// Generations holds a number for each route, which changes when the route has expired and counts from zero again.
	// The counts of one generation never decrease.
	Generations map[string]uint64 `json:"generations"`
	// Functions and FunctionGenerations are like Routes and Generations for the functions of jobs. The kinds are Outcomes.
	Functions           map[string]map[Kind]Snapshot `json:"functions,omitempty"`
	FunctionGenerations map[string]uint64            `json:"function_generations,omitempty"`
	// Owners and FunctionOwners are like wire.Stats.RouteOwners for Routes and Functions.
	Owners         map[string]uint32 `json:"owners,omitempty"`
	FunctionOwners map[string]uint32 `json:"function_owners,omitempty"`
}

// OfFunctions returns r with its functions in the place of its routes.
func (r Report) OfFunctions() Report {
	r.Routes, r.Generations, r.Owners = r.Functions, r.FunctionGenerations, r.FunctionOwners
	return r
}

// gatherTimeout limits the wait for the reports of the routers.
const gatherTimeout = 1500 * time.Millisecond

// Gather requests the reports of all routers. roster may be nil.
func Gather(ctx context.Context, nc *nats.Conn, roster *mesh.Roster) ([]Report, mesh.Missing, error) {
	members := mesh.AllShards[Report]("router", gatherTimeout)
	members.Linger = mesh.Linger // a router keeps its histograms after it has lost its shards
	members.Roster, members.Identify = roster, func(r Report) string { return r.Recorder }
	return mesh.Gather(ctx, nc, wire.SubjectLatencies, protocol.Empty{}, members)
}

// Counts returns the sum of the bucket counts of one histogram in all reports.
func Counts(reports []Report, route string, kind Kind) []uint64 {
	sum := make([]uint64, numBuckets)
	for _, r := range reports {
		for i, n := range r.Routes[route][kind].Counts {
			sum[i] += n
		}
	}
	return sum
}

// Snapshot is the state of a histogram.
type Snapshot struct {
	Counts    [numBuckets]uint64 `json:"counts"` // for each bucket alone, not cumulative
	SumMicros uint64             `json:"sum_micros"`
	Exemplar  Exemplar           `json:"exemplar,omitzero"`
}

// Exemplar is a recent observation of a sampled message.
type Exemplar struct {
	TraceID string `json:"trace_id"`
	Micros  int64  `json:"micros"`
	AtMs    int64  `json:"at_ms"` // Unix time
}

// Series identifies a histogram.
type Series struct {
	Route string
	Kind  Kind
}

const (
	// startupSpread is how much earlier than its gateway a router may start, if they are started together.
	startupSpread = time.Minute
	// recorderRetention is how long Totals remembers the last report of a router that no longer replies.
	recorderRetention = 24 * time.Hour
)

// Totals sums the reports of all routers. It adds only each router's increase since its previous report,
// so the sums never decrease when a router stops, restarts or fails to reply. It is safe for concurrent use.
type Totals struct {
	label   func(route string, owner uint32) string
	started time.Time

	mu        sync.Mutex
	recorders map[string]*counted
	sums      map[Series]Snapshot
}

// counted holds the observations of one recorder that have been accounted for.
type counted struct {
	seen     time.Time
	sequence uint64
	series   map[source]Snapshot
}

// source identifies a histogram of one recorder.
type source struct {
	Series
	generation uint64
}

// NewTotals returns empty totals. label returns the route under which a reported route is summed. It is
// called only for routes that have new observations.
func NewTotals(label func(route string, owner uint32) string) *Totals {
	return &Totals{label: label, started: time.Now(), recorders: map[string]*counted{}, sums: map[Series]Snapshot{}}
}

// Add adds the new observations in reports and returns all sums.
func (t *Totals) Add(reports []Report) map[Series]Snapshot {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range reports {
		t.add(r)
	}
	maps.DeleteFunc(t.recorders, func(_ string, c *counted) bool { return time.Since(c.seen) > recorderRetention })
	return maps.Clone(t.sums)
}

func (t *Totals) add(r Report) {
	c := t.recorders[r.Recorder]
	// Prometheus treats a restarted gateway's sums as an increase from zero. The first report of an older
	// router holds observations that were already exported, so it only provides a baseline.
	isBaseline := c == nil && r.UptimeMs > (time.Since(t.started)+startupSpread).Milliseconds()
	if c == nil {
		c = &counted{}
		t.recorders[r.Recorder] = c
	}
	if r.Sequence < c.sequence {
		return // a concurrent scrape has added a later report
	}
	before := c.series
	c.seen, c.sequence, c.series = time.Now(), r.Sequence, map[source]Snapshot{}
	for _, route := range slices.Sorted(maps.Keys(r.Routes)) {
		for kind, current := range r.Routes[route] {
			from := source{Series{route, kind}, r.Generations[route]}
			previous := before[from]
			if previous.Counts != current.Counts {
				if isBaseline {
					previous = current
				}
				to := Series{t.label(route, r.Owners[route]), kind}
				sum := t.sums[to]
				sum.addIncrease(&previous, &current)
				t.sums[to] = sum
			}
			c.series[from] = previous
		}
	}
}

// Retain deletes the sums of the labels for which keep returns false.
func (t *Totals) Retain(keep func(label string) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.sums, func(s Series, _ Snapshot) bool { return !keep(s.Route) })
}

// addIncrease adds to s the observations that current has in addition to previous, and advances previous.
// current may be the older of the two, because scrapes run concurrently.
func (s *Snapshot) addIncrease(previous, current *Snapshot) {
	advance := func(sum, previous *uint64, current uint64) {
		if current > *previous {
			*sum, *previous = *sum+current-*previous, current
		}
	}
	for i, n := range current.Counts {
		advance(&s.Counts[i], &previous.Counts[i], n)
	}
	advance(&s.SumMicros, &previous.SumMicros, current.SumMicros)
	if current.Exemplar.AtMs > s.Exemplar.AtMs {
		s.Exemplar = current.Exemplar
	}
}
