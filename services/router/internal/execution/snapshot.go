package execution

import (
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// snapshot counts the messages of an execution. counter.count adds those in the shard. If the snapshot is partial,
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
	isTracked         bool  // see run.isTracked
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
	isHeldBack    bool              // see counter.isHeldBack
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
