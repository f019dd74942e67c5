//go:build integration

package cluster_test

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// The victim leads the meta group and the buckets, and every client knows only its address.
func TestFailover_SDKHidesNodeFailure(t *testing.T) { //nolint:tparallel // its clusters must not compete for CPU with those of other tests
	t.Run("embedded node is partitioned", func(t *testing.T) {
		t.Parallel()
		checkFailureIsHidden(t, harness.StartNodes(t, harness.NodeOptions{Proxied: true}), (*harness.Node).Isolate)
	})
	t.Run("external NATS node hangs", func(t *testing.T) {
		t.Parallel()
		nodes := harness.StartNodes(t, harness.NodeOptions{NATSOnly: true})
		harness.StartExternal(t, nodes.URL, nil)
		checkFailureIsHidden(t, nodes, (*harness.Node).Freeze)
	})
}

func checkFailureIsHidden(t *testing.T, nodes *harness.Nodes, fail func(*harness.Node)) {
	t.Helper()
	victim := nodes.ConcentrateLeaders()
	meter, c := harness.StartStallMeter(t, victim.URL, harness.Timeout), harness.Connect(t, victim.URL)
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	nc, err := mesh.Connect(ctx, mesh.ConnectOptions{URL: victim.URL, Timeout: harness.Timeout})
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	fail(victim)

	// A listing may report missing shards, but it must not wait for a reply that was lost.
	var listings sync.WaitGroup
	defer listings.Wait()
	for name, list := range map[string]func() error{
		"queues":  func() error { _, err := admin.AllQueues(ctx, nc, nil); return err },
		"workers": func() error { _, err := mesh.Call(ctx, nc, wire.OpWorkers, wire.WorkersRequest{}); return err },
	} {
		listings.Go(func() {
			if err := list(); err != nil && strings.Contains(err.Error(), "request on wb.") && protocol.CodeOf(err) == protocol.CodeTimeout {
				t.Errorf("listing the %s during the failover: got %v, want a reply", name, err)
			}
		})
	}
	received := make(chan struct{}, 1)
	_, err = c.Observe(ctx, "news", func(context.Context, *client.Delivery) error {
		select {
		case received <- struct{}{}:
		default:
		}
		return nil
	})
	if err != nil {
		t.Fatalf("Observe during the failover: %v", err)
	}
	if _, err := c.Publish(ctx, client.Topic("news"), nil); err != nil {
		t.Fatalf("Publish during the failover: %v", err)
	}
	harness.Receive(t, "the new observer's delivery", received)
	if got := meter.Take().Problems; len(got) > 0 {
		t.Errorf("got problems %q, want none", got)
	}
}

func TestFailover_WithoutQuorumPublishNamesCauseAndMeshRecovers(t *testing.T) {
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	survivor, checkRedrive := startRedriveToPausedQueue(t, nodes)
	c := harness.Connect(t, survivor.URL)
	publish := func(c *client.Client) error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := c.Publish(ctx, client.Queue("run", "quorum"), nil)
		return err
	}
	for _, n := range survivor.Others() {
		n.Kill()
	}
	// A new client never saw the other nodes, so it must learn the cause from the router.
	for _, c := range []*client.Client{c, harness.Connect(t, survivor.URL)} {
		harness.Await(t, "a publish error that names the missing quorum", func() bool {
			err := publish(c)
			if code := protocol.CodeOf(err); code != protocol.CodeTimeout && code != protocol.CodeUnavailable {
				t.Fatalf("got %v without a quorum, want TIMEOUT or UNAVAILABLE", err)
			}
			return strings.Contains(err.Error(), "no quorum") && strings.Contains(err.Error(), " stored")
		})
	}
	survivor.Others()[0].Start()
	harness.Await(t, "a confirmed publish", func() bool { return publish(c) == nil })
	if survivor.Ended() {
		t.Error("the surviving node exited")
	}
	checkRedrive()
}

// startRedriveToPausedQueue starts a rate-limited redrive to a paused queue. It returns a node that owns
// neither the task nor the queue, and a function that waits for the task and checks the queue.
func startRedriveToPausedQueue(t *testing.T, nodes *harness.Nodes) (bystander *harness.Node, check func()) {
	t.Helper()
	const queue, n = "/queue/run/paused", 10
	createDeadLetters(t, nodes.Mesh, "run", "paused", n)
	awaitCommand(t, nodes.Mesh, harness.ExitOK, "paused", "queue", "pause", queue)
	shards := []string{"dlq-00", shardhost.NewRouterShards(16).ForQueue(queue)}
	others := slices.Clone(nodes.All)
	for _, i := range awaitClusterStatus(t, nodes.URL, "a healthy cluster", isHealthy).Instances {
		if slices.Contains(i.Shards, shards[0]) || slices.Contains(i.Shards, shards[1]) {
			others = slices.DeleteFunc(others, func(n *harness.Node) bool { return n.Name == i.Instance })
		}
	}
	if len(others) == 0 { // a shard moved while the instances were replying
		others = nodes.All
	}
	awaitCommand(t, nodes.Mesh, harness.ExitOK, "", "dlq", "redrive", queue, "--rate", "5", "--detach")
	return others[0], func() {
		t.Helper()
		awaitCommand(t, nodes.Mesh, harness.ExitOK, `redrive +completed`, "task", "ls")
		harness.Await(t, "each dead letter to be ready once", func() bool {
			q := nodes.Queue("run", "paused")
			return q.Ready == n && q.Dead+q.InHandover == 0
		})
		awaitCommand(t, nodes.Mesh, harness.ExitOK, `"paused": true`, "--json", "queue", "peek", queue)
	}
}

// This test keeps all cores busy for ten minutes, so only `make soak-overload` runs it.
func TestSoakFailover_NoneUnderCPUSaturation(t *testing.T) {
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	meter := harness.StartStallMeter(t, nodes.URL, harness.Timeout)
	var before []int
	for _, n := range nodes.All {
		before = append(before, len(n.Output()))
	}
	saturateCPU(t.Context(), 10*time.Minute)
	stalls := meter.Take()
	t.Logf("longest stalls: publish %v, delivery %v", stalls.Publish, stalls.Delivery)
	if len(stalls.Problems) > 0 || stalls.Repeats > 0 {
		t.Errorf("got %d repeated deliveries and problems %q, want none", stalls.Repeats, stalls.Problems)
	}
	for i, n := range nodes.All {
		for _, event := range []string{"lease expired", "NATS connection lost", "Stale Connection"} {
			if strings.Contains(n.Output()[before[i]:], event) {
				t.Errorf("%s logged %q, want no failover", n.Name, event)
			}
		}
	}
}

// saturateCPU keeps every core busy for d.
func saturateCPU(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	var spinners sync.WaitGroup
	for range runtime.NumCPU() {
		spinners.Go(func() {
			for ctx.Err() == nil {
				continue
			}
		})
	}
	spinners.Wait()
}
