//go:build integration

package cluster_test

import (
	"context"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const exitDegraded = 9

// timedWork is work in every shard that a wrong time would harm.
type timedWork struct {
	t      *testing.T
	client *client.Client
	ticks  *tickLog

	executions []string
	published  int64
	early      atomic.Int64
}

func startTimedWork(t *testing.T, m *harness.Mesh) *timedWork {
	t.Helper()
	w := &timedWork{t: t, client: harness.Connect(t, m.URL), ticks: &tickLog{ids: map[int64]map[string]bool{}}}
	harness.Work(t, w.client, "cron", "tick", w.ticks.handle)
	awaitCommand(t, m, harness.ExitOK, "next run", "schedule", "add", "tick", "* * * * * *", "--queue", "cron/tick")
	for i := range 12 {
		w.executions = append(w.executions, harness.ExecutionInShard("timed"+strconv.Itoa(i), i))
		harness.Work(t, w.client, w.executions[i], "delayed", func(context.Context, *client.Delivery) error {
			w.early.Add(1)
			return nil
		})
	}
	w.publish()
	return w
}

func (w *timedWork) publish() {
	w.t.Helper()
	for _, execution := range w.executions {
		harness.Publish(w.t, w.client, client.Queue(execution, "delayed"), "x", client.Delay(30*time.Minute))
		harness.Publish(w.t, w.client, client.Queue(execution, "expiring"), "x", client.TTL(30*time.Minute))
		w.published++
	}
}

// wantDuplicates publishes one deduplication ID to each of the 12 executions.
func (w *timedWork) wantDuplicates(want int) {
	w.t.Helper()
	got := 0
	for _, execution := range w.executions {
		if harness.Publish(w.t, w.client, client.Queue(execution, "once"), "x", client.DedupID("id")).Duplicate {
			got++
		}
	}
	if got != want {
		w.t.Errorf("got %d duplicates, want %d", got, want)
	}
}

// awaitTick waits for a tick shortly after the time of a clock with the given offset.
func (w *timedWork) awaitTick(offset time.Duration) {
	w.t.Helper()
	tick := time.Now().Add(offset + 5*time.Second).Unix()
	harness.Await(w.t, "the schedule ticks", func() bool {
		w.ticks.mu.Lock()
		defer w.ticks.mu.Unlock()
		return len(w.ticks.ids[tick]) > 0
	})
}

func (w *timedWork) wantNoHarm() {
	w.t.Helper()
	now := time.Now()
	harness.Await(w.t, "the ticks have no gap", func() bool { return w.ticks.reaches(now) })
	var kept atomic.Int64
	for _, execution := range w.executions {
		harness.Work(w.t, w.client, execution, "expiring", func(context.Context, *client.Delivery) error {
			kept.Add(1)
			return nil
		})
	}
	harness.Await(w.t, "every message with a TTL is delivered", func() bool { return kept.Load() == w.published })
	if got := w.early.Load(); got != 0 {
		w.t.Errorf("got %d early deliveries, want 0", got)
	}
}

func startWithClocks(t *testing.T, args ...string) (nodes *harness.Nodes, clocks []*harness.Clock) {
	t.Helper()
	build := harness.WithSettableClock(t)
	nodes = harness.StartNodes(t, harness.NodeOptions{Args: args, Configure: func(n *harness.Node) {
		clock := harness.NewClock(t)
		n.Build, n.Env, clocks = build, append(n.Env, harness.ClockVariable+"="+clock.File), append(clocks, clock)
	}})
	awaitCommand(t, nodes.Mesh, harness.ExitOK, "healthy", "cluster", "status")
	return nodes, clocks
}

// The generated faults cover neither schedules, deduplication IDs nor a start with a wrong clock.
func TestSoakClock_WrongNodeDoesNoHarm(t *testing.T) {
	nodes, clocks := startWithClocks(t)
	w := startTimedWork(t, nodes.Mesh)
	w.wantDuplicates(0)
	expiry := time.Now().Add(protocol.DedupWindow + 11*time.Second)
	for i, offset := range []time.Duration{365 * 24 * time.Hour, -48 * time.Hour} {
		clocks[i].Set(offset)
		w.publish()
		w.awaitTick(0)
		w.wantDuplicates(12)
		nodes.All[i].Stop()
		nodes.All[i].Start()
		awaitCommand(t, nodes.Mesh, exitDegraded, "node "+nodes.All[i].Name+` is on standby: its clock is \d+h0m0s`, "cluster", "status")
		w.publish()
		clocks[i].Set(0)
		awaitCommand(t, nodes.Mesh, harness.ExitOK, "healthy", "cluster", "status")
	}
	awaitCommand(t, nodes.Mesh, harness.ExitOK, "verified", "cluster", "verify")
	w.wantNoHarm()
	t.Parallel() // the other tests run while the window passes
	harness.Wait(t, time.Until(expiry))
	w.wantDuplicates(0)
}

func TestSoakClock_CommonStepIsFollowed(t *testing.T) {
	nodes, clocks := startWithClocks(t)
	w := startTimedWork(t, nodes.Mesh)
	for _, offset := range []time.Duration{time.Hour, 0, -time.Hour} {
		for _, clock := range clocks {
			clock.Set(offset)
			w.publish()
		}
		w.awaitTick(offset)
		w.publish()
		awaitCommand(t, nodes.Mesh, harness.ExitOK, "healthy", "cluster", "status")
	}
}

// JetStream applies a stream's max_age when it starts. The error is too small for the clock check at startup.
func TestSoakClock_WrongNodeKeepsAuditLog(t *testing.T) {
	nodes, clocks := startWithClocks(t, "--audit-retention", "1h")
	awaitCommand(t, nodes.Mesh, harness.ExitOK, "next run", "schedule", "add", "yearly", "0 0 0 1 1 *", "--queue", "cron/tick")
	awaitCommand(t, nodes.Mesh, harness.ExitOK, "yearly", "mesh", "audit")
	for i, n := range nodes.All {
		n.Stop()
		clocks[i].Set(2 * time.Hour)
		n.Start()
		n.AwaitReady()
		awaitCommand(t, nodes.Mesh, exitDegraded, "node "+n.Name+": its clock is 2h0m0s ahead", "cluster", "status")
		clocks[i].Set(0)
		awaitCommand(t, nodes.Mesh, harness.ExitOK, "healthy", "cluster", "status")
	}
	wantOutput(t, runOK(t, nodes.Mesh, "mesh", "audit"), "yearly")
	awaitCommand(t, nodes.Mesh, harness.ExitOK, "verified", "cluster", "verify")
}

// The three NATS servers run in the test process, and have the right time. All services share one wrong clock.
func TestSoakClock_ServicesFollowExternalServers(t *testing.T) {
	routes := []string{porttest.Address(t), porttest.Address(t), porttest.Address(t)}
	var url string
	for i := range routes {
		o := documentedServer(t, i, routes)
		s, err := server.NewServer(o)
		if err != nil {
			t.Fatal(err)
		}
		s.Start()
		t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
		url = "nats://" + net.JoinHostPort(o.Host, strconv.Itoa(o.Port))
	}
	m := harness.StartExternal(t, url, nil)
	w := startTimedWork(t, m.Mesh)
	build, clock := harness.WithSettableClock(t), harness.NewClock(t)
	t.Setenv(harness.ClockVariable, clock.File)
	clock.Set(-time.Hour)
	for _, i := range m.Instances() {
		i.End()
		i.Build = build
		i.Start()
		m.AwaitReady()
	}
	for offset, problem := range map[time.Duration]string{-time.Hour: "behind", time.Hour: "ahead"} {
		clock.Set(offset)
		w.publish()
		awaitCommand(t, m.Mesh, exitDegraded, "router-1: its clock is 1h0m0s "+problem, "cluster", "status")
		w.awaitTick(0)
	}
	clock.Set(0)
	awaitCommand(t, m.Mesh, harness.ExitOK, "healthy", "cluster", "status")
	w.wantNoHarm()
}

func TestSoakClock_WrongServiceDoesNoHarm(t *testing.T) {
	m := harness.WithSettableClock(t).StartSeparate(t, t.TempDir(), nil)
	w := startTimedWork(t, m.Mesh)
	for _, name := range []string{"router-1", "retry-1", "registry-1"} {
		clock := harness.NewClock(t)
		t.Setenv(harness.ClockVariable, clock.File)
		clock.Set(-time.Hour)
		m.Instance(name).End()
		m.Instance(name).Start()
		m.AwaitReady()
		w.publish()
		clock.Set(time.Hour)
		w.publish()
		awaitCommand(t, m.Mesh, exitDegraded, name+": its clock is 1h0m0s ahead", "cluster", "status")
		clock.Set(0)
	}
	w.wantNoHarm()
}

func TestSoakClock_SingleNodeRecovers(t *testing.T) {
	clock := harness.NewClock(t)
	t.Setenv(harness.ProgramVariable, harness.WithSettableClock(t).Binary(t))
	m := harness.StartWithEnv(t, []string{harness.ClockVariable + "=" + clock.File})
	w := startTimedWork(t, m)
	for _, offset := range []time.Duration{time.Hour, 0, 2 * time.Hour} {
		clock.Set(offset)
		w.awaitTick(offset)
		w.publish()
	}
	m.Kill()
	clock.Set(0)
	m.Restart()
	w.awaitTick(0)
	w.wantDuplicates(0)
	w.wantDuplicates(12)
	harness.Wait(t, protocol.DedupWindow+11*time.Second)
	w.wantDuplicates(0)
}
