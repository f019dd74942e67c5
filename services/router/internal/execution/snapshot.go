package execution

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// snapshot counts the messages of an execution. Table.count adds those in the shard. If the snapshot is partial,
// Services.complete then adds the others, outside the shard's goroutine.
//
// A message enters or leaves another place only by way of the shard, or by being discarded there. If the shard has
// no message before and after the queries, and has counted no change between them, then they have missed none.
type snapshot struct {
	id     string
	state  protocol.ExecutionState
	routes map[string]*routeSnapshot
	stamp  uint64 // changes when the record does, or a message enters or leaves the shard

	isPartial   bool // other services or brokers may hold messages
	isStale     bool // the shard has changed since the count, or is about to release a join
	isSettling  bool // a settlement that the count relies on is not committed
	expectsMore bool // the counters place pending messages on a broker
	purge       bool
	takenAt     time.Time
	doubt       string // see protocol.ExecutionStatus.PartialReason

	run               int64 // see wire.HoldingsRequest
	isTracked         bool  // see Table.isTracked
	isConfirmed       bool  // see wire.HoldingsRequest.Confirm
	isRedriving       bool  // see wire.HoldingsReply
	isBrokerDown      bool
	sparesDeadLetters bool  // see run.sparesDeadLetters
	absent            int64 // items that the retry service should have
	scheduled         int64 // the part of absent that has had no attempt
	waits             int64 // messages that are held until a signal
	onBrokers         int64 // pending items of remote brokers
	hasLostForeign    bool  // an operator has accepted the loss of messages without records
	deadBytes         int64 // of the dead letters in the DLQ shard
	failures          []protocol.FailedItem
}

// routeSnapshot counts the messages of one queue.
type routeSnapshot struct {
	protocol.ExecutionCounts
	name          string // of the queue; set with brokers
	brokers       []queue.RemoteQueue
	expected      queue.Expectation // unset if the shard itself holds messages of the queue
	isMissing     bool              // its brokers have lost messages
	isHeldBack    bool              // see Table.isHeldBack
	onBrokers     int64             // its pending items; like expected, 0 if the shard holds any
	deadItems     int64             // the part of Failed that was dead-lettered
	blocked       int64             // the part of Ready that waits for failed items
	reported      int64             // the part of Ready that comes from the brokers' depths
	deadOnBrokers int64             // the part of Dead that comes from the brokers' depths
	// maybeBlocked counts the pending items of a failed execution that may wait on a broker behind a dead letter. The
	// shard finds out only when a consumer receives them.
	maybeBlocked int64
}

func (c *snapshot) route(name string) *routeSnapshot {
	if c.routes[name] == nil {
		c.routes[name] = new(routeSnapshot)
	}
	return c.routes[name]
}

func (c *snapshot) total() (sum protocol.ExecutionCounts) {
	for _, r := range c.routes {
		sum.Published += r.Published
		sum.Acknowledged += r.Acknowledged
		sum.FailedAttempts += r.FailedAttempts
		sum.Discarded += r.Discarded
		sum.Ready += r.Ready
		sum.InFlight += r.InFlight
		sum.Delayed += r.Delayed
		sum.InHandover += r.InHandover
		sum.Dead += r.Dead
		sum.Held += r.Held
		sum.Failed += r.Failed
		sum.Skipped += r.Skipped
		sum.Consumers += r.Consumers
	}
	return sum
}

// active returns the number of messages that can finish without a redrive or a skip.
func (c *snapshot) active() (n int64) {
	for _, r := range c.routes {
		if !r.isHeldBack {
			n += r.Pending() - r.blocked
		}
	}
	return n
}

// hasNewWork reports whether a failed execution certainly has a message that can finish without a redrive or a skip.
//
// The depth of a queue with blocked messages is no proof, because it can still include those that the shard has received.
// A foreign message in such a queue resumes the execution when it arrives.
func (c *snapshot) hasNewWork() bool {
	n := c.active()
	for _, r := range c.routes {
		if r.isHeldBack {
			continue
		}
		if n -= r.InHandover; r.blocked > 0 {
			n -= min(r.reported, max(0, r.Ready-r.blocked))
		}
	}
	return n > 0 && c.doubt == ""
}

// isIdle reports whether the execution certainly has only failed items and messages that wait for them. Once it is
// closed and has a failed item, messages may also wait for signals.
func (c *snapshot) isIdle() bool {
	return c.isQuiet() && c.active() == 0 && (c.waits == 0 || c.state != protocol.ExecutionOpen && c.total().Failed > 0)
}

