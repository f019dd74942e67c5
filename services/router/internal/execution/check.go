package execution

import (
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
		_, isIndexed := t.byApplication.ids[r.Application][id]
		report.Forbid(id, "has no summary but is missing from listings", r.State != "" && r.Summary == nil && !isIndexed)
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
	for id := range t.parking.runs {
		report.Visit()
		report.Forbid(id, "is both parked and active", t.active[id] != nil)
		report.Forbid(id, "is parked but does not only await signals", !t.counter.onlyAwaitsSignals(t.parking.outline(id)))
	}
	for name := range t.Queues.Names() {
		if id := scope.ExecutionOf(name); id != "" {
			report.Forbid(name, "is not listed in an active execution", t.active[id] == nil || !t.active[id].queues.has(name))
		}
	}
}
