package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// UserOf returns the user who is charged for an execution that has queues, or "".
func (t *Table) UserOf(id string) string {
	if r := t.active[id]; r != nil {
		return r.User
	}
	return ""
}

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

// FailForQuota implements room.Executions.
func (t *Table) FailForQuota(id, cause string) {
	r := t.lookup(id)
	if r.State != protocol.ExecutionRunning {
		return
	}
	t.transition(r, protocol.ExecutionFailed, protocol.EndQuota, cause)
	t.Log.Warn("execution failed because it does not fit into the quotas", "execution", id)
	t.Ledger.Atomically(outcomeSize, func() {
		t.reportOutcome(r, r.Reason, r.Cause)
		t.put(r)
	})
	r.afterCommit(r.notify)
}

// ResumeAfterQuota implements room.Executions.
func (t *Table) ResumeAfterQuota(id string) {
	if r := t.lookup(id); r.isOutOfQuota() && r.Summary == nil {
		t.resume(r)
	}
}

func (r *run) isOutOfQuota() bool {
	return r.State == protocol.ExecutionFailed && r.Reason == protocol.EndQuota
}
