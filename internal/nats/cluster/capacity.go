package cluster

import (
	"cmp"
	"slices"
)

// Capacity is the size in bytes that the streams may reach on the disk of a node. The zero value means unknown.
type Capacity struct {
	Node  string
	Bytes int64
}

// Capacity returns the capacity from which all routers derive the storage quota, as of the last Poll. If isReplicated
// is set and all nodes vote, the smallest disk does not count, because its node goes on standby when it is full.
func (a *Agent) Capacity(isReplicated bool) Capacity { return a.capacities.Load().limit(isReplicated) }

// capacities describes the disks of the voting nodes.
type capacities struct {
	ascending  []Capacity
	isComplete bool // every member is listed
}

// next returns the capacities after a poll. A node that is connected but slow keeps its previous capacity.
func (c *capacities) next(reports []report) *capacities {
	if len(reports) == 0 {
		return c
	}
	next, members := new(capacities), 0
	for i := range reports {
		r := &reports[i]
		members = max(members, len(r.Members))
		if isVoting(r.Node.State) && r.Capacity > 0 {
			next.ascending = append(next.ascending, Capacity{r.Node.Name, r.Capacity})
		}
	}
	if c != nil && isReportMissing(reports) {
		for _, old := range c.ascending {
			if !slices.ContainsFunc(reports, func(r report) bool { return r.Node.Name == old.Node }) {
				next.ascending = append(next.ascending, old)
			}
		}
	}
	slices.SortFunc(next.ascending, func(a, b Capacity) int { return cmp.Compare(a.Bytes, b.Bytes) })
	next.isComplete = len(next.ascending) >= members
	return next
}

func (c *capacities) limit(isReplicated bool) Capacity {
	switch {
	case c == nil || len(c.ascending) == 0:
		return Capacity{}
	case isReplicated && c.isComplete && len(c.ascending) > 2:
		return c.ascending[1]
	default:
		return c.ascending[0]
	}
}
