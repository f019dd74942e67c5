package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// maxSilence is how long a replica may not respond to its leader, which sends a heartbeat every
	// second. JetStream itself reports a hung server as online for minutes.
	maxSilence = 3 * time.Second
	// maxLag is the number of writes that a current replica may lack. Under load, the slowest replica
	// always lacks a few, because a write needs only a majority. A replica that lacks more writes than
	// its stream has ever stored is new and empty, and so is never current.
	maxLag = 64
	// versionKey is the stream metadata in which the responding server reports its version.
	versionKey = "_nats.ver"
)

// quorum returns the majority of n.
func quorum(n int) int { return n/2 + 1 }

// status derives the status from the replies.
func (o *observation) status() wire.ClusterStatus {
	s := wire.ClusterStatus{External: len(o.agents) == 0 && !o.hasAgentTimeout, Instances: listInstances(o.instances)}
	var nodes map[string]wire.ClusterNode
	if s.External {
		nodes = o.nodesFromStreams()
	} else {
		nodes, s.MetaLeader = o.nodesFromAgents()
	}
	s.Nodes = slices.SortedFunc(maps.Values(nodes), compareNodes)
	names := o.memberNames()
	for n, store := range o.stores {
		if info := o.streams[n]; info != nil {
			store.Leader, store.Moving = o.leaderOf(info), info.Cluster.Desired != nil
			store.Replicas = replicasOf(info, store.Leader, nodes, names)
			o.applyReports(&store)
		} else {
			store.Replicas = []wire.Replica{}
		}
		s.Stores = append(s.Stores, store)
	}
	o.assessHealth(&s)
	s.ToleratedFailures = new(toleratedFailures(&s))
	return s
}

// toleratedFailures returns the smallest surplus over a quorum, among the nodes and the replicas of each store. Five nodes
// therefore tolerate only one failure if the stores have three replicas.
func toleratedFailures(s *wire.ClusterStatus) int {
	if s.Health == wire.HealthUnavailable {
		return 0
	}
	reliable := map[string]bool{}
	for _, n := range s.Nodes {
		if isReliable(n) {
			reliable[n.Name] = true
		}
	}
	surplus := len(reliable) - quorum(len(s.Nodes))
	for i := range s.Stores {
		replicas := s.Stores[i].Replicas
		current := slices.DeleteFunc(slices.Clone(replicas), func(r wire.Replica) bool { return r.State != wire.ReplicaCurrent || !reliable[r.Node] })
		surplus = min(surplus, len(current)-quorum(len(replicas)))
	}
	return max(surplus, 0)
}

// isReliable reports whether a node is known to remain in service if another one fails. A node that is stopping or
// damaged leaves whether or not the quorum needs it.
func isReliable(n wire.ClusterNode) bool {
	return (n.State == wire.NodeOnline || n.State == wire.NodeStarting) && (n.Fault == nil || n.Fault.Kind != wire.FaultDamage)
}

// listInstances returns the instances ordered by service and name.
func listInstances(replies []wire.Ready) []wire.ClusterInstance {
	all := make([]wire.ClusterInstance, len(replies))
	for n, r := range replies {
		all[n] = wire.ClusterInstance{Service: r.Service, Instance: r.Instance, Version: r.Version, Ready: r.Ready, Shards: r.Shards}
	}
	slices.SortFunc(all, func(a, b wire.ClusterInstance) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Instance, b.Instance))
	})
	return all
}

// applyReports replaces the leader's view of each running replica with that of the replica's node. A leader knows only
// how much of the Raft log a follower has, and not whether it has the messages that precede it.
func (o *observation) applyReports(store *wire.ClusterStore) {
	if len(o.agents) == 0 || slices.ContainsFunc(o.agents, func(r report) bool { return r.Replicas == nil }) {
		return
	}
	_, current := currentReplicas(o.agents, o.latest, store.Name)
	for i := range store.Replicas {
		if r := &store.Replicas[i]; r.State == wire.ReplicaCurrent && !slices.Contains(current, r.Node) {
			r.State = wire.ReplicaLagging
		}
	}
}

// leaderOf returns the leader of a stream, or "" if it has none. A server without a cluster may name
// no leader.
func (o *observation) leaderOf(info *streamInfo) string {
	if info.Cluster.Leader == "" && len(info.Cluster.Replicas) == 0 {
		return o.connected.Name
	}
	return info.Cluster.Leader
}

// memberNames returns the names that any node remembers, by peer id.
func (o *observation) memberNames() map[string]string {
	names := map[string]string{}
	for i := range o.agents {
		maps.Copy(names, o.agents[i].Names)
	}
	return names
}

