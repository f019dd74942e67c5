package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// TestMain lets the test binary run the serve-* commands, because measurements re-execute it.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && strings.HasPrefix(os.Args[1], "serve-") {
		os.Exit(run(os.Args[1:]))
	}
	goleak.VerifyTestMain(m)
}

// smokeSettings runs long enough to check correctness but not to measure.
var smokeSettings = settings{
	Rounds: 1, Warmup: 50 * time.Millisecond, Publish: 50 * time.Millisecond, Pace: 100 * time.Millisecond,
	Queues: 20, ManyQueues: 50, Redriven: 200, Waiting: 200, Due: 300 * time.Millisecond, Timeout: time.Minute,
	FloodWindow: 2, Backlog: 200, RestartMiB: 1, Idle: 20 * time.Millisecond, Executions: 50,
	Burst: 50, Period: 10 * time.Millisecond, StopBacklog: 200, ShortestJob: 10 * time.Millisecond, TenantBacklog: 400,
	JoinMembers: 1000, FanOutItems: 1000, LargeRunItems: 10_000, NeighborBacklog: 200,
	Workers: 20, FleetPeriod: 300 * time.Millisecond, AgedRuns: 100,
}

// variants lists scenarios that run the same code as another one with different sizes.
var variants = []string{"pipeline-1", "pipeline-1k", "fan-out", "window-512", "jobs-64k", "queues-2k", "traced-1", "backlog-10m"}

// fakeBroker delivers each message a configurable number of times.
type fakeBroker struct {
	broker
	times  func(message int) int
	handle func(payload []byte) outcome
}

func (h *fakeBroker) publish(_ context.Context, _ int, payload []byte) error {
	for range h.times(int(binary.LittleEndian.Uint64(payload))) {
		h.handle(payload)
	}
	return nil
}

func (h *fakeBroker) work(_ context.Context, w work) error {
	h.handle = w.handle
	return nil
}

func (*fakeBroker) flush(context.Context) error                     { return nil }
func (*fakeBroker) remaining(context.Context) (int64, int64, error) { return 0, 0, nil }

func TestFlow_FailsOnLostOrDuplicateMessage(t *testing.T) {
	for name, c := range map[string]struct {
		times func(message int) int
		want  string
	}{
		"all once":       {func(int) int { return 1 }, ""},
		"one repeated":   {func(m int) int { return 1 + m/7 }, "message 7 of 8 was handled 2 times"},
		"lost, repeated": {func(m int) int { return []int{1, 0, 2}[m%3] + m/7 }, "message 1 of 8 was handled 0 times"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFlow(&fakeBroker{times: c.times}, 1, 16)
			if err := f.work(t.Context(), nil, func(call) outcome { return done }); err != nil {
				t.Fatal(err)
			}
			if err := f.publishMany(t.Context(), 8); err != nil {
				t.Fatal(err)
			}
			err := f.finish(t.Context(), 1)
			if got := fmt.Sprint(err); (err == nil) != (c.want == "") || !strings.Contains(got, c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestReport_RendersResultsAndCosts(t *testing.T) {
	o := settings{Rounds: 3, ManyQueues: 10_000, Redriven: 1}
	r := &report{Settings: o, scenarios: scenarios(o), systems: systems}
	costs := cost{Messages: 10, Client: usage{CPU: 10 * time.Microsecond, Mallocs: 20}, Server: usage{CPU: 30 * time.Microsecond, Mallocs: 40, PeakRSS: 2048}}
	add := func(name string, system int, rounds ...float64) {
		scenario := slices.IndexFunc(r.scenarios, func(s scenario) bool { return s.name == name })
		for _, v := range rounds {
			values := make([]float64, len(r.scenarios[scenario].rows))
			for i := range values {
				values[i] = v
			}
			r.add(&r.scenarios[scenario], systems[system], values, costs)
		}
	}
	add("jobs", 0, 50_000, 100_000, 40_000)
	add("jobs", 3, 100_000, 110_000, 90_000) // ratios 2, 1.1, 2.25
	add("jobs-1k", 3, 0.5)
	add(pipelineScenario, 0, 10)
	add(pipelineScenario, 3, 12)
	out := r.String()
	for _, want := range []string{
		"50,000 (40,000–100,000)", "100,000 (90,000–110,000)", "2.00 (1.10–2.25) of raw", "0.50",
		"4,096 in flight: ratio to raw", "| 2.00 (1.10–2.25) ", "fsynced within 2 minutes", "1.00", "3.00", "4.00",
		"pipeline: ratio to raw JetStream", "| 1.20 ",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("report does not contain %q:\n%s", want, out)
		}
	}
	if strings.Contains(out, "| redrive ") {
		t.Error("report lists an indicator that was not measured")
	}

	const ofBroker = "broker µs"
	if strings.Contains(out, ofBroker) {
		t.Error("report lists broker costs without a broker")
	}
	costs.BrokerCPU = 70 * time.Microsecond
	add("jobs", 1, 50_000)
	if out := r.String(); !strings.Contains(out, ofBroker) || !strings.Contains(out, "7.00") {
		t.Errorf("report lacks the broker costs:\n%s", out)
	}
}

func TestWorkloads_MeasureTheirIndicators(t *testing.T) {
	for _, a := range indicators {
		if a.workload == "" {
			continue
		}
		needed, err := restrictToWorkloads(scenarios(full), []string{a.workload})
		if err != nil {
			t.Fatal(err)
		}
		var r report
		for _, sc := range needed {
			for _, name := range sc.systems {
				r.add(&sc, system{name: name}, make([]float64, len(sc.rows)), cost{})
			}
		}
		if len(needed) > 2 || len(a.measured(&r)) == 0 {
			t.Errorf("%s: got the results %+v, want at most two scenarios and a value for %q", a.workload, r.Results, a.title)
		}
	}
	if _, err := restrictToWorkloads(scenarios(full), []string{"flod"}); err == nil {
		t.Error("unknown workload was accepted")
	}
}

func TestFigure_FormatsNumbers(t *testing.T) {
	for v, want := range map[float64]string{0: "0.00", 0.00314: "0.0031", 0.526: "0.53", 9.99: "9.99", 12.34: "12.3", 123.4: "123", 1234: "1,234", 1234567: "1,234,567"} {
		if got := figure(v); got != want {
			t.Errorf("%v is shown as %s, want %s", v, got, want)
		}
	}
	if m := median([]float64{4, 1, 3, 2}); m != 2.5 {
		t.Errorf("median %v, want 2.5", m)
	}
}

func TestChoose_SelectsByName(t *testing.T) {
	nameOf := func(s system) string { return s.name }
	if got, err := choose(systems, []string{raw}, nameOf); err != nil || len(got) != 1 || got[0].name != raw {
		t.Errorf("got %v, %v", got, err)
	}
	if _, err := choose(systems, []string{"rax"}, nameOf); err == nil {
		t.Error("unknown name was accepted")
	}
}
