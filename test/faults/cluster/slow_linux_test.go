//go:build integration

package cluster_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/cpulimit"
	"github.com/waybill-mq/waybill/test/harness/slowdisk"
)

// slowCluster is a cluster whose nodes can be slowed down.
type slowCluster struct {
	*harness.Nodes

	t     testing.TB
	disks map[*harness.Node]*slowdisk.Disk
}

func startSlowCluster(t testing.TB) *slowCluster {
	t.Helper()
	c := &slowCluster{harness.StartNodes(t, harness.NodeOptions{Proxied: true, Manual: true}), t, map[*harness.Node]*slowdisk.Disk{}}
	for _, n := range c.All {
		c.disks[n] = slowdisk.Start(t, n.Start)
	}
	c.AwaitReady()
	awaitClusterStatus(t, c.URL, "a balanced cluster", isBalanced)
	return c
}

var slowResources = []string{"disk", "link", "CPU"}

// slowDown gives a node fsyncs of 2 s, links of 1 Mbit/s or 0.03 cores.
func (c *slowCluster) slowDown(n *harness.Node, resource string) (repair func()) {
	switch resource {
	case "disk":
		c.disks[n].SetDelay(2 * time.Second)
		return func() { c.disks[n].SetDelay(0) }
	case "link":
		n.Throttle(1_000_000 / 8)
		return c.Heal
	default:
		return limitCPU(c.t, n, 0.03)
	}
}

// victim returns the leader of the lease bucket, or a follower.
func (c *slowCluster) victim(role string) *harness.Node {
	leader := c.ConcentrateLeaders()
	if role == "leader" {
		return leader
	}
	return leader.Others()[0]
}

// awaitStandby waits until the status names the slow resource of n, and the other nodes serve all shards.
func (c *slowCluster) awaitStandby(n *harness.Node, resource string) {
	c.t.Helper()
	want := fmt.Sprintf("node %s is on standby: its %s is slow", n.Name, resource)
	awaitClusterStatus(c.t, n.Others()[0].URL, want, func(s *wire.ClusterStatus) bool {
		return len(s.Problems) == 1 && strings.HasPrefix(s.Problems[0], want)
	})
}

func limitCPU(t testing.TB, n *harness.Node, cores float64) (lift func()) {
	t.Helper()
	lift, err := cpulimit.Start(t.Context(), n.PID(), cores)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(lift)
	return lift
}

const runsPerSecond = 4

// runLoad starts runs of five messages at a fixed rate, whether or not the earlier ones have completed.
type runLoad struct {
	mu        sync.Mutex
	completed []completedRun
}

type completedRun struct{ began, ended time.Time }

func startRuns(t testing.TB, nodes *harness.Nodes) *runLoad {
	t.Helper()
	ctx, c, load := t.Context(), nodes.Connect(), new(runLoad)
	_, errSplit := c.WorkAll(ctx, "split", func(_ context.Context, d *client.Delivery) (err error) {
		for range 4 {
			err = errors.Join(err, d.Emit("leaf", d.Data))
		}
		return err
	}, client.Concurrency(64))
	_, errLeaf := c.WorkAll(ctx, "leaf", func(context.Context, *client.Delivery) error { return nil }, client.Concurrency(256))
	if err := errors.Join(errSplit, errLeaf); err != nil {
		t.Fatal(err)
	}
	var runs sync.WaitGroup
	t.Cleanup(runs.Wait)
	runs.Go(func() {
		for tick := time.Tick(time.Second / runsPerSecond); ctx.Err() == nil; <-tick {
			runs.Go(func() { load.run(ctx, c) })
		}
	})
	load.awaitProgress(t)
	return load
}

// run records a run only if all of its requests succeed.
func (l *runLoad) run(ctx context.Context, c *client.Client) {
	began, execution := time.Now(), rand.Text()
	if _, err := c.Publish(ctx, client.Queue(execution, "split"), make([]byte, 32<<10)); err != nil {
		return
	}
	if _, err := c.CloseExecution(ctx, execution); err != nil {
		return
	}
	if status, err := c.WaitExecution(ctx, execution); err == nil && status.State == protocol.ExecutionSucceeded {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.completed = append(l.completed, completedRun{began, time.Now()})
	}
}

// count returns the number of runs that began in a period and completed within limit.
func (l *runLoad) count(from time.Time, period, limit time.Duration) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(l.completed), func(r completedRun) bool {
		return r.began.Before(from) || r.began.Sub(from) >= period || r.ended.Sub(r.began) > limit
	}))
}

func (l *runLoad) awaitProgress(t testing.TB) {
	t.Helper()
	from := time.Now()
	harness.Await(t, "20 new runs complete", func() bool { return l.count(from, harness.Timeout, harness.Timeout) >= 20 })
}

// BenchmarkSlowNode measures the time after a fault from which 90% of the offered runs complete within 2 s each.
func BenchmarkSlowNode(b *testing.B) {
	const target, observed, window, limit = 30 * time.Second, 40 * time.Second, 10 * time.Second, 2 * time.Second
	for _, resource := range slowResources {
		for _, role := range []string{"leader", "follower"} {
			b.Run(resource+"/"+role, func(b *testing.B) {
				c := startSlowCluster(b)
				load := startRuns(b, c.Nodes)
				c.slowDown(c.victim(role), resource)
				began := time.Now()
				harness.Wait(b, observed+window+limit)
				percent := func(after time.Duration) float64 {
					return 100 * float64(load.count(began.Add(after), window, limit)) / (runsPerSecond * window.Seconds())
				}
				recovery := observed
				for recovery > 0 && percent(recovery-time.Second) >= 90 {
					recovery -= time.Second
				}
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(recovery.Seconds(), "s-recovery")
				b.ReportMetric(target.Seconds(), "s-target")
				b.ReportMetric(percent(target), "%-at-target")
				if recovery > target {
					b.Logf("target missed: the recovery took at least %v, want at most %v", recovery, target)
				}
			})
		}
	}
}

