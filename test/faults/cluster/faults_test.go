//go:build integration

package cluster_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	// Rates in messages per second. Tests that run in parallel use the lower one.
	workloadRate, lightRate = 150, 50
	// soakFaults is the number of faults in one run of `make soak-cluster`.
	soakFaults = 50
	// beyondDedupWindow is long enough for the ledgers to forget a deduplication ID. They expire IDs
	// in steps of 10 s.
	beyondDedupWindow = protocol.DedupWindow + 15*time.Second
)

// faultRun applies faults to a cluster that carries a workload.
type faultRun struct {
	t        *testing.T
	nodes    *harness.Nodes
	workload *harness.Workload
	random   *rand.Rand
}

// fault is a failure of one node. Its function injects the failure and repairs it.
type fault struct {
	name  string
	apply func(r *faultRun, victim *harness.Node)
}

var faults = []fault{
	{"kill -9", (*faultRun).kill},
	{"freeze", (*faultRun).freeze},
	{"partition", (*faultRun).partition},
	{"one-way partition", (*faultRun).partitionOneWay},
	{"partition from one peer", (*faultRun).partitionFromPeer},
	{"disk wipe", (*faultRun).wipe},
	{"planned restart", (*faultRun).restart},
}

// This test is the cluster's smoke test in CI, so it makes no random choices.
func TestLeaderKill_KeepsGuarantees(t *testing.T) {
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	leader := nodes.ConcentrateLeaders()
	workload := harness.StartWorkload(t, nodes.Mesh, lightRate)
	workload.Progress()
	nodes.AwaitReplicated()
	leader.Kill()
	workload.Exercise()
	leader.Start()
	nodes.AwaitReplicated()
	workload.Progress()
	workload.Finish()
}

// A frozen node's sockets hold publishes that the clients have since sent to other nodes. When it
// resumes, the mesh has forgotten their deduplication IDs.
//
// The test precedes TestRandomFaults_KeepGuarantees, which runs while the window passes.
func TestFrozenNode_StoresNothingTwiceAfterDedupWindow(t *testing.T) {
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	workload := harness.StartWorkload(t, nodes.Mesh, lightRate/3)
	workload.Progress()
	victim := nodes.All[0]
	batcher := harness.Connect(t, victim.URL)
	want := publishFrames(t, batcher)
	victim.Freeze()
	want += publishFrames(t, batcher)
	workload.Progress()
	resent := time.Now()
	t.Parallel()
	harness.Wait(t, beyondDedupWindow-time.Since(resent))
	victim.Thaw()
	nodes.AwaitReplicated()
	workload.Progress()
	var got int64
	for _, q := range nodes.Queues(framesExecution + "-*") {
		got += q.Ready
	}
	if got != want {
		t.Errorf("got %d stored messages from publish frames, want %d", got, want)
	}
	cancelInAllShards(t, nodes.Mesh, framesExecution)
	workload.Finish()
}

const framesExecution = "frames"

// publishFrames publishes a batch that is large enough for the SDK to use publish frames, and returns its
// size. harness.Workload sends one publish at a time to each queue, so it fills no frames.
func publishFrames(t *testing.T, c *client.Client) int64 {
	t.Helper()
	const queues, perQueue = 16, 16
	batch := make([]client.Message, queues*perQueue)
	for i := range batch {
		batch[i].To = client.Queue(harness.ExecutionInShard(framesExecution, i/perQueue), "r")
	}
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	if _, err := c.PublishMany(ctx, batch); err != nil {
		t.Fatalf("PublishMany: %v", err)
	}
	return int64(len(batch))
}

// An ordinary run applies each fault once. The seed determines the order of the faults, their victims
// and their variants, but not the timing of the processes.
func TestRandomFaults_KeepGuarantees(t *testing.T) {
	r := &faultRun{t: t, random: harness.Random(t), nodes: harness.StartNodes(t, harness.NodeOptions{Proxied: true})}
	r.workload = harness.StartWorkload(t, r.nodes.Mesh, workloadRate)
	r.workload.Progress()
	var order []int
	for round := range harness.Rounds(t, len(faults), soakFaults) {
		if round%len(faults) == 0 {
			order = r.random.Perm(len(faults))
		}
		r.apply(round, faults[order[round%len(faults)]])
		if round%soakFaults == soakFaults/2 {
			r.apply(round, fault{"freeze beyond the deduplication window", (*faultRun).freezeLong})
		}
	}
	r.workload.Finish()
}