// nodesFromAgents returns the nodes of a cluster that Waybill runs, and its meta leader.
func (o *observation) nodesFromAgents() (nodes map[string]wire.ClusterNode, metaLeader string) {
	var members []string
	for _, r := range o.agents {
		if r.IsMetaLeader { // other nodes may not know about the latest change
			members, metaLeader = r.Members, r.Node.Name
			break
		}
		members = append(members, r.Members...)
	}
	if len(o.agents) == 0 {
		members = slices.Collect(maps.Keys(o.nodesFromStreams()))
	}
	nodes = map[string]wire.ClusterNode{}
	names := o.memberNames()
	for _, name := range members {
		name = cmp.Or(names[name], name)
		nodes[name] = wire.ClusterNode{Name: name, State: o.stateWithoutReport(name)}
	}
	for _, n := range relayedNodes(o.agents) {
		if n.Fault != nil { // otherwise it may have failed a moment ago
			nodes[n.Name] = n
		}
	}
	for _, r := range o.agents {
		if !slices.Contains(members, r.Node.Name) && r.Node.State == wire.NodeOnline {
			r.Node.State = wire.NodeStarting
		}
		nodes[r.Node.Name] = r.Node
	}
	return nodes, metaLeader
}

// stateWithoutReport returns the state of a node that has not reported. It is offline only if other nodes have reported,
// and none of them has a connection to it.
func (o *observation) stateWithoutReport(name string) wire.NodeState {
	if len(o.agents) == 0 || slices.ContainsFunc(o.agents, func(r report) bool { return slices.Contains(r.ConnectedTo, name) }) {
		return wire.NodeUnresponsive
	}
	return wire.NodeOffline
}

// nodesFromStreams returns the servers that hold a replica. A server is online
// if it leads a stream or has recently responded to a leader.
func (o *observation) nodesFromStreams() map[string]wire.ClusterNode {
	nodes := map[string]wire.ClusterNode{}
	see := func(name, version string, isOnline bool) {
		n := nodes[name]
		n.Name, n.NATSVersion, n.State = name, cmp.Or(n.NATSVersion, version), cmp.Or(n.State, wire.NodeOffline)
		if isOnline {
			n.State = wire.NodeOnline
		}
		nodes[name] = n
	}
	for _, info := range o.streams {
		if info == nil {
			continue
		}
		if leader := o.leaderOf(info); leader != "" {
			see(leader, info.Config.Metadata[versionKey], true)
		}
		for _, p := range info.Cluster.Replicas {
			see(NodeName(p.Name, p.ID), "", p.isResponsive() && p.Silence > 0) // 0 means never seen
		}
	}
	if o.connected.Name != "" {
		nodes[o.connected.Name] = o.connected
	}
	return nodes
}

func (p *peerInfo) isResponsive() bool { return !p.Offline && p.Silence < maxSilence }

func replicasOf(info *streamInfo, leader string, nodes map[string]wire.ClusterNode, names map[string]string) []wire.Replica {
	var replicas []wire.Replica
	if leader != "" {
		replicas = append(replicas, wire.Replica{Node: leader, State: wire.ReplicaCurrent})
	}
	for _, p := range info.Cluster.Replicas {
		r := wire.Replica{Node: cmp.Or(names[p.ID], NodeName(p.Name, p.ID)), State: wire.ReplicaLagging, Lag: p.Lag}
		switch node, isKnown := nodes[r.Node]; {
		case r.Node == leader: // a follower responded
			continue
		case !isKnown, !isVoting(node.State):
			r.State = wire.ReplicaOffline
		case leader != "" && p.isResponsive() && (p.Current || p.Lag > 0 && p.Lag <= min(maxLag, info.State.LastSeq)):
			r.State = wire.ReplicaCurrent
		}
		replicas = append(replicas, r)
	}
	slices.SortFunc(replicas, func(a, b wire.Replica) int { return cmp.Compare(a.Node, b.Node) })
	return replicas
}

