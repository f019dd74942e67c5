//go:build integration

package cluster_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	// While two nodes are healthy, targetPercent of the runs must complete, from recoveryTarget after any change.
	targetPercent  = 90
	recoveryTarget = 30 * time.Second
	// A run counts towards the rate only if it takes at most this long. The benchmark is stricter.
	soakRunLimit, benchRunLimit = 5 * time.Second, 2 * time.Second

	blipDuration    = 2 * time.Second
	overlapDuration = 20 * time.Second
)

// faultCase is a fault of a leader or follower, and optionally a second fault of another node.
type faultCase struct {
	first, second nodeFault
	role, timing  string
}

// The timings of a second fault.
const (
	alone  = ""       // there is none
	blip   = "blip"   // it follows a first fault of blipDuration
	after  = "after"  // it follows the repair of the first fault
	during = "during" // it begins and ends while the first fault lasts
	across = "across" // it begins while the first fault lasts, and outlasts it
)

func (c *faultCase) String() string {
	return strings.TrimRight(strings.Join([]string{c.first.name, c.role, c.timing, c.second.name}, "/"), "/")
}

// isValid excludes two clocks that agree on a wrong time. They are a majority, so their time is real to the mesh.
func (c *faultCase) isValid() bool {
	return !c.first.needsClock || c.first.name != c.second.name || c.timing == blip || c.timing == after
}

// drawCase draws what follows first: nothing, a restart, a crash or a degradation. The last is twice as likely.
func drawCase(random *rand.Rand, first nodeFault) *faultCase {
	c := &faultCase{first: first, role: roles[random.IntN(len(roles))]}
	seconds := [][]nodeFault{nil, outages[:1], outages[1:], degradations, degradations}[random.IntN(5)]
	if seconds != nil {
		c.timing, c.second = []string{blip, after, during, across}[random.IntN(4)], seconds[random.IntN(len(seconds))]
	}
	if !c.isValid() {
		return drawCase(random, first)
	}
	return c
}

// parseCase is the inverse of faultCase.String.
func parseCase(t testing.TB, name string) *faultCase {
	t.Helper()
	for _, first := range degradations {
		for _, second := range slices.Concat([]nodeFault{{}}, outages, degradations) {
			for _, role := range roles {
				for _, timing := range []string{alone, blip, after, during, across} {
					c := &faultCase{first, second, role, timing}
					if c.String() == name && c.isValid() && (timing == alone) == (second.name == "") {
						return c
					}
				}
			}
		}
	}
	t.Fatalf("invalid case %q: use FAULT/ROLE or FAULT/ROLE/TIMING/FAULT, as in docs/development/testing.md", name)
	return nil
}

// The cases follow one another on one cluster, without waiting for a node to return. The degradations take turns as
// the first fault, once each or for as long as WAYBILL_SOAK, unless WAYBILL_FAULTS lists the cases.
func TestSoakFaults_LoseNothingAndRecover(t *testing.T) {
	var cases []*faultCase
	for name := range strings.FieldsSeq(os.Getenv("WAYBILL_FAULTS")) {
		cases = append(cases, parseCase(t, name))
	}
	random := harness.Random(t)
	s := startScenario(t, soakRunLimit, degradations...)
	s.onRecovery = func(phase string, took time.Duration, percent int) {
		if percent < targetPercent {
			t.Errorf("%s: got %d%% of the runs %v later, want %d%%", phase, percent, took, targetPercent)
		}
	}
	play := func(c *faultCase) {
		s.recordAuditEntry()
		s.play(c, random.IntN(2))
	}
	for _, c := range cases {
		play(c)
	}
	if cases == nil {
		order := random.Perm(len(degradations))
		for round := range harness.Rounds(t, len(order), 1) {
			play(drawCase(random, degradations[order[round%len(order)]]))
		}
	}
	s.finish()
}

