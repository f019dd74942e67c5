package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

// linkDelay is how long a link must be broken, or work again, before a node acts on that. It exceeds the time for
// which the other nodes still list a peer that has failed.
const linkDelay = 4 * time.Second

// View is what one node knows about the others. NATS does not relay messages, so a node learns about a peer that it
// cannot reach only from the reports of a third node.
type View struct {
	self    wire.ClusterNode
	members []string
	direct  []wire.ClusterNode // the other nodes that replied
	relayed []wire.ClusterNode // the nodes that replied only to one of those

	since      time.Time // when relayed last became empty or non-empty
	isSettled  bool      // that was at least linkDelay ago
	brokenLink *wire.NodeFault
	reported   int // the number of consecutive views with a brokenLink
}

// Poll requests the reports of the other nodes, and returns the resulting view. Call it about once a second, from
// one goroutine.
func (a *Agent) Poll(ctx context.Context) *View {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	connected := a.server.Membership().Connected
	reports, _, _ := mesh.Gather(ctx, a.nc, subjectReport, reportRequest{}, mesh.AtLeast[report](connected+1, replyTimeout)) // next counts them
	self := a.node
	self.State = a.State()
	v := a.view.Load().next(self, reports, connected, time.Now())
	a.view.Store(v)
	a.capacities.Store(a.capacities.Load().next(reports))
	return v
}

// next returns the view that follows v. connected is the number of nodes to which self has a connection.
func (v *View) next(self wire.ClusterNode, reports []report, connected int, now time.Time) *View {
	next := &View{self: self, since: v.since}
	for i := range reports {
		r := &reports[i]
		if r.Node.Name != self.Name {
			// After a restart, self does not know the name of a member that it cannot reach.
			next.direct, next.members = append(next.direct, r.Node), append(next.members, r.Members...)
		}
	}
	next.relayed = slices.DeleteFunc(relayedNodes(reports), func(n wire.ClusterNode) bool { return n.Name == self.Name })
	if v.since.IsZero() || (len(v.relayed) == 0) != (len(next.relayed) == 0) {
		next.since = now
	}
	next.isSettled = now.Sub(next.since) >= linkDelay
	// A peer that is connected but has not replied is only slow.
	if next.isSettled && len(next.relayed) > 0 && connected <= len(next.direct) && next.relayed[0].State != wire.NodeStandby {
		next.reported = v.reported + 1
		a, b := self.Name, next.relayed[0].Name
		next.brokenLink = &wire.NodeFault{Kind: wire.FaultLink, Detail: fmt.Sprintf("the link between %s and %s is broken", min(a, b), max(a, b))}
	}
	return next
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

// CanSpareSlow is like CanSpare for a slow node on standby with the given number of connected peers. Replies that it
// misses do not show that it is needed.
func (v *View) CanSpareSlow(connected int) bool {
	return len(v.direct) < max(connected, 1) || v.CanSpare()
}

// CanSpare reports whether the cluster works without this node: all other members are running, and none has a fault
// of its own storage.
func (v *View) CanSpare() bool {
	isUsable := map[string]bool{v.self.Name: true}
	for _, n := range slices.Concat(v.direct, v.relayed) {
		isUsable[n.Name] = (n.State == wire.NodeOnline || n.State == wire.NodeStarting) && (!n.Fault.Impairs() || n.Fault.Kind == wire.FaultLink)
	}
	return len(isUsable) > 2 && !slices.ContainsFunc(v.members, func(name string) bool { return !isUsable[name] })
}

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

// LinkFault returns a fault if this node is the end of a broken link that should go on standby, and nil otherwise.
// That is the end that all broken links share, the one that is still starting, or else the one with the greater name.
func (v *View) LinkFault() *wire.NodeFault {
	// Among more than three nodes, other links can be broken too. Their ends need a few polls to report that.
	const polls = 3
	// A congested link also breaks, and a node that has just started cannot report the congestion yet.
	isUnfit := func(n wire.ClusterNode) bool { return n.Fault.Impairs() || n.State != wire.NodeOnline }
	if v.brokenLink == nil || len(v.direct) > 1 && v.reported < polls || slices.ContainsFunc(v.direct, isUnfit) {
		return nil
	}
	other := v.relayed[0]
	if len(v.relayed) > 1 || other.State == v.self.State && v.self.Name > other.Name || other.State == wire.NodeOnline && v.self.State == wire.NodeStarting {
		return v.brokenLink
	}
	return nil
}

// LinksWork reports whether this node has reached all running nodes for a while.
func (v *View) LinksWork() bool { return v.isSettled && len(v.relayed) == 0 && len(v.direct) > 1 }

// PeerProblems describes the other nodes that were not online, or had a fault, at the last Poll.
func (a *Agent) PeerProblems() []string {
	v := a.view.Load()
	return nodeProblems(slices.Concat(v.direct, v.relayed))
}
