//go:build integration

package cluster_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	sumRuns = 100
	sumWave = sumRuns / 4
)

func startSumFleet(t *testing.T, nodes *harness.Nodes) *harness.SumFleet {
	nodes.AwaitReplicated()
	nodes.Delay(2 * time.Millisecond)
	return harness.StartSumFleet(t, nodes.Mesh)
}

// All runs finish twice: on the original cluster, and on one that is restored from a backup of runs that have succeeded,
// have failed or are in progress.
func TestJoins_GiveExactSumsAcrossKillsAndResharding(t *testing.T) {
	nodes, file := harness.StartNodes(t, harness.NodeOptions{Proxied: true}), filepath.Join(t.TempDir(), "backup")
	f := startSumFleet(t, nodes)
	for _, n := range nodes.All {
		f.StartRuns(sumWave)
		f.AwaitHandler("split").Kill()
		f.AwaitHandler("add").Kill()
		n.Kill()
		nodes.Queues("") // returns once the other nodes own all shards
		n.Restart()
		nodes.AwaitReplicated()
		f.StartWorker("split")
		f.StartWorker("add")
	}
	c := nodes.Connect()
	for run := range harness.SumVariants { // the backup must have runs with each outcome
		if _, err := c.WaitExecution(meshtest.Context(t), harness.SumExecution(run)); err != nil {
			t.Fatal(err)
		}
	}
	f.StartRuns(sumWave)
	f.AwaitHandler("add")
	runOK(t, nodes.Mesh, "backup", file)
	f.CheckSums()
	nodes.Balanced()
	for _, w := range f.Workers {
		w.Kill()
	}
	for _, n := range nodes.All {
		n.Kill()
	}

	nodes = startAwaitingRestore(t, harness.NodeOptions{Proxied: true})
	runOK(t, nodes.Mesh, "restore", file, "--shards", "5")
	nodes.AwaitReady()
	wantRunsInEachState(t, nodes.Connect())
	deregisterWorkers(t, nodes.Mesh)
	f = startSumFleet(t, nodes)
	f.StartRuns(sumRuns) // must have no effect
	f.CheckSums()
	nodes.Balanced()
}

// wantRunsInEachState fails the test if the backup was too early or too late to be a test of resharding.
func wantRunsInEachState(t *testing.T, c *client.Client) {
	states := map[protocol.ExecutionState]int{}
	for run := range sumRuns {
		status, err := c.ExecutionStatus(t.Context(), harness.SumExecution(run))
		if err != nil {
			t.Fatalf("restored run %d: %v", run, err)
		}
		states[status.State]++
	}
	t.Logf("restored runs: %v", states)
	if states[protocol.ExecutionRunning] == 0 || states[protocol.ExecutionFailed] == 0 || states[protocol.ExecutionSucceeded] == 0 {
		t.Errorf("got the restored runs %v, want closed, failed and succeeded ones", states)
	}
}
