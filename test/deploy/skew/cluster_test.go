//go:build integration

package skew_test

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestCluster_UpgradesAndRollsBack(t *testing.T) {
	t.Parallel()
	old, next := harness.Baseline(t), buildUnderTest(t)
	next.Binary(t) // compile before the load starts
	nodes := harness.StartNodes(t, harness.NodeOptions{Configure: func(n *harness.Node) { n.Build = old }})
	nodes.RequireVersions()
	workload := harness.StartMixedWorkload(t, nodes.Mesh, rate, old, next)
	gateway := newGatewayProbe(t, old, nodes.URL)
	check := func() {
		workload.Exercise()
		gateway.check(nodes.HTTP)
		for _, cli := range []*harness.Build{old, next} {
			harness.Await(t, "CLI "+cli.Version+" reports a healthy cluster", func() bool { return cli.Run(t, nodes.URL, "cluster", "status").Code == 0 })
		}
	}
	check()
	t.Log("upgrade")
	nodes.Roll(next, check)
	t.Log("rollback")
	nodes.Roll(old, check)
	workload.Finish()
}

// The cluster is upgraded, rolled back, upgraded again and finalized.
// Each step begins while executions have running handlers, ready messages and retries.
func TestCluster_UpgradesRollsBackAndFinalizesUnderPipelines(t *testing.T) {
	t.Parallel()
	old, next := harness.Baseline(t), buildUnderTest(t)
	old.Binary(t) // compile before the load starts
	next.Binary(t)
	nodes := harness.StartNodes(t, harness.NodeOptions{Configure: func(n *harness.Node) { n.Build = old }})
	nodes.AwaitReplicated()
	roll := func(builds ...*harness.Build) (steps []func()) {
		for _, b := range builds {
			for _, n := range nodes.All {
				steps = append(steps, func() { n.Replace(b) })
			}
		}
		return steps
	}
	finalize := func() {
		run(t, next, nodes.URL, "mesh", "upgrade", "finalize")
		awaitLevel(t, nodes, int(format.Newest))
	}
	harness.RunPipeline(t, nodes.Mesh, append(roll(next, old, next), finalize)...)

	sums := harness.StartSumFleet(t, nodes.Mesh)
	sums.StartRuns(harness.SumVariants)
	sums.CheckSums()
	nodes.Balanced()
}

// A node of each version crashes while its version has the majority, and while it has the minority.
func TestCluster_SurvivesCrashesDuringUpgrade(t *testing.T) {
	old, next := harness.Baseline(t), buildUnderTest(t)
	old.Binary(t) // compile before the load starts
	next.Binary(t)
	nodes := harness.StartNodes(t, harness.NodeOptions{Configure: func(n *harness.Node) { n.Build = old }})
	nodes.AwaitReplicated()
	crash := func(n *harness.Node) func() {
		return func() {
			n.Kill()
			nodes.Queues("") // returns once the other nodes own all shards
			n.Restart()
			nodes.AwaitReplicated()
		}
	}
	var steps []func()
	for _, n := range nodes.All[:2] {
		steps = append(steps, func() { n.Replace(next) }, crash(n), crash(nodes.All[2]))
	}
	harness.RunPipeline(t, nodes.Mesh, steps...)
	nodes.Balanced()
}