// assessHealth sets the health and the problems of s.
func (o *observation) assessHealth(s *wire.ClusterStatus) {
	var outages []string
	// A leader needs up to 20 s to notice that it has lost its quorum, so count the nodes as well.
	switch running, needed := countRunning(s.Nodes), quorum(len(s.Nodes)); {
	case !s.External && running < needed:
		s.MetaLeader = ""
		outages = append(outages, fmt.Sprintf("no quorum: %d of %d nodes can vote and %d are needed", running, len(s.Nodes), needed))
	case !s.External && running-o.countSilent(s.Nodes) < needed:
		outages = append(outages, "the quorum is unknown, because it depends on an unresponsive node")
	case !o.hasMetaLeader:
		outages = append(outages, "no JetStream meta leader responded (it is slow or being elected, or most nodes are offline)")
	}
	unwritable, impaired := storeProblems(s.Stores)
	outages = append(outages, unwritable...)
	s.WrongClocks = o.wrongClocks
	faulty := nodeProblems(s.Nodes)
	if len(o.agents) == 0 && !s.External {
		faulty = []string{fmt.Sprintf("no node reported within %v, so it is unknown which are running", replyTimeout)}
	}
	s.Problems = slices.Concat(outages, faulty, impaired, unownedShards(s.Stores, o.instances), o.wrongClocks)
	if o.lacksLayout {
		s.Problems = append(s.Problems, "the shards and their stores are unknown, because the mesh record cannot be read")
	} else {
		for _, service := range o.unstarted {
			s.Problems = append(s.Problems, "the "+service+" service has not started yet")
		}
	}
	for _, i := range s.Instances {
		if !i.Ready {
			s.Problems = append(s.Problems, fmt.Sprintf("%s instance %s is not ready", i.Service, i.Instance))
		}
	}
	switch {
	case len(outages) > 0:
		s.Health = wire.HealthUnavailable
	case len(s.Problems) > 0:
		s.Health = wire.HealthDegraded
	default:
		s.Health = wire.HealthOK
	}
}

// countSilent returns the number of unresponsive nodes that take no visible part in replication either.
func (o *observation) countSilent(nodes []wire.ClusterNode) (n int) {
	replicating := o.nodesFromStreams()
	for _, node := range nodes {
		if node.State == wire.NodeUnresponsive && replicating[node.Name].State != wire.NodeOnline {
			n++
		}
	}
	return n
}

func isVoting(s wire.NodeState) bool {
	return s != wire.NodeOffline && s != wire.NodeStandby
}

func countRunning(nodes []wire.ClusterNode) (n int) {
	for _, node := range nodes {
		if isVoting(node.State) {
			n++
		}
	}
	return n
}

func nodeProblems(nodes []wire.ClusterNode) (problems []string) {
	for _, n := range nodes {
		switch {
		case n.Fault != nil && n.State == wire.NodeStandby:
			problems = append(problems, fmt.Sprintf("node %s is on standby: %s", n.Name, n.Fault.Detail))
		case n.Fault != nil:
			problems = append(problems, fmt.Sprintf("node %s: %s", n.Name, n.Fault.Detail))
		case n.State == wire.NodeUnresponsive:
			problems = append(problems, fmt.Sprintf("node %s is running but did not report within %v: check its disk, CPU and link", n.Name, replyTimeout))
		case n.State != wire.NodeOnline:
			problems = append(problems, fmt.Sprintf("node %s is %s", n.Name, n.State))
		}
	}
	return problems
}

// storeProblems describes the stores that accept no writes, and those that lack a current replica
// for another reason than an offline node.
func storeProblems(stores []wire.ClusterStore) (unwritable, impaired []string) {
	var leaderless, incomplete int
	lagging := map[string]int{}
	for i := range stores {
		s := &stores[i]
		if s.Leader == "" || len(s.Replicas)-countReplicas(s, wire.ReplicaOffline) < quorum(len(s.Replicas)) {
			leaderless++
			continue
		}
		if s.Moving || s.WantReplicas > 0 && len(s.Replicas) != s.WantReplicas {
			incomplete++
		}
		for _, r := range s.Replicas {
			if r.State == wire.ReplicaLagging {
				lagging[r.Node]++
			}
		}
	}
	if leaderless > 0 {
		unwritable = append(unwritable, fmt.Sprintf("%d of %d stores lack a responding leader or a majority of replicas", leaderless, len(stores)))
	}
	for _, node := range slices.Sorted(maps.Keys(lagging)) {
		impaired = append(impaired, fmt.Sprintf("node %s is lagging in %d of %d stores", node, lagging[node], len(stores)))
	}
	if incomplete > 0 {
		impaired = append(impaired, fmt.Sprintf("replicas are missing or being moved in %d of %d stores", incomplete, len(stores)))
	}
	return unwritable, impaired
}

func countReplicas(s *wire.ClusterStore, state wire.ReplicaState) (n int) {
	for _, r := range s.Replicas {
		if r.State == state {
			n++
		}
	}
	return n
}

// unownedShards describes, for each service, the shards that none of the instances owns.
func unownedShards(stores []wire.ClusterStore, instances []wire.Ready) (problems []string) {
	totals, owned := map[string]int{}, map[string]bool{}
	for i := range stores {
		totals[stores[i].Service] += stores[i].Shards
	}
	for _, r := range instances {
		for _, shard := range r.Shards {
			owned[shard] = true
		}
	}
	for _, service := range slices.Sorted(maps.Keys(totals)) {
		missing := totals[service]
		for shard := range owned {
			if strings.HasPrefix(shard, service+"-") {
				missing--
			}
		}
		if missing > 0 {
			problems = append(problems, fmt.Sprintf("no owner for %d of %d %s shards", missing, totals[service], service))
		}
	}
	return problems
}
