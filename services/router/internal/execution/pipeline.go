package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// preparePipeline creates the queues that are likely to follow an execution's first queue, on the brokers where a new
// queue delays its first publish. Their consumers declare them, so the delays overlap. They are ordinary queues of the
// execution and are deleted with it. At least half of MaxRoutes remains for other routes.
func (t *Table) preparePipeline(first string) {
	r := t.of(first)
	if r == nil || r.isPrepared || r.isSealed() {
		return
	}
	r.isPrepared = true
	if !slices.ContainsFunc(t.Stores.Remotes, delaysNewQueues) {
		return
	}
	for _, name := range t.Queues.PipelineOf(first) {
		if r.routeCount() < t.MaxRoutes/2 && delaysNewQueues(t.Queues.GetOrTemporary(name).Remote()) {
			t.Queues.GetOrCreate(name)
		}
	}
}

func delaysNewQueues(r *stores.Remote) bool { return r != nil && r.Info().DelaysNewQueues }