// isQuiet is like isIdle, but also permits scheduled messages and awaited signals.
func (c *snapshot) isQuiet() bool { return !c.isStale && c.doubt == "" && c.active() <= c.scheduled }

// mayBeIdle reports whether the shard's own count leaves a good chance that the execution is idle, or that it can skip
// its failed items.
func (c *snapshot) mayBeIdle() bool {
	return !c.expectsMore && c.isQuiet() && c.active() == 0 && (c.waits == 0 || c.total().Failed > 0)
}

// dropDoubleCounts prepares c for display. A message in handover is briefly counted by both its sender and its receiver.
func (c *snapshot) dropDoubleCounts() {
	for _, r := range c.routes {
		if excess := r.Pending() + r.Dead + r.Acknowledged + r.Discarded - r.Published; excess > 0 && len(r.brokers) == 0 {
			r.InHandover -= min(excess, r.InHandover)
		}
	}
}

// usedRoutes returns the first routes that have had a message.
func (c *snapshot) usedRoutes() []string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(c.routes)), func(name string) bool {
		return c.routes[name].ExecutionCounts == protocol.ExecutionCounts{Consumers: c.routes[name].Consumers}
	})
	return names[:min(len(names), protocol.MaxStatusRoutes)]
}

// count counts r's messages in the shard.
func (t *Table) count(r *run) *snapshot {
	c := &snapshot{id: r.id, run: r.Started, state: r.State, stamp: r.version, purge: r.purging, takenAt: time.Unix(0, t.Clock.Wall)}
	if r.Summary != nil {
		return c
	}
	c.routes, c.isPartial = make(map[string]*routeSnapshot, len(r.queues)), r.Elsewhere
	c.isTracked, c.sparesDeadLetters, c.waits = t.isTracked(r), r.sparesDeadLetters(), t.waitsForSignals(r)
	for _, name := range r.queues {
		t.countQueue(r, c, name)
		if t.needsDepths(r) && !t.keepsDeadLetters(r, name) { // cleanUp drains such a queue, which can take long
			t.addBrokers(r, c, name)
		}
	}
	for route, n := range t.Joins.Held(r.id) {
		c.route(route).Held = n
	}
	c.isStale = t.Joins.IsReleasing(r.id)
	t.countItems(r, c)
	return c
}

func (t *Table) countQueue(r *run, c *snapshot, name string) {
	rc, n := c.route(scope.Template(name)), t.Queues.Counters(name)
	rc.Published, rc.Acknowledged = int64(n[ledger.Published]), int64(n[ledger.Acknowledged])
	rc.FailedAttempts, rc.Discarded = int64(n[ledger.Failed]+n[ledger.Rejected]), int64(n[ledger.Discarded])
	if r.HasForeign {
		rc.Published += int64(n[ledger.Surplus]) // a foreign message is counted when it is settled
	}
	rc.Ready = t.held(name)
	if q := t.Queues.Lookup(name); q != nil {
		rc.InFlight, rc.Delayed, rc.InHandover = int64(q.InFlight()), int64(q.Delayed), q.InHandover()+q.Staged()
		rc.Published += t.Queues.Remote.OutboxLen(q)
		rc.isHeldBack = t.isHeldBack(r, q)
		rc.Ready, rc.Consumers = max(0, rc.Ready-rc.InFlight-rc.Delayed-rc.InHandover), int64(q.ConsumerCount())
	} else {
		rc.Consumers = int64(t.Queues.Routes.ConsumerCount(name))
	}
	if at := t.Ledger.Queue(name); at != nil && at.Live > 0 {
		c.isSettling = true
	}
	// On a remote broker, retries, dead letters and redrives are not handovers.
	c.stamp += uint64(ledger.TotalIn(n)+ledger.TotalOut(n)) + n[ledger.Delivered] + n[ledger.Retried] + n[ledger.DeadLettered] + n[ledger.Redriven]
	c.isPartial = c.isPartial || n[ledger.HandoversSent] > 0
}

// needsDepths reports whether a snapshot must query r's remote brokers. An execution that a start request has
// created was never open to other programs, so its records suffice once its items have finished.
func (t *Table) needsDepths(r *run) bool {
	return r.StartDigest == "" || r.HasForeign || !t.isTracked(r) || t.Items.HasRecords(r.id)
}

