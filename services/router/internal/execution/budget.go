package execution

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// maxOverBudgetRoutes limits wire.ExecutionRecord.OverBudget.
const maxOverBudgetRoutes = 16

// fitsBudgets reports whether r would stop now, and may skip all of its failed items instead.
func (cn conclusion) fitsBudgets() bool {
	t, r, c := cn.table, cn.run, cn.counts
	if r.State != protocol.ExecutionRunning || r.Abandoned || !c.isQuiet() || c.total().Failed == 0 {
		return false
	}
	for route, n := range c.routes {
		if n.Failed > 0 && cn.exceedsBudget(scope.ScopedName(r.id, route), n) {
			return false
		}
	}
	keys, areSkippable := t.Items.FailureKeys(r.id)
	for route, newest := range r.OverBudget {
		if k, hasFailed := keys[route]; hasFailed && uint64(k.Oldest) <= newest {
			return false
		}
	}
	return areSkippable
}

// exceedsBudget reports whether a queue with failed items has too many, or no success. Without a success, the cause is more
// likely the stage than its items.
func (cn conclusion) exceedsBudget(queueName string, n *routeSnapshot) bool {
	return n.Acknowledged == 0 || n.Failed+n.Skipped > cn.table.Queues.MaxFailed(queueName)
}

// noteExceededBudgets records, for an execution that fails, the failed items that no budget may skip later. A slow redrive
// would otherwise lose its last items, as soon as they fit.
func (cn conclusion) noteExceededBudgets() {
	t, r, c := cn.table, cn.run, cn.counts
	previous := r.OverBudget
	r.OverBudget = make(map[string]uint64)
	keys, _ := t.Items.FailureKeys(r.id)
	for route, k := range keys {
		switch name := scope.ScopedName(r.id, route); {
		case t.Queues.MaxFailed(name) == 0, len(r.OverBudget) == maxOverBudgetRoutes:
		case cn.exceedsBudget(name, c.route(route)):
			r.OverBudget[route] = uint64(k.Newest)
		case uint64(k.Oldest) <= previous[route]:
			r.OverBudget[route] = min(previous[route], uint64(k.Newest)) // resharding can lower the keys
		}
	}
}
