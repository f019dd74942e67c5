package join

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// IsReleasing reports whether a join of the execution has no member left, and its message is about to be stored.
func (t *Table) IsReleasing(execution string) bool {
	g := t.groups[execution]
	return g != nil && g.ready > 0
}

// Executions iterates over the executions that have joins.
func (t *Table) Executions() iter.Seq[string] { return maps.Keys(t.groups) }

// Held returns the number of an execution's waiting joins, by the route of their message.
func (t *Table) Held(execution string) map[string]int64 {
	if g := t.groups[execution]; g != nil {
		return g.held.byRoute()
	}
	return nil
}

// HasHeld reports whether the message of a waiting join is for the given queue.
func (t *Table) HasHeld(queueName string) (found bool) {
	if g := t.groups[scope.ExecutionOf(queueName)]; g != nil {
		_, found = g.held.search(queueName)
	}
	return found
}

func (c *queueCounts) byRoute() map[string]int64 {
	if len(*c) == 0 {
		return nil
	}
	counts := make(map[string]int64, len(*c))
	for _, q := range *c {
		counts[scope.Template(q.queue)] = q.n
	}
	return counts
}

// Describe returns protocol.ExecutionStatus.Joins.
func (t *Table) Describe(execution string) []protocol.JoinStatus {
	g := t.groups[execution]
	if g == nil {
		return nil
	}
	var all []protocol.JoinStatus
	g.sumSkips()
	for _, j := range t.selectWaiting(g) {
		all = append(all, protocol.JoinStatus{
			Route: scope.Template(j.queue), MessageID: j.held.ID.String(), Final: j.number == message.OutermostJoin,
			Pending: j.pending.byRoute(), Failed: j.failed, Skipped: j.skipped + j.innerSkipped, Results: int64(j.resultCount),
		})
	}
	return all
}

// selectWaiting returns the outermost join and some other waiting ones, first those with failed members.
func (t *Table) selectWaiting(g *group) (selected []*join) {
	add := func(j *join) (hasRoom bool) {
		if j != nil && j.held != nil && len(selected) < protocol.MaxStatusItems && !slices.Contains(selected, j) {
			selected = append(selected, j)
		}
		return len(selected) < protocol.MaxStatusItems
	}
	add(g.joins.get(message.OutermostJoin))
	for j := range g.failing {
		if !add(j) {
			break
		}
	}
	for _, e := range t.Ledger.RecordsOf(g.execution, ledger.RecordHeld) {
		if !add(g.joins.get(t.Ledger.Membership(e).Consumes)) {
			break
		}
	}
	slices.SortFunc(selected, func(a, b *join) int {
		return cmp.Or(cmp.Compare(b.failed, a.failed), cmp.Compare(a.held.Key, b.held.Key))
	})
	return selected
}
