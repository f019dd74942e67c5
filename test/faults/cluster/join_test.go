//go:build integration

package cluster_test

import (
	"context"
	"path/filepath"
	"strconv"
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
// have failed, are in progress or wait for a signal.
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
	startSignalRuns(t, c)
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
	runOK(t, nodes.Mesh, "restore", file, "--shards", "5", "--resume")
	nodes.AwaitReady()
	wantRunsInEachState(t, nodes.Connect())
	deregisterWorkers(t, nodes.Mesh)
	f = startSumFleet(t, nodes)
	finishSignalRuns(t, nodes.Connect())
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
		t.Errorf("got the restored runs %v, want running, failed and succeeded ones", states)
	}
}

func emitApproval(_ context.Context, d *client.Delivery) error {
	return d.EmitOn(client.Signal{Name: "approval", Timeout: time.Hour}, "publish", nil)
}

// startSignalRuns starts the run "early", which gets its signal before it waits, and "late", which waits for its signal.
func startSignalRuns(t *testing.T, c *client.Client) {
	for _, id := range []string{"early", "late"} {
		start := client.Start{Input: []client.Message{{To: client.Queue(id, "review")}}, Final: &client.Message{To: client.Queue(id, "publish")}}
		if _, err := c.StartExecution(t.Context(), id, start); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.SignalExecution(t.Context(), "early", "approval", []byte(`"early"`)); err != nil {
		t.Fatal(err)
	}
	harness.Work(t, c, "late", "review", emitApproval)
	harness.Await(t, "the wait for the signal", func() bool {
		status, err := c.ExecutionStatus(t.Context(), "late")
		return err == nil && len(status.Signals) == 1
	})
}

// finishSignalRuns checks that each run of startSignalRuns returns the value of its signal.
func finishSignalRuns(t *testing.T, c *client.Client) {
	harness.Work(t, c, "early", "review", emitApproval)
	if _, err := c.SignalExecution(t.Context(), "late", "approval", []byte(`"late"`)); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"early", "late"} {
		harness.Work(t, c, id, "publish", func(ctx context.Context, d *client.Delivery) error {
			for result, err := range d.Results(ctx) {
				if err != nil {
					return err
				}
				d.SetResult(result.Data)
			}
			return nil
		})
		if got, err := c.WaitExecutionResult(meshtest.Context(t), id); string(got) != strconv.Quote(id) || err != nil {
			t.Errorf("%s: got %s and %v, want the value of its signal", id, got, err)
		}
	}
}
