package node

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// maxSilence is how long a node counts as running after its last report, and is evaluated after its last reply. It is
	// shorter than slowRounds, so that a node that hangs once is not slow.
	maxSilence = 4 * time.Second
	// maxDelay is the age from which a node ignores even its newest report. It is long because a reply may have to cross a
	// congested link.
	maxDelay = 15 * time.Second
)

// Report is what a node sends to the others. It is never modified after Step has returned it.
type Report struct {
	Name  string         `json:"name"`
	ID    string         `json:"id"` // the Raft peer id
	State wire.NodeState `json:"state"`
	// IsUnfit is set if the node may leave at any moment, or is damaged. No other node then counts it toward a majority.
	IsUnfit bool `json:"is_unfit,omitempty"`
	Replication
	// Votes holds why each peer is slow, or "" if it is not. A peer about which the node is in doubt has no entry.
	Votes map[string]string `json:"votes,omitempty"`
	// Suspects lists the peers that only a load test can tell from busy ones.
	Suspects []string `json:"suspects,omitempty"`
	// Unreachable lists the peers in service that the node has not reached for linkDelay, although a third node has.
	Unreachable []string `json:"unreachable,omitempty"`
}

// Replication describes a node's replicas by Raft peer ids. The zero value means that they are not known yet.
type Replication struct {
	// Groups holds each distinct set of nodes that replicates one of the node's stores, or the cluster's metadata.
	Groups [][]string `json:"groups,omitempty"`
	// HasEmptyReplica is set if a replica has no data. JetStream does not count its vote.
	HasEmptyReplica bool `json:"has_empty_replica,omitempty"`
	// CopiesFrom lists the leaders with which a replica is catching up.
	CopiesFrom []string `json:"copies_from,omitempty"`
}

// isInService reports whether the node runs JetStream.
func (r *Report) isInService() bool { return r.State != wire.NodeStandby }

// isHealthy reports whether the node is in service and intends to remain so.
func (r *Report) isHealthy() bool {
	return (r.State == wire.NodeOnline || r.State == wire.NodeStarting) && !r.IsUnfit
}

// canReplace reports whether the node's replicas can form a quorum without the node id. A replica that is catching up
// with that node counts, because a slow or unreachable leader can prevent it from ever finishing.
func (r *Report) canReplace(id string) bool {
	return len(r.Groups) > 0 && !r.HasEmptyReplica && !slices.ContainsFunc(r.CopiesFrom, func(leader string) bool { return leader != id })
}

// Relayed is a report in a reply to a ping.
type Relayed struct {
	*Report
	// Age is the longest time that can have passed since the report was current. It is 0 for the sender's own.
	Age time.Duration `json:"age_ns"`
}

// Directory holds the newest report of each node by name. Nodes relay each other's reports, so one reply describes the
// whole cluster, even to a node with a broken or lossy link. The clocks of the nodes need not agree.
type Directory map[string]dated

// dated is a report that was current at the time at, or later.
type dated struct {
	*Report
	at time.Time
}

// Add records the reports in the reply to a ping that this node sent at sentAt.
func (d Directory) Add(sentAt time.Time, reports []Relayed) {
	for _, r := range reports {
		if at := sentAt.Add(-r.Age); r.Report != nil && at.After(d[r.Name].at) {
			d[r.Name] = dated{r.Report, at}
		}
	}
}

// Reply returns the reports for a reply to the node recipient: own, and the recent ones of third nodes. It also deletes
// the expired reports.
func (d Directory) Reply(own *Report, recipient string, now time.Time) []Relayed {
	reports := []Relayed{{Report: own}}
	for name, r := range d {
		switch age := now.Sub(r.at); {
		case age >= maxDelay+maxSilence:
			delete(d, name)
		case age < maxSilence && name != own.Name && name != recipient:
			reports = append(reports, Relayed{r.Report, age})
		}
	}
	return reports
}

// view holds the reports of the other running nodes by name. It is empty if this node has no recent reply.
type view map[string]dated

// view returns the reports that are at most maxSilence older than the newest one. A node thus counts as missing only if
// another node has missed it too: silence on all links says nothing about the others.
func (d Directory) view(self string, now time.Time) view {
	newest, v := view(d).newest(self), view{}
	for name, r := range d {
		if name != self && now.Sub(newest) < maxDelay && newest.Sub(r.at) < maxSilence {
			v[name] = r
		}
	}
	return v
}

// newest returns the time of the newest report of another node than self.
func (v view) newest(self string) (at time.Time) {
	for name, r := range v {
		if name != self && r.at.After(at) {
			at = r.at
		}
	}
	return at
}

// canSpare reports whether every group that includes the node own has a majority of other nodes for which counts
// returns true. It returns false if no group is known.
func (v view) canSpare(own *Report, counts func(dated) bool) bool {
	groups, isCounted := slices.Clone(own.Groups), map[string]bool{}
	for _, r := range v {
		groups, isCounted[r.ID] = append(groups, r.Groups...), counts(r)
	}
	return len(groups) > 0 && !slices.ContainsFunc(groups, func(group []string) bool {
		remaining := 0
		for _, id := range group {
			if isCounted[id] {
				remaining++
			}
		}
		return slices.Contains(group, own.ID) && 2*remaining <= len(group)
	})
}