// addBrokers adds the remote brokers of a queue to c, with the messages that only the counters can show to be there.
func (t *Table) addBrokers(r *run, c *snapshot, name string) {
	rc := c.route(scope.Template(name))
	if rc.name, rc.brokers = name, t.Queues.Remote.BrokersOf(name); len(rc.brokers) > 0 && rc.Pending() == 0 && !rc.isHeldBack {
		rc.expected = t.Queues.Remote.Expect(name)
		if c.isTracked && !r.HasForeign && !t.Queues.Remote.IsChanging(name) {
			rc.expected = queue.Expectation{}
		}
		n, lost := t.Queues.Counters(name), t.Items.Counts(name).Lost
		rc.expected.Messages -= lost
		c.hasLostForeign = c.hasLostForeign || r.HasForeign && int64(n[ledger.WrittenOff]) > t.Items.Counts(name).Total()
		c.expectsMore = c.expectsMore || rc.expected.Messages > int64(n[ledger.DeadLettered])-int64(n[ledger.Redriven]) && rc.expected.Messages > 0
	}
	if pending := t.Queues.Remote.PendingBrokerOf(name); pending != "" {
		c.doubt = "broker " + pending + " is not connected (check `waybill broker ls`)"
	} else if rc.expected.Unreliable != "" {
		c.doubt = "queue " + name + " cannot be counted yet, because " + rc.expected.Unreliable
	}
	c.isPartial = c.isPartial || len(rc.brokers) > 0
}

// held returns the number of a queue's messages that the shard is storing, or has and is not settling.
func (t *Table) held(name string) int64 {
	n := t.Ledger.Unsettled(name) + int64(t.Stores.LiveCount(name))
	if q := t.Queues.Lookup(name); q != nil {
		n += q.Staged()
	}
	return n
}

// isBusy reports whether the shard itself has a message of r that does not wait for a failed item.
func (t *Table) isBusy(r *run) bool {
	for range r.queues {
		r.busyQueue %= len(r.queues)
		name := r.queues[r.busyQueue]
		q := t.Queues.Lookup(name)
		if q != nil && (q.InFlight() > 0 || q.Staged() > 0) || t.held(name) > t.countBlocked(r, name) && (q == nil || !t.isHeldBack(r, q)) {
			return true
		}
		r.busyQueue++
	}
	return false
}

// isHeldBack reports whether all messages of q wait for r to be resumed, or for the backlog of a later route. That route is
// active, held back itself, or has only failed items.
func (t *Table) isHeldBack(r *run, q *queue.Queue) bool {
	if !r.isClosed() || !t.isTracked(r) || q.InFlight()+q.Deciding() > 0 || q.Staged()+q.InHandover() > 0 {
		return false
	}
	if n := t.Items.Counts(q.Name); n.Absent > 0 || n.Pending+t.held(q.Name) == 0 {
		return false
	}
	if q.IsHaltedBy(r.halt()) {
		return true
	}
	// An acknowledgment that waits would resume a failed execution later.
	return q.Pressure() != nil && q.Pressure().IsWaiting() && len(t.Ledger.RecordsOf(r.id, ledger.RecordFailure)) > 0 && !t.Shard.HasUnstoredAcks(q)
}

// revalidate compares a completed snapshot with the shard's present state.
func (t *Table) revalidate(r *run, c *snapshot) {
	now := t.count(r)
	c.isStale = c.isStale || now.isStale || now.stamp != c.stamp || now.state != c.state || now.active() > 0 ||
		now.absent != c.absent || now.waits != c.waits || now.onBrokers != c.onBrokers || now.total().Skipped != c.total().Skipped
	c.isStale = c.isStale || !t.Lease.HoldsLease() // a message may have arrived at the shard's next owner
	c.doubt = cmp.Or(c.doubt, now.doubt)
	c.isRedriving = c.isRedriving || t.Clock.Now < r.redrivingUntil
	if c.isRedriving = c.isRedriving && r.isResumed && c.total().Failed > 0; c.isRedriving {
		c.isStale = true // it would otherwise fail again between any two batches
	}
}

// brokerOf returns the name of a remote broker that has the queue or has not confirmed its deletion, or "".
func (t *Table) brokerOf(name string) string {
	for _, r := range t.Stores.Remotes {
		if r.Store.HasQueue(name) || broker.RecordsQueue(t.Ledger.Metadata(broker.QueueMetadataKey(r.ID, name))) {
			return r.ID
		}
	}
	return t.Queues.Remote.PendingBrokerOf(name)
}