// BenchmarkFaults measures the time after each step of a case from which 90% of the offered runs complete in 2 s each.
func BenchmarkFaults(b *testing.B) {
	names := []string{"failing-disk/leader/blip/restart", "slow-disk/leader/after/slow-disk", "sluggish-disk/follower/during/crash"}
	for _, f := range degradations {
		names = append(names, f.name+"/leader", f.name+"/follower")
	}
	for _, name := range names {
		c := parseCase(b, name)
		if c.first.needsMount && os.Geteuid() != 0 {
			b.Logf("%s is not measured, because it needs root", name)
			continue
		}
		b.Run(name, func(b *testing.B) {
			s := startScenario(b, benchRunLimit, c.first, c.second)
			longest, lowest := time.Duration(0), 100
			s.onRecovery = func(_ string, took time.Duration, percent int) {
				longest, lowest = max(longest, took), min(lowest, percent)
			}
			s.play(c, 0)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(longest.Seconds(), "s-recovery")
			b.ReportMetric(recoveryTarget.Seconds(), "s-target")
			b.ReportMetric(float64(lowest), "%-at-target")
		})
	}
}

// scenario applies cases to a cluster under load.
type scenario struct {
	*faultyCluster

	load     *runLoad
	nc       *nats.Conn
	runLimit time.Duration
	audited  []string // the targets of the entries that the audit log has returned
	// followsStandby is set if another node was on standby when the last fault began.
	followsStandby bool
	// onRecovery receives the outcome of each phase with two healthy nodes. A missed target takes recoveryTarget.
	onRecovery func(phase string, took time.Duration, percent int)
}

