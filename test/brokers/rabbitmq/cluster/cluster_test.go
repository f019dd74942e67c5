//go:build integration

// Package cluster_test tests a mesh against a RabbitMQ cluster of three nodes. Only `make soak` runs it.
package cluster_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// The router moves to the next address after each fault, so every fault hits the node that it uses.
func TestNodeFaults_LoseNothingAndKeepOrder(t *testing.T) {
	const nodes, clients, rate = 3, 3, 150
	cluster := live.StartRabbitMQCluster(t, nodes)
	mesh := harness.Start(t, harness.OnRabbitMQ(t, cluster.URL())...)
	w := harness.StartBrokerWorkload(t, mesh, rate, clients)
	w.Exercise()
	awaitReplicated(t, cluster)

	// fault requires new messages, retries and redrives to complete while the node is down, and again afterwards.
	fault := func(name string, node int, begin, end func(testing.TB)) {
		w.TolerateErrors(func() {
			start := time.Now()
			begin(t)
			w.Progress()
			t.Logf("%s node %d: progress after %v", name, node+1, time.Since(start).Round(time.Second))
			w.Exercise()
			end(t)
			awaitReplicated(t, cluster)
			w.Exercise()
		})
	}
	for i, node := range cluster {
		fault("killed", i, node.Kill, node.Start)
	}
	for i, node := range cluster {
		fault("froze", i, node.Pause, node.Resume)
	}
	w.Finish()
}

// awaitReplicated waits until every node reports that each quorum queue has a running replica on all nodes.
func awaitReplicated(t *testing.T, cluster live.RabbitMQCluster) {
	t.Helper()
	for _, node := range cluster {
		harness.Await(t, "all replicas to be online", func() bool {
			var queues []struct {
				Durable bool
				Online  []string
			}
			node.Admin(t, http.MethodGet, "/api/queues", nil, &queues)
			for _, q := range queues {
				if q.Durable && len(q.Online) != len(cluster) {
					return false
				}
			}
			return len(queues) > 0
		})
	}
}
