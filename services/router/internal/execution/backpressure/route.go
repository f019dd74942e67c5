package backpressure

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

const (
	// backlogPerDelivery is the allowance for each delivery in flight, which keeps a route with many workers busy. Unlike
	// the workers' concurrency, their deliveries are already divided among the executions.
	backlogPerDelivery = 4
	// maxRefillBudgets limits the allowance for a slow predecessor, in multiples of the budget.
	maxRefillBudgets = 8
	// deadlockPatience is how long a route with workers may deliver nothing while it delays an awaited message.
	deadlockPatience = int64(time.Second)
	// recheckInterval is how often a waiting route is dispatched. A wait can end while no backlog changes, because thresholds
	// depend on the free quota, and deadlockPatience on the time.
	recheckInterval = int64(time.Second)
)

// route is a node of a graph. It implements queue.Pressure.
type route struct {
	graph *graph
	queue *queue.Queue

	successors, predecessors routeSet
	cycle                    *route // the same for all routes that reach each other
	isInCycle, feedsItself   bool
	latestTarget             *route // spares most follow-ups the lookup of their edge

	isFull       bool          // its backlog pauses its predecessors
	hasChanged   bool          // listed in Controller.changed
	refillTime   time.Duration // the duration of the handler that has fed it last
	ignoredUntil int64         // see Controller.Ignore

	input          size // recent messages that its predecessors have sent
	fullSuccessors int
	window         window
	awaited        *broker.Entry // the newest message that was passed to Controller.Await
	awaitedUntil   int64
	wakeAt         int64 // the time of its alarm, or 0
}

func routeOf(q *queue.Queue) *route {
	if r, ok := q.Pressure().(*route); ok {
		return r
	}
	return nil
}

// addInput records messages for r. It halves the sums from time to time, so that recent messages weigh most.
func (r *route) addInput(messages, bytes int64) {
	if r.input.messages > maxBudgetMessages {
		r.input = size{r.input.messages / 2, r.input.bytes / 2}
	}
	r.input = size{r.input.messages + messages, r.input.bytes + bytes}
}

// meanSize estimates the bytes of one of r's messages. Those that are retried or dead are in other services.
func (r *route) meanSize() int64 {
	messages, bytes := r.queue.StoredSize()
	return (bytes + r.input.bytes) / max(1, messages+r.input.messages)
}

// weight estimates the bytes of memory and storage of r's backlog. Storage weighs more if its quota is the smaller one.
func (r *route) weight() float64 {
	n := r.graph.backlogOf(r.queue)
	usage := ledger.EstimateUsage(n, n*r.meanSize())
	messages, bytes := r.graph.Limits.QueueCapacity()
	scarcity := float64(messages) * float64(ledger.EstimateUsage(1, 0).Memory) / float64(bytes)
	return float64(usage.Memory) + float64(usage.Storage)*max(1, scarcity)
}

// blockers iterates over the full routes for which r waits. Inside a cycle, those are the ones whose backlog is heavier than
// its own, so the heaviest never waits.
func (r *route) blockers(yield func(*route) bool) {
	for to := range r.successors {
		if to.isFull && (r.cycle != to.cycle || r.weight() < to.weight()) && to.exceedsThreshold() && !yield(to) {
			return
		}
	}
}

// BacklogChanged schedules r for update.
func (r *route) BacklogChanged() {
	if !r.hasChanged && len(r.predecessors) > 0 {
		r.hasChanged, r.graph.changed = true, append(r.graph.changed, r)
	}
}

// update pauses or resumes r's predecessors if its backlog has crossed the threshold.
func (r *route) update() {
	r.hasChanged = false
	r.setFull(r.exceedsThreshold())
	if r.isFull && r.isInCycle { // its weight has changed
		r.wakePredecessors()
	}
}

func (r *route) setFull(isFull bool) {
	if r.isFull == isFull {
		return
	}
	change := 1
	if r.isFull = isFull; !isFull {
		change = -1
		r.wakePredecessors()
	}
	for from := range r.predecessors {
		from.fullSuccessors += change
	}
}

