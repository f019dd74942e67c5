//go:build integration

package cluster_test

import (
	"testing"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestPipeline_RunsExactlyOnceAcrossNodeKills(t *testing.T) {
	nodes := harness.StartNodes(t, harness.NodeOptions{})
	nodes.AwaitReplicated()
	kills := make([]func(), len(nodes.All))
	for i, n := range nodes.All {
		kills[i] = func() {
			n.Kill()
			nodes.Queues("") // returns once the other nodes own all shards
			n.Restart()
			nodes.AwaitReplicated()
		}
	}
	harness.RunPipeline(t, nodes.Mesh, kills...)
	nodes.Balanced()
}
