// Package latency measures how long messages take to be stored, to wait and to be handled. Each router
// has a Recorder, and each gateway adds their reports to its Totals.
package latency

import (
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/telemetry/cardinality"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// Kind identifies what a histogram measures. The values are sent between services.
type Kind string

// The kinds of histogram.
const (
	Publish Kind = "publish" // from the arrival of a publish until its receipt
	Queue   Kind = "queue"   // from when a message became ready until its delivery
	Handler Kind = "handler" // from a delivery until its outcome or timeout
)

// Bounds lists the inclusive upper bounds of the buckets. One more bucket counts longer durations.
// Routers and gateways of different versions must agree on the bounds, so they cannot change.
var Bounds = [...]time.Duration{
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second,
	10 * time.Second, 30 * time.Second, time.Minute, 5 * time.Minute, 15 * time.Minute, time.Hour,
}

const numBuckets = len(Bounds) + 1

// exemplarHold is how long only a slower sampled message can replace an exemplar. It is a common scrape
// interval, so that scrapes tend to find the slowest traces.
const exemplarHold = 15 * time.Second

// buckets holds the counts of a histogram. It is safe for concurrent use.
type buckets struct {
	counts    [numBuckets]atomic.Uint64
	sumMicros atomic.Uint64

	mu     sync.Mutex // guards sample; observe never waits for it
	sample sample
}

// sample is the observation that a histogram reports as its exemplar.
type sample struct {
	traceparent string
	duration    time.Duration
	at          int64
}

func (h *buckets) observe(d time.Duration, now int64, traceparent string) {
	d = max(d, 0)
	bucket := 0
	for bucket < len(Bounds) && d > Bounds[bucket] {
		bucket++
	}
	h.counts[bucket].Add(1)
	h.sumMicros.Add(uint64(d.Microseconds()))
	if traceparent == "" || !h.mu.TryLock() {
		return
	}
	if d >= h.sample.duration || now-h.sample.at > int64(exemplarHold) {
		h.sample = sample{traceparent, d, now}
	}
	h.mu.Unlock()
}

// Traceparent returns the traceparent header of a sampled message, and "" for any other message.
func Traceparent(headers map[string][]string) string {
	if !tracing.Sampled(headers) {
		return ""
	}
	return headers[protocol.HeaderTraceparent][0]
}

// addTo adds the histogram to a route's snapshots, unless it is empty.
func (h *buckets) addTo(route map[Kind]Snapshot, kind Kind) {
	s := Snapshot{SumMicros: h.sumMicros.Load()}
	for i := range h.counts {
		s.Counts[i] = h.counts[i].Load()
	}
	if s == (Snapshot{}) {
		return
	}
	h.mu.Lock()
	last := h.sample
	h.mu.Unlock()
	if parent := tracing.Parent(map[string][]string{protocol.HeaderTraceparent: {last.traceparent}}); parent.IsValid() {
		s.Exemplar = Exemplar{TraceID: parent.TraceID().String(), Micros: last.duration.Microseconds(), AtMs: last.at / int64(time.Millisecond)}
	}
	route[kind] = s
}

// IdleTimeout is how long an unused route keeps its histograms in a router, and its series in a gateway.
const IdleTimeout = 15 * time.Minute

// sweepInterval is the least time between two searches for idle routes.
const sweepInterval = time.Minute

// numKinds is the number of histograms of a route or function.
const numKinds = 3

// Outcomes lists the kinds of a function's histograms, which measure the same as Handler. Failed includes timeouts.
var Outcomes = [numKinds]Kind{Kind(protocol.Acknowledged), Kind(protocol.Failed), Kind(protocol.Rejected)}

// routeState holds the counts of one route until it expires.
type routeState struct {
	histograms [numKinds]buckets
	generation uint64
	isExpired  atomic.Bool

	observations uint64 // as of activeAt; Recorder.mu guards both
	activeAt     time.Time
}

// expireIfIdle marks s as expired if it has had no observation for IdleTimeout, and reports whether it did. An
// observation in that very instant may be lost.
func (s *routeState) expireIfIdle(now time.Time) bool {
	var n uint64
	for kind := range s.histograms {
		for i := range numBuckets {
			n += s.histograms[kind].counts[i].Load()
		}
	}
	if n != s.observations {
		s.observations, s.activeAt = n, now
	}
	isIdle := now.Sub(s.activeAt) >= IdleTimeout
	s.isExpired.Store(isIdle)
	return isIdle
}

// Route refers to the histograms of the queues that share a scope.Template, or to those of a topic. It stays valid
// when they expire: its next observation creates them again.
type Route struct {
	Publish, Queue, Handler Histogram

	recorder *Recorder
	name     string // full name of the queue or topic
	owner    uint32
	state    atomic.Pointer[routeState]
}

// Outcome returns the histogram for an outcome of a job, or nil if there is none. r must be nil or a result of
// Recorder.Function.
func (r *Route) Outcome(outcome protocol.Outcome) *Histogram {
	switch {
	case r == nil:
		return nil
	case outcome == protocol.Acknowledged:
		return &r.Publish // the histograms are in the order of Outcomes
	case outcome == protocol.Failed, outcome == protocol.Timeout:
		return &r.Queue
	case outcome == protocol.Rejected:
		return &r.Handler
	default:
		return nil
	}
}

// Histogram counts one kind of duration of a Route. It is safe for concurrent use.
type Histogram struct {
	route *Route
	kind  int // index in Recorder.kinds
}

// Observe counts d, or 0 if a clock adjustment made d negative. now is the time in Unix nanoseconds, and
// traceparent is the result of Traceparent. Observe does not allocate, block or read the clock, unless its Route
// is new or has expired.
func (h *Histogram) Observe(d time.Duration, now int64, traceparent string) {
	s := h.route.state.Load()
	if s == nil || s.isExpired.Load() {
		s = h.route.recorder.stateOf(h.route.name, h.route.owner)
		h.route.state.Store(s)
	}
	s.histograms[h.kind].observe(d, now, traceparent)
}

// Recorder holds a router's histograms. They belong to the process, so they keep their counts when a
// shard moves. It is safe for concurrent use.
type Recorder struct {
	id      string
	started time.Time
	ignored routeState // for the queues of diagnostic tests
	kinds   [numKinds]Kind
	// functions has functions in the place of routes, and Outcomes as its kinds. It is nil in that recorder itself.
	functions *Recorder

	mu      sync.Mutex
	routes  map[string]*routeState
	names   *cardinality.Set // the keys of routes, except wire.OtherRoutes
	reports uint64
	sweptAt time.Time
}

// NewRecorder returns an empty recorder.
func NewRecorder() *Recorder {
	r := &Recorder{id: nuid.Next(), started: time.Now(), kinds: [...]Kind{Publish, Queue, Handler}, routes: map[string]*routeState{}}
	r.functions = &Recorder{id: r.id, started: r.started, kinds: Outcomes, routes: map[string]*routeState{}}
	r.names, r.functions.names = cardinality.NewSet(wire.MaxStatsRoutes), cardinality.NewSet(wire.MaxStatsRoutes)
	return r
}

// Function is like Route for the jobs that call a function. Use only the method Outcome of the result.
func (r *Recorder) Function(id string, owner uint32) *Route { return r.functions.Route(id, owner) }

// Route returns the histograms for the full name of a queue or topic. Routes beyond
// wire.MaxStatsRoutes share those of wire.OtherRoutes. Route allocates, so callers keep the result.
// owner identifies the user, as in cardinality.Set.
func (r *Recorder) Route(name string, owner uint32) *Route {
	route := &Route{recorder: r, name: name, owner: owner}
	route.Publish, route.Queue, route.Handler = Histogram{route, 0}, Histogram{route, 1}, Histogram{route, 2}
	return route
}

func (r *Recorder) stateOf(name string, owner uint32) *routeState {
	if r.functions != nil { // otherwise name is a function
		if scope.IsDiagnostic(strings.TrimPrefix(name, scope.TopicPrefix)) {
			return &r.ignored
		}
		name = scope.Template(name)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sweep()
	if evicted, ok := r.names.Add(name, owner); !ok {
		name = wire.OtherRoutes
	} else if evicted != "" {
		r.routes[evicted].isExpired.Store(true)
		delete(r.routes, evicted)
	}
	if r.routes[name] == nil {
		r.routes[name] = &routeState{generation: r.reports, activeAt: time.Now()}
	}
	return r.routes[name]
}

// sweep deletes the idle routes. The caller holds r.mu.
func (r *Recorder) sweep() {
	if now := time.Now(); now.Sub(r.sweptAt) >= sweepInterval {
		r.sweptAt = now
		for name, s := range r.routes {
			if s.expireIfIdle(now) {
				delete(r.routes, name)
				r.names.Remove(name)
			}
		}
	}
}

// Report returns the observations of all routes that have not expired.
func (r *Recorder) Report() Report {
	r.mu.Lock()
	r.sweep()
	r.reports++
	routes, owners, sequence := maps.Clone(r.routes), r.names.Owners(), r.reports
	r.mu.Unlock()
	report := Report{
		Recorder: r.id, Sequence: sequence, Owners: owners, UptimeMs: time.Since(r.started).Milliseconds(),
		Routes: make(map[string]map[Kind]Snapshot, len(routes)), Generations: make(map[string]uint64, len(routes)),
	}
	for name, s := range routes {
		report.Routes[name], report.Generations[name] = map[Kind]Snapshot{}, s.generation
		for i, kind := range r.kinds {
			s.histograms[i].addTo(report.Routes[name], kind)
		}
	}
	if r.functions != nil {
		functions := r.functions.Report()
		report.Functions, report.FunctionGenerations, report.FunctionOwners = functions.Routes, functions.Generations, functions.Owners
	}
	return report
}