func startScenario(t testing.TB, runLimit time.Duration, faults ...nodeFault) *scenario {
	t.Helper()
	c := startFaultyCluster(t, faults...)
	nc, err := mesh.Connect(t.Context(), mesh.ConnectOptions{URL: c.URL, NoBuffer: true, Timeout: harness.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return &scenario{faultyCluster: c, load: startRuns(t, c.Nodes), nc: nc, runLimit: runLimit}
}

// play applies a case and repairs its faults. The second fault affects the peer of the first victim with this index.
func (s *scenario) play(c *faultCase, peer int) {
	first := s.victim(c.role)
	second := s.hosts[first.Others()[peer]]
	s.logf("case %s", c)
	repairFirst := s.inject(c.first, first)
	defer repairFirst()
	if c.timing == blip {
		s.supervise(blipDuration)
	} else {
		s.observeFault(c.String()+", first fault", first)
	}
	if c.timing == blip || c.timing == after {
		repairFirst()
	}
	if c.timing != alone {
		repairSecond := s.inject(c.second, second)
		defer repairSecond()
		if c.timing == during || c.timing == across {
			s.supervise(overlapDuration)
			s.logf("with two faults, %d%% of the runs complete; status: %q", s.load.percent(time.Now().Add(-rateWindow-s.runLimit), s.runLimit), s.problems())
		}
		if c.timing == during {
			repairSecond()
			s.observeFault(c.String()+", first fault remains", first)
		} else {
			repairFirst()
			s.observeFault(c.String()+", second fault", second)
		}
		repairSecond()
	}
	repairFirst()
	s.observeRepair(c.String() + ", repaired")
}

func isOnStandby(n *harness.Node) bool {
	output := n.Output()
	return strings.LastIndex(output, "going on standby") > strings.LastIndex(output, "leaving standby")
}

// inject injects a fault, and returns a function that repairs it at its first call.
func (s *scenario) inject(f nodeFault, h *host) (repair func()) {
	s.logf("%s of %s begins", f.name, h.Name)
	s.followsStandby = slices.ContainsFunc(h.Others(), isOnStandby)
	undo := f.inject(h)
	return sync.OnceFunc(func() {
		undo()
		s.logf("%s of %s ends", f.name, h.Name)
	})
}

// observeFault measures the rate at recoveryTarget from now, while only h is faulty. The status must name h. A slow link
// that has found another node on standby has no target, but the rate must recover unattended.
func (s *scenario) observeFault(phase string, h *host) {
	began, took := time.Now(), recoveryTarget
	s.supervise(recoveryTarget + rateWindow + s.runLimit)
	percent := s.load.percent(began.Add(took), s.runLimit)
	for h.isThrottled && s.followsStandby && percent < targetPercent && took < harness.Timeout {
		s.supervise(time.Second)
		took += time.Second
		percent = s.load.percent(began.Add(took), s.runLimit)
	}
	for percent >= targetPercent && took > 0 && s.load.percent(began.Add(took-time.Second), s.runLimit) >= targetPercent {
		took -= time.Second
	}
	problems := s.problems()
	s.logf("%s: %d%% of the runs complete after %v; status: %q", phase, percent, took, problems)
	s.onRecovery(phase, took, percent)
	if !strings.Contains(problems, h.Name) {
		s.t.Errorf("%s: got the status %q, want it to name %s", phase, problems, h.Name)
	}
}

// observeRepair returns as soon as the rate has recovered, so that the next case can find a node that is still returning.
func (s *scenario) observeRepair(phase string) {
	began := time.Now()
	for took := time.Duration(0); ; took += time.Second {
		s.supervise(time.Until(began.Add(took + rateWindow + s.runLimit)))
		if percent := s.load.percent(began.Add(took), s.runLimit); percent >= targetPercent || took == recoveryTarget {
			s.logf("%s: %d%% of the runs complete after %v; status: %q", phase, percent, took, s.problems())
			s.onRecovery(phase, took, percent)
			return
		}
	}
}

// problems returns the problems in the cluster's status, or the error of the request.
func (s *scenario) problems() string {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	status, err := mesh.Call(ctx, s.nc, wire.OpClusterStatus, protocol.Empty{})
	if err != nil {
		return err.Error()
	}
	return strings.Join(status.Problems, "; ")
}

// logf adds the machine's load average, because nodes that are starved of CPU miss the target without any fault.
func (s *scenario) logf(format string, args ...any) {
	s.t.Helper()
	averages, _ := os.ReadFile("/proc/loadavg") // the line is useful without it
	load, _, _ := strings.Cut(string(averages), " ")
	s.t.Logf("%s (load %s) %s", time.Now().Format(time.TimeOnly), load, fmt.Sprintf(format, args...))
}

// recordAuditEntry adds an entry to the audit log. The request is recorded although it matches no queue.
func (s *scenario) recordAuditEntry() {
	execution := "audited-" + strconv.Itoa(len(s.audited))
	target := "execution=" + execution
	s.audited = append(s.audited, target)
	harness.Await(s.t, "the audit log has "+target, func() bool {
		s.Run("queue", "pause", "--execution", execution)
		return !slices.Contains(s.missingAuditEntries(), target)
	})
}

// missingAuditEntries returns the recorded targets that the audit log does not return now.
func (s *scenario) missingAuditEntries() []string {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
	defer cancel()
	page, _ := admin.AuditLogEntries(ctx, s.nc, wire.AuditLogRequest{Action: "queue.pause"}) // an error leaves all missing
	return slices.DeleteFunc(slices.Clone(s.audited), func(target string) bool {
		return slices.ContainsFunc(page.Entries, func(e wire.AuditLogEntry) bool { return e.Target == target })
	})
}

// finish checks that nothing was lost, and that every node has returned or only waits out its backoff for slowness.
func (s *scenario) finish() {
	s.load.finish(func() { s.supervise(time.Second) })
	status := awaitClusterStatus(s.t, s.URL, "every node has recovered", func(status *wire.ClusterStatus) bool {
		s.supervise(time.Second)
		return isHealthy(status) || len(status.Problems) == 1 && slices.ContainsFunc(status.Nodes, func(n wire.ClusterNode) bool {
			return n.Fault != nil && n.Fault.Kind == wire.FaultSlow
		})
	})
	for _, n := range status.Nodes { // each replica expires entries by its own clock
		if n.State == wire.NodeOnline {
			s.MoveLeader(layout.AuditStream, n.Name)
			harness.Await(s.t, "the audit log on "+n.Name+" has all entries", func() bool { return len(s.missingAuditEntries()) == 0 })
		}
	}
	s.Balanced()
}
