package execution

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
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
	return item.Run{Started: r.Started, IsTracked: t.isTracked(r), HasSummary: r.Summary != nil}
}

// BacklogChanged implements item.Shard.
func (t *Table) BacklogChanged(queueName string) {
	if q := t.Queues.Lookup(queueName); q != nil && q.Pressure() != nil {
		q.Pressure().BacklogChanged()
	}
}

// isTracked reports whether the outcome of r depends on the records of its items.
func (t *Table) isTracked(r *run) bool {
	return r.State != "" && r.State != protocol.ExecutionCancelled && r.Summary == nil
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
	if r == nil || !t.isTracked(r) || change == (wire.Removals{}) {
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
		if r == nil || !t.isTracked(r) || r.HasForeign || t.brokerOf(at.Name) != "" || !t.Items.Audit(at.Name, t.Queues.Counters(at.Name), messages) {
			continue
		}
		// The lost item could be the final stage, or a member of any join.
		if r.HasFinal || len(t.Joins.Held(r.id)) > 0 {
			t.Abandon(at.Name)
		}
	}
}

// countItems adds the failed, skipped and absent items of r to c.
func (t *Table) countItems(r *run, c *snapshot) {
	items := t.Items.Status(r.id)
	c.failures, c.isStale = items.Failures, c.isStale || items.IsIncomplete || r.skips > 0
	for route, n := range items.Routes {
		rc, name := c.route(route), scope.ScopedName(r.id, route)
		rc.Failed, rc.Skipped, rc.deadItems, rc.blocked = n.Failed, n.Skipped, n.Dead, t.countBlocked(r, name)
		c.absent, c.scheduled, c.isPartial = c.absent+n.Absent, c.scheduled+n.Scheduled, c.isPartial || n.Absent+n.Dead+n.Pending > 0
		if c.isTracked && rc.Pending() == 0 && !rc.isHeldBack {
			rc.onBrokers, c.expectsMore = n.Pending, c.expectsMore || n.Pending > 0
		}
		q := t.Queues.Lookup(name)
		if c.onBrokers += n.Pending; c.isTracked && n.Dead > 0 && r.State == protocol.ExecutionFailed {
			rc.maybeBlocked = n.Pending
			if q != nil { // n.Pending includes the entries that a broker has sent, but not those in the ledger
				rc.maybeBlocked += max(0, rc.blocked+int64(q.ParkedCount()-t.Stores.LiveCount(name)))
			}
		}
		if q != nil && q.IsRecovering() && rc.Ready > 0 && r.State == protocol.ExecutionFailed {
			c.isStale = true // the messages may turn out to be blocked
		}
	}
}

// countBlocked returns the number of a closed execution's messages in a queue, if all wait behind its dead letters.
func (t *Table) countBlocked(r *run, name string) int64 {
	q := t.Queues.Lookup(name)
	if q == nil || !r.isClosed() || t.Items.Counts(name).Dead == 0 || !t.isTracked(r) {
		return 0
	}
	return q.CountIfAllBlocked(func(id protocol.MessageID) bool { return !t.Items.HasSkipRecord(name, id) })
}

// concludeTracked is the part of conclude for an idle execution whose items have records.
func (t *Table) concludeTracked(r *run, c *snapshot) {
	switch total := c.total(); {
	case c.absent > 0:
		if c.isStale = true; c.isConfirmed {
			t.Items.MarkLost(r.id)
		}
	case r.State == protocol.ExecutionOpen, r.hasUncheckedDeadLetters(c):
	case total.Failed+total.Held+total.Pending()+c.onBrokers == 0 && total.Dead <= total.Skipped && !r.Abandoned:
		if r.Final != nil {
			t.holdFinal(r, c)
		} else {
			t.end(r, c, protocol.ExecutionSucceeded)
		}
	case r.State != protocol.ExecutionFailed || !t.isResumable(r, c):
		t.end(r, c, protocol.ExecutionFailed)
	}
}

// isResumable reports whether r, which has ended, must keep its queues for a redrive or a skip.
func (t *Table) isResumable(r *run, c *snapshot) bool {
	return r.State == protocol.ExecutionFailed && (t.resumeWindow(r) > 0 || c.waits > 0) && (c.hasRedrivable() || !r.Abandoned)
}

// resumeWindow returns the time for which r, which has failed, can still be resumed without a wait for a signal.
func (t *Table) resumeWindow(r *run) time.Duration {
	return time.Duration(r.Ended+r.resumableMs()-t.nowMs()) * time.Millisecond
}

func (r *run) resumableMs() int64 { return cmp.Or(r.ResumableMs, defaultResumableMs) }

// resumableUntil returns the earliest time at which r, which has failed, can expire. The end of a wait for a signal
// resumes it, so the whole period is still ahead while it has one.
func (t *Table) resumableUntil(r *run) int64 {
	if t.waitsForSignals(r) > 0 {
		return t.nowMs() + r.resumableMs()
	}
	return r.Ended + r.resumableMs()
}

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

// explainFailure sets the Reason and Cause of a failed execution's status.
func (r *run) explainFailure(s *protocol.ExecutionStatus) {
	if s.State == protocol.ExecutionFailed {
		s.Reason, s.Cause = cmp.Or(r.Reason, protocol.EndFailedItems), cmp.Or(r.Cause, causeOf(s))
	}
}

func causeOf(s *protocol.ExecutionStatus) string {
	if len(s.Failures) == 0 || s.Failures[0].Skipped {
		if i := slices.IndexFunc(s.Routes, func(r protocol.RouteStatus) bool { return r.Dead > r.Skipped }); i >= 0 {
			return "stage " + s.Routes[i].Route + " has dead letters"
		}
		return "messages were discarded or lost"
	}
	first := s.Failures[0]
	cause := "an item of stage " + first.Route
	if first.Final {
		cause = "the final stage " + first.Route
	}
	switch first.Kind {
	case protocol.FailureDead:
		cause += " failed: " + first.Error
	case protocol.FailureExpired:
		cause += " expired" // an attempt may have started on a remote broker before a crash
	default:
		cause += " was " + string(first.Kind)
	}
	if s.Failed > 1 {
		cause += fmt.Sprintf(" (%d items have failed)", s.Failed)
	}
	return cause
}
