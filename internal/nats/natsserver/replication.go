package natsserver

import (
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/node"
)

// areReplicated reports whether the node has streams, and each of them keeps a majority without one node.
func areReplicated(replicas map[string]cluster.Replica) bool {
	return len(replicas) > 0 && !slices.ContainsFunc(slices.Collect(maps.Values(replicas)), func(r cluster.Replica) bool { return r.Want < MinClusterSize })
}

// describeReplication returns the state of the node's Raft groups. replicas are its copies of the mesh's streams. It can
// wait for the disk.
func (s *Server) describeReplication(replicas map[string]cluster.Replica) *node.Replication {
	r, self := new(node.Replication), s.nats.Node()
	groups := s.raftGroups()
	for name := range groups {
		g := groups[name]
		members := append(slices.Collect(maps.Keys(g.Peers)), self)
		members = append(members, make([]string, max(g.Size-len(members), 0))...) // the members whose ids it does not know
		slices.Sort(members)
		r.Groups = append(r.Groups, members)
		r.HasEmptyReplica = r.HasEmptyReplica || g.PIndex == 0
		if (g.CatchingUp || lacksSnapshot(&g)) && g.Leader != "" && !slices.Contains(r.CopiesFrom, g.Leader) {
			r.CopiesFrom = append(r.CopiesFrom, g.Leader)
		}
	}
	for _, replica := range replicas {
		if replica.Want == 1 { // it has no Raft group
			r.Groups = append(r.Groups, []string{self})
		}
	}
	slices.SortFunc(r.Groups, slices.Compare)
	r.Groups = slices.CompactFunc(r.Groups, slices.Equal)
	return r
}
