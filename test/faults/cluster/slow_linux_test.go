//go:build integration

package cluster_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// awaitStandby waits until the status names the slow resource of n, and the other nodes serve all shards.
func (c *faultyCluster) awaitStandby(n *host, resource string) {
	c.t.Helper()
	want := fmt.Sprintf("node %s is on standby: its %s is slow", n.Name, resource)
	awaitClusterStatus(c.t, n.Others()[0].URL, want, func(s *wire.ClusterStatus) bool {
		return len(s.Problems) == 1 && strings.HasPrefix(s.Problems[0], want)
	})
}

func TestSlowNode_GoesOnStandbyAndReturnsForQuorum(t *testing.T) {
	c := startFaultyCluster(t)
	load, victim := startRuns(t, c.Nodes), c.victim("leader")
	repair := slowDisk.inject(victim)
	c.awaitStandby(victim, "disk")
	load.awaitProgress()
	victim.Others()[0].Kill()
	victim.AwaitOutput(regexp.MustCompile("leaving standby"))
	repair()
	load.awaitProgress()
}

func TestSlowNode_LeavesFiveNodesWhileAnotherIsDead(t *testing.T) {
	c := startFaultyNodes(t, harness.NodeOptions{Count: 5, Args: []string{"--replicas", "5"}})
	load, victim := startRuns(t, c.Nodes), c.victim("leader")
	others := victim.Others()
	others[0].Kill()
	repair := slowDisk.inject(victim)
	defer repair()
	victim.AwaitOutput(regexp.MustCompile("node is on standby.*its disk is slow"))
	load.awaitProgress()
	if strings.Contains(victim.Output(), "leaving standby") {
		t.Error("the slow node returned although three of five nodes are healthy")
	}
	others[1].Kill()
	victim.AwaitOutput(regexp.MustCompile("leaving standby"))
	repair()
	load.awaitProgress()
}

// A soak run draws one of the resources, or more if its duration allows.
func TestSoakSlowNode_StaysOnStandbyUntilRepaired(t *testing.T) {
	faults, resources := []nodeFault{slowDisk, slowLink, slowCPU}, []string{"disk", "link", "CPU"}
	random := harness.Random(t)
	first := random.IntN(len(faults))
	for round := range harness.Rounds(t, len(faults), 1) {
		fault, resource := faults[(first+round)%len(faults)], resources[(first+round)%len(faults)]
		t.Run(resource, func(t *testing.T) {
			c := startFaultyCluster(t)
			startRuns(t, c.Nodes)
			victim := c.victim(roles[random.IntN(len(roles))])
			repair := fault.inject(victim)
			c.awaitStandby(victim, resource)
			if got := victim.AwaitOutput(regexp.MustCompile("failed its load test|leaving standby"))[0]; got != "failed its load test" {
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
	c := startFaultyCluster(t)
	load := startBacklog(t, c.Nodes, 1<<10)
	defer forbidFailovers(t, c.Nodes)()
	for _, h := range c.hosts {
		slowDisk.inject(h)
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
