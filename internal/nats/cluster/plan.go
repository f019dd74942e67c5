package cluster

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
)

// routerService is the service that receives most writes.
const routerService = "router"

// move changes the placement of one store.
type move struct {
	store, from string
	// to is the new leader. If it is empty, the move is of the replica on from, and JetStream selects
	// the destination.
	to string
}

// plan returns the next move toward an even spread, or false if there is none. It omits the moves
// for which skip reports true, and plans nothing while a store has no leader or is being moved.
//
// Each move reduces the sum of the squared loads of the nodes, counted in replicas or in led shards. A
// transfer of a leader moves no replica, so the moves always come to an end.
func plan(s *wire.ClusterStatus, skip func(move) bool) (move, bool) {
	if slices.ContainsFunc(s.Stores, func(store wire.ClusterStore) bool { return store.Leader == "" || store.Moving }) {
		return move{}, false
	}
	nodes := eligibleNodes(s)
	if m, ok := planLeader(s.Stores, nodes, true, skip); ok {
		return m, true
	}
	// JetStream selects the destination of a replica by its load from all accounts, which is known only
	// if Waybill runs the servers. Copying a store also waits until the cluster is complete.
	if !s.External && len(nodes) == len(s.Nodes) {
		if m, ok := planReplica(s.Stores, nodes, skip); ok {
			return m, true
		}
	}
	return planLeader(s.Stores, nodes, false, skip)
}

// IsBalanced reports whether all nodes are online and current, and Balance has nothing left to move.
func IsBalanced(s *wire.ClusterStatus) bool {
	_, hasMove := plan(s, func(move) bool { return false })
	return !hasMove && !isMoving(s) && len(eligibleNodes(s)) == len(s.Nodes)
}

// eligibleNodes returns the nodes that may receive work: they are online, and all their replicas are
// current.
func eligibleNodes(s *wire.ClusterStatus) (names []string) {
	behind := map[string]bool{}
	for i := range s.Stores {
		for _, r := range s.Stores[i].Replicas {
			behind[r.Node] = behind[r.Node] || r.State != wire.ReplicaCurrent
		}
	}
	for _, n := range s.Nodes {
		if n.State == wire.NodeOnline && !n.Fault.Impairs() && !behind[n.Name] {
			names = append(names, n.Name)
		}
	}
	return names
}

// planLeader returns the transfer of a leader to one of nodes that most evens out the number of
// shards whose writes each node leads. If routers is set, it moves and counts only the router's
// streams. Otherwise it moves the other services' streams and counts all.
func planLeader(stores []wire.ClusterStore, nodes []string, routers bool, skip func(move) bool) (best move, found bool) {
	load := map[string]int{}
	for i := range stores {
		if !routers || stores[i].Service == routerService {
			load[stores[i].Leader] += stores[i].Shards
		}
	}
	bestGain := 0
	for i := range stores {
		s := &stores[i]
		if (s.Service == routerService) != routers {
			continue
		}
		for _, r := range s.Replicas {
			m := move{store: s.Name, from: s.Leader, to: r.Node}
			gain := s.Shards * (load[m.from] - load[m.to] - s.Shards)
			if gain > bestGain && slices.Contains(nodes, m.to) && !skip(m) {
				best, bestGain = m, gain
			}
		}
	}
	return best, bestGain > 0
}

// planReplica returns the move of a replica from a node that holds at least two more than another.
// Of those moves, it selects the one that most evens out the replicas of the store's own service.
func planReplica(stores []wire.ClusterStore, nodes []string, skip func(move) bool) (best move, found bool) {
	total, ofService := map[string]int{}, map[[2]string]int{}
	for i := range stores {
		for _, r := range stores[i].Replicas {
			total[r.Node]++
			ofService[[2]string{stores[i].Service, r.Node}]++
		}
	}
	bestGain := 0
	for i := range stores {
		s := &stores[i]
		others := slices.DeleteFunc(slices.Clone(nodes), func(node string) bool {
			return slices.ContainsFunc(s.Replicas, func(r wire.Replica) bool { return r.Node == node })
		})
		if len(others) == 0 || s.WantReplicas == 1 { // JetStream places a single replica by free space
			continue
		}
		to := slices.MinFunc(others, func(a, b string) int { return total[a] - total[b] }) // as JetStream does
		for _, r := range s.Replicas {
			m := move{store: s.Name, from: r.Node}
			gain := 2 * (ofService[[2]string{s.Service, r.Node}] - ofService[[2]string{s.Service, to}])
			if r.Node == s.Leader {
				gain-- // moving a follower does not interrupt writes
			}
			if total[r.Node]-total[to] >= 2 && (!found || gain > bestGain) && !skip(m) {
				best, bestGain, found = m, gain, true
			}
		}
	}
	return best, found
}