// apply applies a fault to a random node and waits until the cluster can tolerate the next one.
func (r *faultRun) apply(round int, f fault) {
	victim := r.nodes.All[r.random.IntN(len(r.nodes.All))]
	harness.Wait(r.t, r.upTo(500*time.Millisecond))
	began := time.Now()
	r.t.Logf("%s fault %d: %s of %s", began.Format(time.TimeOnly), round+1, f.name, victim.Name)
	f.apply(r, victim)
	repaired := time.Now()
	r.nodes.AwaitReplicated()
	replicated := time.Now()
	r.workload.Progress()
	r.t.Logf("the fault lasted %.1f s, replication %.1f s and progress %.1f s",
		repaired.Sub(began).Seconds(), replicated.Sub(repaired).Seconds(), time.Since(replicated).Seconds())
}

func (r *faultRun) upTo(d time.Duration) time.Duration {
	return time.Duration(r.random.Int64N(int64(d)))
}

func (r *faultRun) coin() bool { return r.random.IntN(2) == 0 }

// hold lets a fault last until the other nodes have taken over. In a soak run, every second fault
// ends at a random time instead, which may be in the middle of the failover.
func (r *faultRun) hold() {
	if harness.Soak(r.t) > 0 && r.coin() {
		harness.Wait(r.t, r.upTo(10*time.Second))
		return
	}
	r.workload.Progress()
}

func (r *faultRun) kill(n *harness.Node) {
	n.Kill()
	r.hold()
	n.Start()
}

// wipe is safe because apply has waited until all replicas are current.
func (r *faultRun) wipe(n *harness.Node) {
	n.Wipe()
	r.hold()
	n.Start()
}

func (r *faultRun) restart(n *harness.Node) {
	n.Stop()
	r.hold()
	n.Start()
}

func (r *faultRun) freeze(n *harness.Node) {
	n.Freeze()
	r.hold()
	n.Thaw()
}

func (r *faultRun) freezeLong(n *harness.Node) {
	n.Freeze()
	harness.Wait(r.t, beyondDedupWindow)
	r.workload.Progress()
	n.Thaw()
}

func (r *faultRun) partition(n *harness.Node) {
	n.Isolate()
	if r.coin() {
		r.t.Log("clients are cut off too")
		n.BlockClients()
	}
	r.hold()
	r.nodes.Heal()
}

func (r *faultRun) partitionOneWay(n *harness.Node) {
	if r.coin() {
		r.t.Log("the node cannot send")
		n.Block(n.Others()...)
	} else {
		r.t.Log("the node cannot receive")
		for _, peer := range n.Others() {
			peer.Block(n)
		}
	}
	r.hold()
	r.nodes.Heal()
}

// partitionFromPeer breaks one link, so that both of its ends keep a quorum. NATS does not relay
// messages through the third node. Clients at one end therefore cannot reach shards at the other, and
// their publishes may fail.
func (r *faultRun) partitionFromPeer(n *harness.Node) {
	peer := n.Others()[r.random.IntN(len(n.Others()))]
	r.workload.TolerateErrors(func() {
		n.Block(peer)
		if r.coin() {
			peer.Block(n)
		}
		harness.Wait(r.t, 5*time.Second+r.upTo(5*time.Second+min(harness.Soak(r.t), 15*time.Second)))
		r.nodes.Heal()
	})
}

// A confirmed publish would also reveal a route that bypasses the proxies.
func TestMinorityPartition_ConfirmsNoPublish(t *testing.T) {
	t.Parallel()
	nodes := harness.StartNodes(t, harness.NodeOptions{Proxied: true})
	workload := harness.StartWorkload(t, nodes.Mesh, lightRate)
	victim := nodes.All[0]
	probe := newPublishProbe(t, victim)
	workload.Progress()

	victim.Isolate()
	probe.wantFailure() // the node still owns shards and leads streams
	workload.Progress()
	probe.wantFailure()

	nodes.Heal()
	nodes.AwaitReplicated()
	workload.Progress()
	probe.purge(nodes.Mesh)
	workload.Finish()
}

