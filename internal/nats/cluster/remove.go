package cluster

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// removeTimeout limits the wait for JetStream to commit a removal.
const removeTimeout = 10 * time.Second

// Remove permanently removes an offline node from a cluster that Waybill runs. JetStream then copies
// the node's replicas to other nodes in the background.
//
// It returns NOT_FOUND for an unknown node, UNSUPPORTED on an external cluster, UNAVAILABLE without
// a quorum or if a connected node does not respond, and CONFLICT if the node is running or too few nodes
// would remain.
func (i *Inspector) Remove(ctx context.Context, q wire.NodeRemoveRequest) (protocol.Empty, error) {
	o := i.observe(ctx, false)
	s := o.status()
	if err := cmp.Or(checkRemoval(&s, q.Node), checkReports(o.agents, q.Node)); err != nil {
		return protocol.Empty{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	return mesh.Request[protocol.Empty](ctx, i.nc, subjectEvict, q)
}

// checkReports returns UNAVAILABLE if a connected node has not reported, because its replicas are unknown.
func checkReports(reports []report, name string) error {
	if !isReportMissing(reports) {
		return nil
	}
	return protocol.Errorf(protocol.CodeUnavailable, "cannot remove node %s, which may still be running: a connected node did not respond in time; repeat the command", name)
}

// checkRemoval returns the reason why the named node must not be removed, or nil.
func checkRemoval(s *wire.ClusterStatus, name string) error {
	if name == "" {
		return protocol.Errorf(protocol.CodeInvalidArgs, "no node was named: `waybill cluster status` lists the nodes")
	}
	if s.External {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot remove node %.64q from an external NATS cluster: "+
			"stop the server, then run `nats server cluster peer-remove` with the system account", name)
	}
	names := make([]string, len(s.Nodes))
	for n, node := range s.Nodes {
		names[n] = node.Name
	}
	at, replicas, running := slices.Index(names, name), 0, countRunning(s.Nodes)
	for n := range s.Stores {
		replicas = max(replicas, s.Stores[n].WantReplicas)
	}
	switch {
	case at < 0:
		return protocol.Errorf(protocol.CodeNotFound, "the cluster has no node %.64q: its nodes are %s", name, strings.Join(names, ", "))
	case len(names) <= replicas:
		return protocol.Errorf(protocol.CodeConflict, "cannot remove node %s: %d nodes would remain for %d replicas; "+
			"add a node first, or replace %s by starting a node with the same name on a new disk, once `waybill cluster verify` finds no problem on the other nodes", name, len(names)-1, replicas, name)
	case s.Nodes[at].State != wire.NodeOffline:
		return protocol.Errorf(protocol.CodeConflict, "cannot remove node %s, which is still running: stop it with SIGTERM, then repeat the command", name)
	case running < quorum(len(names)) || s.MetaLeader == "":
		return protocol.Errorf(protocol.CodeUnavailable, "cannot remove node %s without a quorum and a meta leader: %d of %d nodes are running and %d are needed; "+
			"start the offline nodes or wait for the election, then repeat the command", name, running, len(names), quorum(len(names)))
	}
	for n := range s.Stores {
		// Without a majority, the remaining replicas may lack confirmed writes that the node holds.
		if store := &s.Stores[n]; countReplicas(store, wire.ReplicaCurrent) < quorum(store.WantReplicas) {
			return protocol.Errorf(protocol.CodeConflict, "cannot remove node %s: store %s has no majority of current replicas and could lose data; "+
				"start the offline nodes or wait until `waybill cluster status` shows its replicas as current, then repeat the command", name, store.Name)
		}
	}
	return nil
}
