package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

// Check verifies that the fields of each active execution agree with its state, its stored record and its queues.
func (t *Table) Check(report *invariant.Report) {
	for id, r := range t.active {
		report.Visit()
		report.Equal(id, "whether it has a time of its start", r.Started != 0, r.State != "")
		report.Equal(id, "whether it has a time of its end", r.Ended != 0, r.State.HasEnded())
		report.Forbid(id, "has a summary but has not ended", r.Summary != nil && !r.State.HasEnded())
		report.Forbid(id, "discards its messages but is not cancelled", r.purging && r.State != protocol.ExecutionCancelled)
		report.Forbid(id, "is in the history but has been written", r.archived != nil && r.version > 0)
		if r.uncommitted > 0 || r.archived != nil {
			continue
		}
		report.Forbid(id, "has callbacks but no commit to wait for", len(r.onCommit) > 0)
		report.Equal(id, "the state", r.State, t.load(id).State)
		for _, name := range r.queues {
			if q := t.Queues.Lookup(name); q != nil {
				report.Equal(name, "IsHalted", q.IsHalted(), q.IsHaltedBy(r.halt()))
			}
		}
	}
	for name := range t.Queues.Names() {
		if id := scope.ExecutionOf(name); id != "" {
			report.Forbid(name, "is not listed in its execution", !slices.Contains(t.QueuesOf(id), name))
		}
	}
}
