package cluster

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

// peers is what one node knows about the others. NATS does not relay messages, so a node learns about a peer that it
// cannot reach only from the reports of a third node.
type peers struct {
	direct  []wire.ClusterNode // the other nodes that replied
	relayed []wire.ClusterNode // the nodes that replied only to one of those
}

// Poll requests the reports of the other nodes, for Capacity and PeerProblems. Call it about once a second, from one
// goroutine.
func (a *Agent) Poll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	connected := a.server.Membership().Connected
	reports, _, _ := mesh.Gather(ctx, a.nc, subjectReport, reportRequest{}, mesh.AtLeast[report](connected+1, replyTimeout)) // the next poll asks again
	isSelf := func(n wire.ClusterNode) bool { return n.Name == a.node.Name }
	direct := make([]wire.ClusterNode, 0, len(reports))
	for i := range reports {
		direct = append(direct, reports[i].Node)
	}
	a.peers.Store(&peers{slices.DeleteFunc(direct, isSelf), slices.DeleteFunc(relayedNodes(reports), isSelf)})
	a.capacities.Store(a.capacities.Load().next(reports))
}

// relayedNodes returns the nodes that have sent no report, but that a report lists as peers.
func relayedNodes(reports []report) []wire.ClusterNode {
	nodes := map[string]wire.ClusterNode{}
	for i := range reports {
		for _, peer := range reports[i].Peers {
			nodes[peer.Name] = peer
		}
	}
	for i := range reports {
		delete(nodes, reports[i].Node.Name)
	}
	return slices.SortedFunc(maps.Values(nodes), compareNodes)
}

func compareNodes(a, b wire.ClusterNode) int { return cmp.Compare(a.Name, b.Name) }

// HaveLeaders reports whether the nodes that this one reaches have caught up with a leader of each of their streams.
func (a *Agent) HaveLeaders(ctx context.Context) bool {
	complete := map[string]bool{}
	reports := gatherVoters(ctx, a.nc, reportRequest{Replicas: true})
	for i := range reports {
		for stream, r := range reports[i].Replicas {
			complete[stream] = complete[stream] || r.IsComplete
		}
	}
	return !slices.Contains(slices.Collect(maps.Values(complete)), false)
}

// PeerProblems describes the other nodes that were not online, or had a fault, at the last Poll.
func (a *Agent) PeerProblems() []string {
	v := a.peers.Load()
	return nodeProblems(slices.Concat(v.direct, v.relayed))
}
