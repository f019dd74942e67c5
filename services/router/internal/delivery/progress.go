package delivery

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// ProgressOf returns protocol.ExecutionStatus.Progress.
func (tr *Tracker) ProgressOf(execution string) (all []protocol.StageProgress) {
	var reporting []*Delivery
	for d := range tr.running() {
		if d.Progress != nil && scope.ExecutionOf(d.Queue.Name) == execution {
			reporting = append(reporting, d)
		}
	}
	slices.SortFunc(reporting, func(a, b *Delivery) int {
		return cmp.Or(cmp.Compare(a.Started, b.Started), cmp.Compare(a.Entry.Key, b.Entry.Key))
	})
	for _, d := range reporting[:min(len(reporting), protocol.MaxStatusProgress)] {
		all = append(all, protocol.StageProgress{Route: scope.Template(d.Queue.Name), MessageID: d.Entry.ID.String(), Value: d.Progress})
	}
	return all
}