func TestSlowNode_GoesOnStandbyAndReturnsForQuorum(t *testing.T) {
	c := startSlowCluster(t)
	load, victim := startRuns(t, c.Nodes), c.victim("leader")
	repair := c.slowDown(victim, "disk")
	c.awaitStandby(victim, "disk")
	load.awaitProgress(t)
	victim.Others()[0].Kill()
	victim.AwaitOutput(regexp.MustCompile("leaving standby"))
	repair()
	load.awaitProgress(t)
}

func TestSoakSlowNode_StaysOnStandbyUntilRepaired(t *testing.T) {
	for _, resource := range slowResources {
		for _, role := range []string{"leader", "follower"} {
			t.Run(resource+"/"+role, func(t *testing.T) {
				c := startSlowCluster(t)
				load, victim := startRuns(t, c.Nodes), c.victim(role)
				repair := c.slowDown(victim, resource)
				c.awaitStandby(victim, resource)
				load.awaitProgress(t)
				if got := victim.AwaitOutput(regexp.MustCompile("still too slow|leaving standby"))[0]; got != "still too slow" {
					t.Fatalf("got %q before the repair, want a failed load test", got)
				}
				repair()
				awaitClusterStatus(t, c.URL, "the node has returned", isHealthy)
				if got := strings.Count(c.All[0].Output()+c.All[1].Output()+c.All[2].Output(), "going on standby"); got != 1 {
					t.Errorf("got %d departures, want 1", got)
				}
			})
		}
	}
}

var failoverEvent = regexp.MustCompile(`.*(going on standby|lease expired|NATS connection lost|Stale Connection|Slow Consumer).*`)

// forbidFailovers returns a function that fails the test if a node has logged a failover in the meantime.
func forbidFailovers(t *testing.T, nodes *harness.Nodes) (check func()) {
	t.Helper()
	before := map[*harness.Node]int{}
	for _, n := range nodes.All {
		before[n] = len(n.Output())
	}
	return func() {
		for _, n := range nodes.All {
			if events := failoverEvent.FindAllString(n.Output()[before[n]:], -1); events != nil {
				t.Errorf("%s: got %d events such as %q, want no failover", n.Name, len(events), events[0])
			}
		}
	}
}

func TestSoakSlowDisks_CauseNoFailover(t *testing.T) {
	c := startSlowCluster(t)
	load := startBacklog(t, c.Nodes, 1<<10)
	defer forbidFailovers(t, c.Nodes)()
	for _, n := range c.All {
		c.slowDown(n, "disk")
	}
	load.checkProgress(t)
}

// The test lasts for WAYBILL_SOAK, and at least two minutes.
func TestSoakOverload_CausesNoFailover(t *testing.T) {
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	awaitClusterStatus(t, nodes.URL, "a balanced cluster", isBalanced)
	defer forbidFailovers(t, nodes)()
	for _, n := range nodes.All {
		limitCPU(t, n, 0.2)
	}
	startBacklog(t, nodes, 1_000_000).checkProgress(t)
}

// backlogLoad publishes as fast as possible to all shards, and handles a message whenever more than 200 are stored.
type backlogLoad struct{ handled, failed atomic.Int64 }

func startBacklog(t *testing.T, nodes *harness.Nodes, messageSize int) *backlogLoad {
	t.Helper()
	const backlog, publishers = 200, 32
	ctx, load := t.Context(), new(backlogLoad)
	var published atomic.Int64
	excess := make(chan struct{}, publishers)
	var tasks sync.WaitGroup
	t.Cleanup(tasks.Wait)
	producer, worker, payload := nodes.Connect(), nodes.Connect(), make([]byte, messageSize)
	rand.Read(payload)
	for i := range publishers {
		tasks.Go(func() {
			for queue := client.Queue(harness.ExecutionInShard("bulk", i), "bulk"); ctx.Err() == nil; {
				if _, err := producer.Publish(ctx, queue, payload); err != nil {
					load.failed.Add(1)
				} else if published.Add(1) > backlog {
					select {
					case excess <- struct{}{}:
					case <-ctx.Done():
					}
				}
			}
		})
	}
	harness.Await(t, "the backlog is stored", func() bool { return published.Load() > backlog })
	if _, err := worker.WorkAll(ctx, "bulk", func(context.Context, *client.Delivery) error {
		select {
		case <-excess:
			load.handled.Add(1)
		case <-ctx.Done():
		}
		return nil
	}, client.Concurrency(16)); err != nil {
		t.Fatal(err)
	}
	return load
}

// checkProgress fails the test unless messages are published and handled in every period of 30 s.
func (l *backlogLoad) checkProgress(t *testing.T) {
	t.Helper()
	const period = 30 * time.Second
	for range max(harness.Soak(t), 2*time.Minute) / period {
		harness.Wait(t, period)
		handled, failed := l.handled.Swap(0), l.failed.Swap(0)
		t.Logf("%d messages handled and %d publishes failed in %v", handled, failed, period)
		if handled == 0 {
			t.Errorf("got no handled message in %v, want progress", period)
		}
	}
}