func TestQuorumLoss_FailsPublishesAndRecovers(t *testing.T) {
	t.Parallel()
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	workload := harness.StartWorkload(t, nodes.Mesh, lightRate)
	probe := newPublishProbe(t, nodes.All[0])
	workload.Progress()

	workload.TolerateErrors(func() {
		nodes.All[1].Kill()
		nodes.All[2].Kill()
		harness.Await(t, "every publish error names the missing quorum", probe.wantFailure)
		nodes.All[1].Start() // the third node stays down
	})
	probe.purge(nodes.Mesh)
	workload.Finish()
}

// The services are separate programs, two of each, on a cluster of NATS servers.
func TestSeparateServices_SurviveNATSServerFaults(t *testing.T) {
	t.Parallel()
	servers := harness.StartNodes(t, harness.NodeOptions{NATSOnly: true})
	services := harness.StartExternal(t, servers.URL, map[string]int{"router": 2, "retry": 2, "dlq": 2, "registry": 2})
	r := &faultRun{t: t, random: harness.Random(t), nodes: servers, workload: harness.StartWorkload(t, services.Mesh, lightRate)}
	r.workload.Progress()
	for round := range harness.Rounds(t, 2, 10) {
		r.apply(round, []fault{{"freeze", (*faultRun).freeze}, {"kill -9", (*faultRun).kill}}[round%2])
	}
	services.AwaitReady()
	r.workload.Finish()
	for _, i := range services.Instances() {
		if i.Ended() {
			t.Errorf("%s has exited", i.Name)
		}
	}
}

// publishProbe is a client that stays with one node and publishes to queues on all shards.
type publishProbe struct {
	t      *testing.T
	client *client.Client
}

const (
	probeExecution = "probe"
	probeQueues    = 64
)

// newPublishProbe returns a probe whose publishes have been confirmed once.
func newPublishProbe(t *testing.T, n *harness.Node) *publishProbe {
	t.Helper()
	p := &publishProbe{t, harness.Connect(t, n.URL, client.NATS(nats.IgnoreDiscoveredServers()))}
	if err := errors.Join(p.publish(harness.Timeout)...); err != nil {
		t.Fatal(err)
	}
	return p
}

// publish publishes to all queues at once and returns the error for each.
func (p *publishProbe) publish(timeout time.Duration) []error {
	ctx, cancel := context.WithTimeout(p.t.Context(), timeout)
	defer cancel()
	errs := make([]error, probeQueues)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			_, errs[i] = p.client.Publish(ctx, client.Queue(harness.ExecutionInShard(probeExecution, i), "q"+strconv.Itoa(i)), nil)
		})
	}
	wg.Wait()
	return errs
}

// wantFailure fails the test unless all publishes fail with UNAVAILABLE or TIMEOUT. It reports
// whether all errors name the missing quorum as the cause.
func (p *publishProbe) wantFailure() (explained bool) {
	p.t.Helper()
	explained = true
	for _, err := range p.publish(2 * time.Second) {
		code := protocol.CodeOf(err)
		if code != protocol.CodeUnavailable && code != protocol.CodeTimeout {
			p.t.Fatalf("publish without a quorum: got error %v, want UNAVAILABLE or TIMEOUT", err)
		}
		explained = explained && strings.Contains(err.Error(), "no quorum")
	}
	return explained
}

// purge deletes the probe's messages, which no worker handles.
func (p *publishProbe) purge(m *harness.Mesh) {
	p.t.Helper()
	cancelInAllShards(p.t, m, probeExecution)
}

// cancelInAllShards cancels the executions that harness.ExecutionInShard returns for a prefix.
func cancelInAllShards(t *testing.T, m *harness.Mesh, prefix string) {
	t.Helper()
	for shard := range harness.RouterShards {
		execution := harness.ExecutionInShard(prefix, shard)
		harness.Await(t, execution+" is cancelled", func() bool {
			_, err := m.TryClose(execution, true)
			return err == nil
		})
	}
}
