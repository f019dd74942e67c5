//go:build integration

package recovery_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/test/harness"
)

// BenchmarkStall measures the longest stall that SDK clients with default settings see when one part of
// a three-node cluster fails. The victim leads the meta group and the lease and registry buckets, and
// both clients are connected to it. With "embedded" it also owns a third of the shards. With "external",
// two instances of each service run as separate processes. "rolling-upgrade" instead restarts all three
// nodes in turn, from the baseline release to the working tree.
func BenchmarkStall(b *testing.B) {
	type node = harness.Node
	for _, c := range []struct {
		name string
		fail func(*node)
	}{
		{"planned-restart", (*node).Restart},
		{"node-crash", (*node).Kill},
		{"node-hang", (*node).Freeze},
		{"partition", (*node).Isolate},
		{"broken-link", func(n *node) {
			peer := n.Others()[0]
			n.Block(peer)
			peer.Block(n)
		}},
		{"partition-outbound", func(n *node) { n.Block(n.Others()...) }},
		{"partition-inbound", func(n *node) {
			for _, peer := range n.Others() {
				peer.Block(n)
			}
		}},
	} {
		for _, deployment := range []string{"embedded", "external"} {
			b.Run(deployment+"/"+c.name, func(b *testing.B) {
				measureStall(b, func(t testing.TB) (string, func()) {
					nodes := harness.StartNodes(t, harness.NodeOptions{Proxied: true, NATSOnly: deployment == "external"})
					if deployment == "external" {
						harness.StartExternal(t, nodes.URL, map[string]int{"router": 2, "retry": 2, "dlq": 2, "registry": 2})
					}
					victim := nodes.ConcentrateLeaders()
					return victim.URL, func() { c.fail(victim) }
				})
			})
		}
	}
	b.Run("embedded/rolling-upgrade", func(b *testing.B) {
		measureStall(b, func(t testing.TB) (string, func()) {
			harness.Binary(t) // compiling during the measurement would distort it
			nodes := harness.StartNodes(t, harness.NodeOptions{Configure: func(n *node) { n.Build = harness.Baseline(t) }})
			return nodes.URL, func() { nodes.Roll(harness.Current, func() {}) }
		})
	})
	b.Run("external/service-crash", func(b *testing.B) {
		measureStall(b, func(t testing.TB) (string, func()) {
			nodes := harness.StartNodes(t, harness.NodeOptions{NATSOnly: true})
			return nodes.URL, harness.StartExternal(t, nodes.URL, map[string]int{"router": 2}).Instance("router-1").Kill
		})
	})
}

// BenchmarkStallBehindBalancer is like BenchmarkStall for clients that reach the nodes only through HAProxy.
func BenchmarkStallBehindBalancer(b *testing.B) {
	measure := func(b *testing.B, fail func(*harness.Node)) {
		measureStall(b, func(t testing.TB) (string, func()) {
			nodes, balancer := harness.StartBalancedNodes(t)
			victim := nodes.ConcentrateLeaders()
			unpin := balancer.Pin(victim)
			return balancer.URL, func() {
				unpin()
				fail(victim)
			}
		})
	}
	b.Run("planned-restart", func(b *testing.B) { measure(b, (*harness.Node).Restart) })
	b.Run("partition", func(b *testing.B) { measure(b, (*harness.Node).Isolate) })
}

// measureStall injects one fault into a new cluster. Use -count to repeat it. start returns the URL for
// the clients and the function that injects the fault.
func measureStall(b *testing.B, start func(testing.TB) (url string, fail func())) {
	url, fail := start(b)
	meter := harness.StartStallMeter(b, url, 0)
	fail()
	harness.Wait(b, lease.DefaultTTL+time.Second) // shards keep working until their leases run out
	stalls := meter.Take()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(stalls.Publish.Seconds(), "s-publish")
	b.ReportMetric(stalls.Delivery.Seconds(), "s-delivery")
	if len(stalls.Problems) > 0 || stalls.Repeats > 0 {
		b.Logf("the clients noticed the fault: %d repeated deliveries, problems: %q", stalls.Repeats, stalls.Problems)
	}
}
