package execution

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
)

// maxFailureBytes limits the encoded failures of a summary, which must fit into one metadata entry.
const maxFailureBytes = 8 << 10

// defaultResumableMs is how long a failed execution can be resumed.
const defaultResumableMs = int64(7 * 24 * time.Hour / time.Millisecond)

// RunOf implements item.Shard.
func (t *Table) RunOf(queueName string) item.Run {
	id := scope.ExecutionOf(queueName)
	if id == "" {
		return item.Run{}
	}
	r := t.lookup(id)
	return item.Run{Started: r.Started, IsTracked: r.isTracked(), HasSummary: r.Summary != nil}
}

// BacklogChanged implements item.Shard.
func (t *Table) BacklogChanged(queueName string) {
	if q := t.Queues.Lookup(queueName); q != nil && q.Pressure() != nil {
		q.Pressure().BacklogChanged()
	}
}

// maxRemovalRoutes limits wire.ExecutionRecord.Removals. The removed items of further routes count as lost.
const maxRemovalRoutes = 16

// Removals returns the element of wire.ExecutionRecord.Removals for a queue.
func (t *Table) Removals(queueName string) wire.Removals {
	return t.lookup(scope.ExecutionOf(queueName)).Removals[scope.Template(queueName)]
}

// AddRemovals stages a change of that element. It abandons an execution if some of the messages had no record.
func (t *Table) AddRemovals(queueName string, change wire.Removals) {
	r, route := t.of(queueName), scope.Template(queueName)
	if r == nil || !r.isTracked() || change == (wire.Removals{}) {
		return
	}
	n, pending := r.Removals[route], t.Items.Counts(queueName).Pending
	r.Abandoned = r.Abandoned || r.HasForeign && change.Messages > pending
	n.Messages, n.Requests = min(max(0, n.Messages+change.Messages), pending), max(0, n.Requests+change.Requests)
	if r.Removals == nil {
		r.Removals = make(map[string]wire.Removals)
	}
	if r.Removals[route] = n; n == (wire.Removals{}) || len(r.Removals) > maxRemovalRoutes {
		delete(r.Removals, route)
	}
	t.put(r)
}

// NotePurge stages that actor is about to purge a queue, so that the cause of its execution's failure can name the purge.
func (t *Table) NotePurge(queueName, actor string, isOfAllQueues bool) {
	r := t.of(queueName)
	if r == nil || !r.isTracked() {
		return
	}
	purged := "the queue of stage " + scope.Template(queueName) + " was"
	if isOfAllQueues {
		purged = "the execution's queues were"
	}
	if text := purged + " purged by " + cmp.Or(actor, "an operator"); text != r.Purge {
		r.Purge = text
		t.put(r)
	}
}

// auditItems finds the items that storage damage has removed. It must be called when the shard opens.
func (t *Table) auditItems() {
	leaving := make(map[*ledger.Queue]int64)
	for e := range t.Ledger.Scan() {
		if e.IsLeaving() {
			leaving[e.Queue]++
		}
	}
	for at := range t.Ledger.Queues() {
		messages := at.Live - leaving[at]
		if item.Unfinished(at.Counters.All()) <= messages { // the usual case, which needs no lookup by name
			continue
		}
		r := t.of(at.Name)
		if r == nil || !r.isTracked() || r.HasForeign || t.remains.brokerOf(at.Name) != "" || !t.Items.Audit(at.Name, t.Queues.Counters(at.Name), messages) {
			continue
		}
		// The lost item could be the final stage, or a member of any join.
		if r.HasFinal || len(t.Joins.Held(r.id)) > 0 {
			t.Abandon(at.Name)
		}
	}
}

// resumeWindow returns the time for which r, which has failed, can still be resumed without a wait for a signal.
func (r *run) resumeWindow(nowMs int64) time.Duration {
	return time.Duration(r.Ended+r.resumableMs()-nowMs) * time.Millisecond
}

func (r *run) resumableMs() int64 { return cmp.Or(r.ResumableMs, defaultResumableMs) }

// hasRedrivable reports whether the execution may have a dead letter that is not skipped.
func (c *snapshot) hasRedrivable() bool {
	for _, r := range c.routes {
		if r.Dead > r.Skipped || min(r.Dead, r.deadItems) > 0 {
			return true
		}
	}
	return false
}

// needsSkip reports whether a failed item certainly has no dead letter.
func (c *snapshot) needsSkip() bool {
	isIdle := c.isIdle()
	for _, r := range c.routes {
		if r.Failed > r.deadItems || isIdle && r.deadItems > r.Dead {
			return true
		}
	}
	return false
}

// summarizeItems copies the failed and skipped items of c to r.
func (r *run) summarizeItems(c *snapshot) {
	if len(c.failures) == 0 {
		return
	}
	total, size := c.total(), 0
	r.ItemCounts = map[string][2]int64{"": {total.Failed, total.Skipped}}
	for _, f := range c.failures {
		encoded, _ := json.Marshal(f) //nolint:errchkjson // it has only strings and booleans
		if size += len(encoded); size <= maxFailureBytes {
			r.Failures = append(r.Failures, f)
		}
	}
	size = 0
	for _, name := range c.usedRoutes() {
		if n := c.routes[name]; n.Failed+n.Skipped > 0 && size < maxFailureBytes/2 {
			r.ItemCounts[name], size = [2]int64{n.Failed, n.Skipped}, size+len(name)
		}
	}
}