func (r *route) wakePredecessors() {
	for from := range r.predecessors {
		r.graph.Queues.MarkDispatchable(from.queue)
	}
}

// exceedsThreshold reports whether r's backlog is large. Once it is, it stays so until half of the threshold remains.
func (r *route) exceedsThreshold() bool {
	backlog := r.graph.backlogOf(r.queue)
	if backlog == 0 || r.graph.Clock.Now < r.ignoredUntil {
		return false
	}
	if r.isFull {
		return backlog > r.threshold()/2
	}
	return backlog > r.threshold()
}

// threshold returns the number of messages above which r becomes full.
func (r *route) threshold() int64 {
	budget, inFlight := r.graph.budget(), int64(r.queue.InFlight())
	limit := budget.messages
	if mean := r.meanSize(); mean > 0 {
		limit = min(limit, budget.bytes/mean)
	}
	if duration := r.window.duration; duration > 0 { // half of the threshold should last until a resumed predecessor emits
		limit += min(2*inFlight*int64(r.refillTime/duration), maxRefillBudgets*limit)
	}
	return limit + backlogPerDelivery*inFlight
}

// IsWaiting reports whether a full successor pauses r.
func (r *route) IsWaiting() bool {
	if r.fullSuccessors > 0 && r.queue.HasBackpressure() {
		for range r.blockers {
			return !r.mayBeDeadlocked()
		}
	}
	return false
}

// PrefersNewest reports whether r is part of a cycle and has a large backlog.
func (r *route) PrefersNewest() bool {
	return r.isInCycle && r.graph.backlogOf(r.queue) > r.threshold()/2
}

// WaitsFor returns the first routes, by name, that are full and that r feeds.
func (r *route) WaitsFor() (names []string) {
	for to := range r.blockers {
		names = append(names, scope.Template(to.queue.Name))
	}
	slices.Sort(names)
	return names[:min(len(names), protocol.MaxStatusRoutes)]
}

// mayBeDeadlocked reports whether the workers of a full successor may be waiting for the result of one of r's messages.
func (r *route) mayBeDeadlocked() bool {
	if !r.isAwaited() {
		return false
	}
	for to := range r.blockers {
		q := to.queue
		if len(q.Consumers) == 0 || q.IsPaused() || r.graph.Clock.Now < q.LastDispatch.At+deadlockPatience {
			return false
		}
	}
	return true
}

func (r *route) isAwaited() bool { return r.graph.Clock.Now < r.awaitedUntil && isReady(r.awaited) }

func isReady(e *broker.Entry) bool {
	switch queue.StateOf(e) {
	case queue.StateReady, queue.StateLoading, queue.StatePrefetched, queue.StateRecovering:
		return !e.Decided
	default:
		return false
	}
}

// isWindowFull reports whether r's deliveries in flight are expected to fill a successor.
func (r *route) isWindowFull() bool {
	q, inFlight := r.queue, int64(r.queue.InFlight())
	if inFlight == 0 {
		return false
	}
	var allowance int64
	if to := r.latestTarget; to != nil {
		allowance = backlogPerDelivery * int64(to.queue.InFlight())
	}
	if r.window.fits(inFlight+1, r.graph.budget(), allowance) {
		return false
	}
	if !q.HasIdleHandler() {
		return true
	}
	if r.window.permitsHandlers(inFlight + 1) {
		return false
	}
	if growsAt := max(q.LastDispatch.At, r.window.endedAt) + int64(growthInterval); r.graph.Clock.Now < growsAt {
		r.wakeBy(growsAt)
		return true
	}
	r.window.grown = 2 * inFlight
	return false
}

// wakeBy makes the shard dispatch r at the given time or earlier.
func (r *route) wakeBy(at int64) {
	if r.wakeAt == 0 || at < r.wakeAt {
		r.wakeAt = at
		r.graph.alarms.Set(r, at)
	}
}
