// Package latency measures how long messages take to be stored, to wait and to be handled. Each router
// has a Recorder, and each gateway adds their reports to its Totals.
package latency

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nuid"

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

// Histogram counts durations. It is safe for concurrent use.
type Histogram struct {
	counts    [numBuckets]atomic.Uint64
	sumMicros atomic.Uint64

	mu     sync.Mutex // guards sample; Observe never waits for it
	sample sample
}

// sample is the observation that a histogram reports as its exemplar.
type sample struct {
	traceparent string
	duration    time.Duration
	at          int64
}

// Observe counts d, or 0 if a clock adjustment made d negative. now is the time in Unix nanoseconds, and
// traceparent is the result of Traceparent. Observe does not allocate, block or read the clock.
func (h *Histogram) Observe(d time.Duration, now int64, traceparent string) {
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
func (h *Histogram) addTo(route map[Kind]Snapshot, kind Kind) {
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

// Route holds the histograms of the queues that share a scope.Template, or those of a topic.
type Route struct{ Publish, Queue, Handler Histogram }

// Recorder holds a router's histograms. They belong to the process, so they keep their counts when a
// shard moves. It is safe for concurrent use.
type Recorder struct {
	id      string
	started time.Time
	ignored Route // for the queues of diagnostic tests

	mu     sync.Mutex
	routes map[string]*Route
}

// NewRecorder returns an empty recorder.
func NewRecorder() *Recorder {
	return &Recorder{id: nuid.Next(), started: time.Now(), routes: map[string]*Route{}}
}

// Route returns the histograms for the full name of a queue or topic. Routes beyond
// wire.MaxStatsRoutes share those of wire.OtherRoutes. Route takes a lock, so callers keep
// the result.
func (r *Recorder) Route(name string) *Route {
	if scope.IsDiagnostic(name) {
		return &r.ignored
	}
	name = scope.Template(name)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.routes[name] == nil && len(r.routes) >= wire.MaxStatsRoutes {
		name = wire.OtherRoutes
	}
	if r.routes[name] == nil {
		r.routes[name] = new(Route)
	}
	return r.routes[name]
}

// Report returns all observations since the recorder was created.
func (r *Recorder) Report() Report {
	r.mu.Lock()
	routes := maps.Clone(r.routes)
	r.mu.Unlock()
	report := Report{Recorder: r.id, UptimeMs: time.Since(r.started).Milliseconds(), Routes: make(map[string]map[Kind]Snapshot, len(routes))}
	for name, route := range routes {
		snapshots := map[Kind]Snapshot{}
		route.Publish.addTo(snapshots, Publish)
		route.Queue.addTo(snapshots, Queue)
		route.Handler.addTo(snapshots, Handler)
		report.Routes[name] = snapshots
	}
	return report
}
