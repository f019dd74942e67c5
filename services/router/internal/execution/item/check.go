package item

import "github.com/waybill-mq/waybill/services/router/invariant"

// Check recomputes the counts of each queue from the ledger's records. It skips an execution while records other than
// those of pending items are being committed.
func (t *Table) Check(r *invariant.Report) {
	byQueue := make(map[string]Counts)
	for e := range t.Ledger.Records() {
		r.Visit()
		if e.RecordKind().IsItem() && !e.IsLeaving() {
			byQueue[e.Queue.Name] = byQueue[e.Queue.Name].with(t.recordOf(e), 1)
			r.Forbid(e.Queue.Name, "an item record is not counted", t.routeOf(e.Queue.Name) == nil)
		}
	}
	for _, g := range t.groups {
		if g.uncommitted > 0 {
			continue
		}
		for name, route := range g.routes {
			c := byQueue[name]
			for _, e := range route.numbered {
				if e == nil {
					c.Pending++
				}
			}
			r.Equal(name, "the item counts", route.Counts, c)
		}
	}
}
