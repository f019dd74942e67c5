package latency

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/testkit/wiretest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	traceA = "0af7651916cd43dd8448eb211c80319c"
	traceB = "4bf92f3577b34da6a3ce929d0e0e4736"
)

func headers(traceID, flags string) map[string][]string {
	return map[string][]string{protocol.HeaderTraceparent: {"00-" + traceID + "-b7ad6b7169203331-" + flags}}
}

func TestFixtures_StayCompatible(t *testing.T) {
	wiretest.Check(t, "internal/telemetry/latency", map[string]any{"report": Report{}})
}

func TestRecorder_SumsExecutionsIntoBuckets(t *testing.T) {
	r := NewRecorder()
	for i, d := range []time.Duration{-time.Second, time.Millisecond, time.Millisecond + 1, time.Hour, 2 * time.Hour} {
		r.Route("/queue/run"+strconv.Itoa(i)+"/parse", 0).Queue.Observe(d, 0, "")
	}
	want := Snapshot{Counts: [numBuckets]uint64{0: 2, 1: 1, 17: 1, 18: 1}, SumMicros: 3*3600e6 + 2000}
	if got := r.Report().Routes; len(got) != 1 || len(got["parse"]) != 1 || got["parse"][Queue] != want {
		t.Errorf("got %+v, want only the queue time of parse with %+v", got, want)
	}
}

func TestRecorder_IgnoresDiagnosticQueuesAndTopics(t *testing.T) {
	r := NewRecorder()
	const run = "waybill-diagnosis-6b36479b-7K3B5FRCTM-0"
	for _, name := range []string{"/queue/" + run + "/parse", "/topic/" + run + ".3", run + ".3::observer:probe"} {
		r.Route(name, 0).Publish.Observe(0, 0, "")
	}
	if got := r.Report().Routes; len(got) != 0 {
		t.Errorf("got the routes %v, want none", got)
	}
}

func TestRecorder_LimitsRoutes(t *testing.T) {
	r := NewRecorder()
	for i := range wire.MaxStatsRoutes + 2 {
		r.Route("/jobs/"+strconv.Itoa(i), 0).Publish.Observe(0, 0, "")
	}
	routes := r.Report().Routes
	if other := routes[wire.OtherRoutes][Publish].Counts[0]; len(routes) != wire.MaxStatsRoutes+1 || other != 2 {
		t.Errorf("got %d routes with %d other observations, want %d with 2", len(routes), other, wire.MaxStatsRoutes+1)
	}
}

func TestHistogram_KeepsSlowestRecentSampledTrace(t *testing.T) {
	r := NewRecorder()
	for _, step := range []struct {
		name         string
		at, duration time.Duration
		headers      map[string][]string
		want         string
	}{
		{"not traced", 0, time.Hour, nil, ""},
		{"not sampled", 0, time.Hour, headers(traceA, "00"), ""},
		{"malformed", 0, 0, headers("x"+traceA[1:], "01"), ""},
		{"sampled", 0, time.Second, headers(traceA, "01"), traceA},
		{"faster", exemplarHold, time.Millisecond, headers(traceB, "01"), traceA},
		{"faster and later", exemplarHold + 1, time.Millisecond, headers(traceB, "01"), traceB},
		{"slower", exemplarHold + 2, time.Second, headers(traceA, "01"), traceA},
	} {
		r.Route("q", 0).Handler.Observe(step.duration, int64(step.at), Traceparent(step.headers))
		if got := r.Report().Routes["q"][Handler].Exemplar.TraceID; got != step.want {
			t.Errorf("%s: got trace %q, want %q", step.name, got, step.want)
		}
	}
}

func TestObserve_NeitherAllocatesNorBlocks(t *testing.T) {
	r := NewRecorder()
	h := &r.Route("q", 0).Publish
	sampled := headers(traceA, "01")
	if n := testing.AllocsPerRun(100, func() { h.Observe(time.Second, 1, Traceparent(sampled)) }); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
	b := &r.routes["q"].histograms[0]
	r.mu.Lock() // as during a report
	defer r.mu.Unlock()
	b.mu.Lock()
	defer b.mu.Unlock()
	h.Observe(0, 1, Traceparent(sampled))
	if got := b.counts[0].Load(); got != 1 {
		t.Errorf("got %d observations during a report, want 1", got)
	}
}

