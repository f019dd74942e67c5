package execution

import (
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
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
	if r == nil || r.edgeBytes() >= maxEdgeBytes {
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

// FailForQuota stages that a closed execution has failed, because its retained results and keys prevent all progress.
// It must be repeated while that lasts, and cancels the execution after its retention. It reports whether the execution
// has failed for this reason.
func (t *Table) FailForQuota(id string, retained wire.Usage) bool {
	const mib = 1 << 20
	r := t.lookup(id)
	switch {
	case r.State == protocol.ExecutionRunning:
		r.State, r.Ended, r.Reason = protocol.ExecutionFailed, t.nowMs(), protocol.EndQuota
		r.Cause = fmt.Sprintf("its results and once keys use %.1f MiB of memory and %.1f MiB of storage, and the quotas have no room for its next step: "+
			"give the mesh more of either to resume it, or cancel it and use inner joins or smaller results", float64(retained.Memory)/mib, float64(retained.Storage)/mib)
		t.Log.Warn("execution failed because its results and keys fill a quota", "execution", id)
		t.Ledger.Atomically(outcomeSize, func() {
			t.reportOutcome(r, r.Reason, r.Cause)
			t.put(r)
		})
		r.afterCommit(r.notify)
	case r.isOutOfQuota() && t.nowMs()-r.Ended >= r.retention().Milliseconds():
		t.stageCancel(r, "", protocol.EndQuota, "its results and once keys filled a quota until its retention ended")
	}
	return r.isOutOfQuota()
}

// ResumeAfterQuota reverses FailForQuota for a queue's execution, because a waiting acknowledgment has finished.
func (t *Table) ResumeAfterQuota(queueName string) {
	if r := t.of(queueName); r != nil && r.isOutOfQuota() {
		t.resume(r)
	}
}

func (r *run) isOutOfQuota() bool {
	return r.State == protocol.ExecutionFailed && r.Reason == protocol.EndQuota
}
