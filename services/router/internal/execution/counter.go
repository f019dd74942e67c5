package execution

import (
	"cmp"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// counter reads what the shard holds of an execution. It changes nothing.
type counter struct {
	*Env

	remains *remains
}

// count counts r's messages in the shard.
func (ct *counter) count(r *run) *snapshot {
	c := &snapshot{id: r.id, run: r.Started, state: r.State, stamp: r.version, purge: r.purging, takenAt: time.Unix(0, ct.Clock.Wall)}
	if r.Summary != nil {
		return c
	}
	c.routes, c.isPartial = make(map[string]*routeSnapshot, len(r.queues)), r.Elsewhere
	c.isTracked, c.sparesDeadLetters, c.waits = r.isTracked(), r.sparesDeadLetters(), ct.waitsForSignals(r)
	for _, name := range r.queues {
		ct.countQueue(r, c, name)
		if ct.needsDepths(r) && !ct.remains.keepsDeadLetters(r, name) { // cleanUp drains such a queue, which can take long
			ct.addBrokers(r, c, name)
		}
	}
	for route, n := range ct.Joins.Held(r.id) {
		c.route(route).Held = n
	}
	c.isStale = ct.Joins.IsReleasing(r.id)
	ct.countItems(r, c)
	return c
}

func (ct *counter) countQueue(r *run, c *snapshot, name string) {
	rc, n := c.route(scope.Template(name)), ct.Queues.Counters(name)
	rc.Published, rc.Acknowledged = int64(n[ledger.Published]), int64(n[ledger.Acknowledged])
	rc.FailedAttempts, rc.Discarded = int64(n[ledger.Failed]+n[ledger.Rejected]), int64(n[ledger.Discarded])
	if r.HasForeign {
		rc.Published += int64(n[ledger.Surplus]) // a foreign message is counted when it is settled
	}
	rc.Ready = ct.held(name)
	if q := ct.Queues.Lookup(name); q != nil {
		rc.InFlight, rc.Delayed, rc.InHandover = int64(q.InFlight()), int64(q.Delayed), q.InHandover()+q.Staged()
		rc.Published += ct.Queues.Remote.OutboxLen(q)
		rc.isHeldBack = ct.isHeldBack(r, q)
		rc.Ready, rc.Consumers = max(0, rc.Ready-rc.InFlight-rc.Delayed-rc.InHandover), int64(q.ConsumerCount())
	} else {
		rc.Consumers = int64(ct.Queues.Routes.ConsumerCount(name))
	}
	if at := ct.Ledger.Queue(name); at != nil && at.Live > 0 {
		c.isSettling = true
	}
	// On a remote broker, retries, dead letters and redrives are not handovers.
	c.stamp += uint64(ledger.TotalIn(n)+ledger.TotalOut(n)) + n[ledger.Delivered] + n[ledger.Retried] + n[ledger.DeadLettered] + n[ledger.Redriven]
	c.isPartial = c.isPartial || n[ledger.HandoversSent] > 0
}

// needsDepths reports whether a snapshot must query r's remote brokers. An execution that a start request has
// created was never open to other programs, so its records suffice once its items have finished.
func (ct *counter) needsDepths(r *run) bool {
	return r.StartDigest == "" || r.HasForeign || !r.isTracked() || ct.Items.HasRecords(r.id)
}

// addBrokers adds the remote brokers of a queue to c, with the messages that only the counters can show to be there.
func (ct *counter) addBrokers(r *run, c *snapshot, name string) {
	rc := c.route(scope.Template(name))
	if rc.name, rc.brokers = name, ct.Queues.Remote.BrokersOf(name); len(rc.brokers) > 0 && rc.Pending() == 0 && !rc.isHeldBack {
		rc.expected = ct.Queues.Remote.Expect(name)
		if c.isTracked && !r.HasForeign && !ct.Queues.Remote.IsChanging(name) {
			rc.expected = queue.Expectation{}
		}
		n, lost := ct.Queues.Counters(name), ct.Items.Counts(name).Lost
		rc.expected.Messages -= lost
		c.hasLostForeign = c.hasLostForeign || r.HasForeign && int64(n[ledger.WrittenOff]) > ct.Items.Counts(name).Total()
		c.expectsMore = c.expectsMore || rc.expected.Messages > int64(n[ledger.DeadLettered])-int64(n[ledger.Redriven]) && rc.expected.Messages > 0
	}
	if pending := ct.Queues.Remote.PendingBrokerOf(name); pending != "" {
		c.doubt = "broker " + pending + " is not connected (check `waybill broker ls`)"
	} else if rc.expected.Unreliable != "" {
		c.doubt = "queue " + name + " cannot be counted yet, because " + rc.expected.Unreliable
	}
	c.isPartial = c.isPartial || len(rc.brokers) > 0
}

// countItems adds the failed, skipped and absent items of r to c.
func (ct *counter) countItems(r *run, c *snapshot) {
	items := ct.Items.Status(r.id)
	c.failures, c.isStale = items.Failures, c.isStale || items.IsIncomplete || r.skips > 0
	for route, n := range items.Routes {
		rc, name := c.route(route), scope.ScopedName(r.id, route)
		rc.Failed, rc.Skipped, rc.deadItems, rc.blocked = n.Failed, n.Skipped, n.Dead, ct.countBlocked(r, name)
		c.absent, c.scheduled, c.isPartial = c.absent+n.Absent, c.scheduled+n.Scheduled, c.isPartial || n.Absent+n.Dead+n.Pending > 0
		if c.isTracked && rc.Pending() == 0 && !rc.isHeldBack {
			rc.onBrokers, c.expectsMore = n.Pending, c.expectsMore || n.Pending > 0
		}
		q := ct.Queues.Lookup(name)
		if c.onBrokers += n.Pending; c.isTracked && n.Dead > 0 && r.State == protocol.ExecutionFailed {
			rc.maybeBlocked = n.Pending
			if q != nil { // n.Pending includes the entries that a broker has sent, but not those in the ledger
				rc.maybeBlocked += max(0, rc.blocked+int64(q.ParkedCount()-ct.Stores.LiveCount(name)))
			}
		}
		if q != nil && q.IsRecovering() && rc.Ready > 0 && r.State == protocol.ExecutionFailed {
			c.isStale = true // the messages may turn out to be blocked
		}
	}
}

// countBlocked returns the number of a closed execution's messages in a queue, if all wait behind its dead letters.
func (ct *counter) countBlocked(r *run, name string) int64 {
	q := ct.Queues.Lookup(name)
	if q == nil || !r.isClosed() || ct.Items.Counts(name).Dead == 0 || !r.isTracked() {
		return 0
	}
	return q.CountIfAllBlocked(func(id protocol.MessageID) bool { return !ct.Items.HasSkipRecord(name, id) })
}

// held returns the number of a queue's messages that the shard is storing, or has and is not settling.
func (ct *counter) held(name string) int64 {
	n := ct.Ledger.Unsettled(name) + int64(ct.Stores.LiveCount(name))
	if q := ct.Queues.Lookup(name); q != nil {
		n += q.Staged()
	}
	return n
}

// isBusy reports whether the shard itself has a message of r that does not wait for a failed item.
func (ct *counter) isBusy(r *run) bool {
	for range r.queues {
		r.busyQueue %= len(r.queues)
		name := r.queues[r.busyQueue]
		q := ct.Queues.Lookup(name)
		if q != nil && (q.InFlight() > 0 || q.Staged() > 0) || ct.held(name) > ct.countBlocked(r, name) && (q == nil || !ct.isHeldBack(r, q)) {
			return true
		}
		r.busyQueue++
	}
	return false
}

// isHeldBack reports whether all messages of q wait for r to be resumed, or for the backlog of a later route. That route is
// active, held back itself, or has only failed items.
func (ct *counter) isHeldBack(r *run, q *queue.Queue) bool {
	if !r.isClosed() || !r.isTracked() || q.InFlight()+q.Deciding() > 0 || q.Staged()+q.InHandover() > 0 {
		return false
	}
	if n := ct.Items.Counts(q.Name); n.Absent > 0 || n.Pending+ct.held(q.Name) == 0 {
		return false
	}
	if q.IsHaltedBy(r.halt()) {
		return true
	}
	// An acknowledgment that waits would resume a failed execution later.
	return q.Pressure() != nil && q.Pressure().IsWaiting() && len(ct.Ledger.RecordsOf(r.id, ledger.RecordFailure)) > 0 && !ct.Shard.HasUnstoredAcks(q)
}

// revalidate compares a completed snapshot with the shard's present state.
func (ct *counter) revalidate(r *run, c *snapshot) {
	now := ct.count(r)
	c.isStale = c.isStale || now.isStale || now.stamp != c.stamp || now.state != c.state || now.active() > 0 ||
		now.absent != c.absent || now.waits != c.waits || now.onBrokers != c.onBrokers || now.total().Skipped != c.total().Skipped
	c.isStale = c.isStale || !ct.Lease.HoldsLease() // a message may have arrived at the shard's next owner
	c.doubt = cmp.Or(c.doubt, now.doubt)
	c.isRedriving = c.isRedriving || ct.Clock.Now < r.redrivingUntil
	if c.isRedriving = c.isRedriving && r.isResumed && c.total().Failed > 0; c.isRedriving {
		c.isStale = true // it would otherwise fail again between any two batches
	}
}

// hasWork reports whether r has a message that can run without a redrive or a skip.
func (ct *counter) hasWork(r *run) bool {
	return ct.isBusy(r) || ct.Joins.IsReleasing(r.id) || ct.Signals.Waits(r.id) > 0 || ct.Ledger.RecordUsage(r.id, ledger.RecordAbsence, ledger.RecordPending).Memory > 0
}

func (ct *counter) hasDeliveries(queueName string) bool {
	q := ct.Queues.Lookup(queueName)
	return q != nil && q.InFlight() > 0
}

// waitsForSignals returns the number of r's messages that a signal or a timeout can still release.
func (ct *counter) waitsForSignals(r *run) int64 {
	if !r.isTracked() || r.Abandoned || r.isOutOfQuota() {
		return 0
	}
	return ct.Signals.Waits(r.id)
}

// onlyAwaitsSignals reports whether r awaits a signal, and has no item outside its queues in the shard.
func (ct *counter) onlyAwaitsSignals(r *run) bool {
	return ct.Signals.Waits(r.id) > 0 && !ct.Items.HasRecords(r.id)
}