func BenchmarkObserve(b *testing.B) {
	for name, headers := range map[string]map[string][]string{"untraced": nil, "sampled": headers(traceA, "01")} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			h := &NewRecorder().Route("q", 0).Publish
			for b.Loop() {
				h.Observe(7*time.Millisecond, 1, Traceparent(headers))
			}
		})
	}
}

// observe adds n observations of a millisecond to r and returns its report.
func observe(r *Recorder, n int) Report {
	for range n {
		r.Route("q", 0).Queue.Observe(time.Millisecond, 0, "")
	}
	return r.Report()
}

func wantTotal(t *testing.T, step string, totals *Totals, want uint64, reports ...Report) {
	t.Helper()
	if got := totals.Add(reports)[Series{"label", Queue}]; got.Counts[0] != want || got.SumMicros != want*1000 {
		t.Errorf("%s: got %+v, want %d observations", step, got, want)
	}
}

func oneLabel(string, uint32) string { return "label" }

func TestTotals_NeverDecrease(t *testing.T) {
	a, b, totals := NewRecorder(), NewRecorder(), NewTotals(oneLabel)
	first := observe(a, 5)
	wantTotal(t, "two routers", totals, 8, first, observe(b, 3))
	wantTotal(t, "one reply is missing", totals, 10, observe(a, 2))
	wantTotal(t, "no replies", totals, 10)
	wantTotal(t, "an earlier scrape finishes late", totals, 10, first)
	wantTotal(t, "both reply again", totals, 11, observe(a, 0), observe(b, 1))
	wantTotal(t, "one has restarted", totals, 13, observe(a, 0), observe(NewRecorder(), 2))
}

func TestTotals_SkipObservationsBeforeGatewayRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := NewRecorder()
		observe(old, 100)
		<-time.After(time.Hour)
		totals := NewTotals(oneLabel)
		wantTotal(t, "first report", totals, 0, observe(old, 0))
		young := NewRecorder()
		<-time.After(2 * recorderRetention)
		wantTotal(t, "after a pause in scraping", totals, 3, observe(old, 1), observe(young, 2))
		<-time.After(2 * recorderRetention)
		wantTotal(t, "after one has stopped", totals, 3, observe(young, 0))
		if got := len(totals.recorders); got != 1 {
			t.Errorf("got %d remembered routers, want 1", got)
		}
	})
}

func TestRecorder_ExpiresIdleRoutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, totals := NewRecorder(), NewTotals(func(route string, _ uint32) string { return route })
		observe(r, 1)
		for i := range wire.MaxStatsRoutes {
			r.Route("/jobs/"+strconv.Itoa(i), 0).Publish.Observe(0, 0, "")
		}
		for range 2 {
			<-time.After(IdleTimeout)
			totals.Add([]Report{observe(r, 1)})
		}
		totals.Retain(func(label string) bool { return label == "q" })
		sums := totals.Add([]Report{r.Report()})
		if counted := totals.recorders[r.id].series; len(r.routes) != 1 || len(counted) != 1 || len(sums) != 1 {
			t.Errorf("got %d routes, %d counted series and %d sums, want 1 of each", len(r.routes), len(counted), len(sums))
		}
		if got := sums[Series{"q", Queue}].Counts[0]; got != 3 {
			t.Errorf("got %d observations of the active route, want 3", got)
		}
	})
}

func TestHistogram_StaysValidAfterExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, totals := NewRecorder(), NewTotals(oneLabel)
		cached := &r.Route("q", 0).Queue
		cached.Observe(time.Millisecond, 0, "")
		<-time.After(sweepInterval)
		first := observe(r, 0)
		wantTotal(t, "before the expiry", totals, 1, first)
		<-time.After(IdleTimeout)
		if got := r.Report().Routes; len(got) != 0 { // a report for another gateway
			t.Fatalf("got %v, want no routes", got)
		}
		cached.Observe(time.Millisecond, 0, "")
		wantTotal(t, "after the expiry", totals, 2, observe(r, 0))
		wantTotal(t, "an earlier scrape finishes late", totals, 3, first, observe(r, 1))
	})
}
