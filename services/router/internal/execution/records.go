package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// NoteForeign implements item.Shard.
func (t *Table) NoteForeign(queueName string) {
	t.Track(queueName)
	if r := t.of(queueName); r != nil && !r.HasForeign && !r.isSealed() {
		if r.HasForeign = true; r.State != "" { // otherwise the message is about to open it
			t.put(r)
		}
	}
}

// IsDiscarding reports whether an execution is cancelled, abandoned or summarized, even if that is not committed yet.
func (t *Table) IsDiscarding(id string) bool {
	r := t.lookup(id)
	return r.State == protocol.ExecutionCancelled || r.Abandoned || r.Summary != nil
}

// OmitsResults implements join.Shard.
func (t *Table) OmitsResults(id string) bool { return t.lookup(id).OmitsResults }

// abandonDamagedJoins abandons the executions with joins if the ledger has lost commits, which could have held any of
// their results.
func (t *Table) abandonDamagedJoins() {
	if !t.Ledger.HasAcceptedLoss() {
		return
	}
	ids := slices.Collect(t.Joins.Executions())
	for id, r := range t.active {
		if i := slices.IndexFunc(r.queues, t.Stores.IsOnRemote); i >= 0 {
			t.NoteForeign(r.queues[i])
		}
		if r.HasFinal {
			ids = append(ids, id)
		} else if r.State == protocol.ExecutionOpen {
			r.OmitsResults = true
			t.put(r)
		}
	}
	for _, id := range ids {
		t.activate(t.lookup(id))
		t.Abandon(scope.ScopedName(id, ""))
	}
}
