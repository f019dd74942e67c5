package metrics

import (
	"context"
	"crypto/tls"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

var (
	clusterHealthy = clusterDesc("healthy", "Whether all nodes are online, all replicas are complete, no damage is known and all shards have an owner.")
	tolerance      = clusterDesc("tolerated_failures", "Further nodes that can fail, whichever they are, while every store keeps a majority of current replicas.")
	wrongClocks    = clusterDesc("wrong_clocks", "Separate service instances and external NATS servers whose clocks are more than 5 s from the mesh time.")
	nodeOnline     = clusterDesc("node_online", "Whether the NATS server is running and is neither starting nor stopping.", "node")
	nodeFault      = clusterDesc("node_fault", "Whether the node has a fault of this kind: damage, space, disk, link, slow or clock.", "node", "kind")
	nodeRepaired   = clusterDesc("node_repaired_timestamp_seconds", "Unix time at which the node last set damaged data aside.", "node")
	nodeShards     = clusterDesc("node_leader_shards", "Shards whose stream the node leads, and whose writes it therefore receives.", "node")
	storeHasLeader = clusterDesc("store_has_leader", "Whether the JetStream stream has a leader that responds.", "store")
	replicaCurrent = clusterDesc("replica_current", "Whether the node's copy of the stream is online and up to date.", "node", "store")
	replicaLag     = clusterDesc("replica_lag", "Writes that the node's copy of the stream lacks.", "node", "store")
)

var certificateExpiry = prometheus.NewDesc("waybill_certificate_expiry_timestamp_seconds",
	"Unix time at which a TLS certificate expires: server (for NATS clients), node (between nodes) or gateway (for HTTP).", []string{"node", "certificate"}, nil)

// collectCertificate sends the expiry of the gateway's own certificate to out.
func (c *Collector) collectCertificate(out chan<- prometheus.Metric) {
	if c.TLS == nil || c.TLS.GetCertificate == nil {
		return
	}
	if cert, err := c.TLS.GetCertificate(new(tls.ClientHelloInfo)); err == nil && cert != nil && cert.Leaf != nil {
		out <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, float64(cert.Leaf.NotAfter.Unix()), "", "gateway")
	}
}

func clusterDesc(name, text string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("waybill_cluster_"+name, text, labels, nil)
}

// collectCluster sends the cluster's metrics to out. It omits them if no registry responds.
func (c *Collector) collectCluster(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), gatherTimeout)
	defer cancel()
	s, err := mesh.Call(ctx, c.nc, wire.OpClusterStatus, protocol.Empty{})
	if err != nil {
		c.log.Warn("failed to collect the cluster status", "error", err)
		return
	}
	emitBool := func(desc *prometheus.Desc, isTrue bool, labels ...string) {
		value := 0.0
		if isTrue {
			value = 1
		}
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	emitBool(clusterHealthy, s.Health == wire.HealthOK)
	out <- prometheus.MustNewConstMetric(wrongClocks, prometheus.GaugeValue, float64(len(s.WrongClocks)))
	if s.ToleratedFailures != nil {
		out <- prometheus.MustNewConstMetric(tolerance, prometheus.GaugeValue, float64(*s.ToleratedFailures))
	}
	shards := map[string]int{}
	for i := range s.Stores {
		store := &s.Stores[i]
		shards[store.Leader] += store.Shards
		emitBool(storeHasLeader, store.Leader != "", store.Name)
		for _, r := range store.Replicas {
			emitBool(replicaCurrent, r.State == wire.ReplicaCurrent, r.Node, store.Name)
			out <- prometheus.MustNewConstMetric(replicaLag, prometheus.GaugeValue, float64(r.Lag), r.Node, store.Name)
		}
	}
	for _, n := range s.Nodes {
		emitBool(nodeOnline, n.State == wire.NodeOnline, n.Name)
		out <- prometheus.MustNewConstMetric(nodeShards, prometheus.GaugeValue, float64(shards[n.Name]), n.Name)
		for _, kind := range []wire.FaultKind{wire.FaultDamage, wire.FaultSpace, wire.FaultDisk, wire.FaultLink, wire.FaultSlow, wire.FaultClock} {
			emitBool(nodeFault, n.Fault != nil && n.Fault.Kind == kind, n.Name, string(kind))
		}
		if !n.RepairedAt.IsZero() {
			out <- prometheus.MustNewConstMetric(nodeRepaired, prometheus.GaugeValue, float64(n.RepairedAt.Unix()), n.Name)
		}
		for name, expiry := range n.Certificates {
			out <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, float64(expiry.Unix()), n.Name, name)
		}
	}
}
