package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// maxEdgeBytes limits the encoded edges of a record, which must fit into one metadata entry.
const maxEdgeBytes = 8 << 10

// maxMemberBytes limits the encoded members of a record, which must fit into one metadata entry.
const maxMemberBytes = 4 << 10

// Link records that a handler of one queue has published to other queues of its execution.
func (t *Table) Link(from string, to ...string) {
	r := t.of(from)
	if r == nil {
		return
	}
	known := len(r.Edges)
	for _, name := range to {
		edge := [2]string{scope.Template(from), scope.Template(name)}
		if r.id == scope.ExecutionOf(name) && !slices.Contains(r.Edges, edge) && pairBytes(r.Edges) < maxEdgeBytes {
			r.Edges = append(r.Edges, edge)
		}
	}
	if len(r.Edges) > known {
		t.put(r)
	}
}

// EdgesOf returns the stored pairs of routes that Link has recorded. The caller must not modify the slice.
func (t *Table) EdgesOf(id string) [][2]string { return t.lookup(id).Edges }

// Feeds reports whether two queues of an execution are the same, or the edges that Link has recorded lead from the first
// to the second. It also returns true if the record has no room for all edges.
func (t *Table) Feeds(from, to string) bool {
	r := t.of(from)
	if r == nil || pairBytes(r.Edges) >= maxEdgeBytes {
		return true
	}
	reached := []string{scope.Template(from)}
	for i := 0; i < len(reached); i++ {
		for _, edge := range r.Edges {
			if edge[0] == reached[i] && !slices.Contains(reached, edge[1]) {
				reached = append(reached, edge[1])
			}
		}
	}
	return slices.Contains(reached, scope.Template(to))
}

// AddMember records that a join whose message is for one queue has a member in another. Only the status uses that, so
// it is stored with the next change of the execution's record.
func (t *Table) AddMember(joinQueue, memberQueue string) {
	r, pair := t.of(joinQueue), [2]string{scope.Template(joinQueue), scope.Template(memberQueue)}
	if r != nil && !slices.Contains(r.Members, pair) && pairBytes(r.Members) < maxMemberBytes {
		r.Members = append(r.Members, pair)
	}
}

// pairedWith returns the second route of each pair that starts with route.
func pairedWith(pairs [][2]string, route string) (all []string) {
	for _, pair := range pairs {
		if pair[0] == route {
			all = append(all, pair[1])
		}
	}
	return all
}

// pairBytes returns the encoded size of pairs of routes.
func pairBytes(pairs [][2]string) (size int) {
	for _, e := range pairs {
		size += len(e[0]) + len(e[1]) + len(`["",""],`)
	}
	return size
}
