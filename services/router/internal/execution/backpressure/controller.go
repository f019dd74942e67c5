// Package backpressure pauses a route while a route that it feeds has a large backlog in the same execution, and limits
// the deliveries in flight of a route with a large fan-out. See docs/design/quotas.md#backpressure.
package backpressure

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// Limits is the part of limits.Enforcer that this package uses.
type Limits interface {
	// QueueCapacity returns the largest backlog that the quotas and limits allow for one queue.
	QueueCapacity() (messages, bytes int64)
}

// Controller applies backpressure to the executions of one shard. It must be used on the shard's goroutine.
type Controller struct {
	Clock      *clock.Tick
	Queues     *queue.Table
	Executions shardenv.Executions
	Admission  queue.Admission
	Limits     Limits
	Items      Items

	graphs  map[string]*graph // of the executions that have dispatched a route with backpressure
	stale   []*graph          // the graphs whose cycles may have changed
	changed []*route          // the routes whose backlog may have changed
	alarms  clock.Alarms[*route]
}

// Items is the part of item.Table that a Controller uses.
type Items interface {
	Counts(queueName string) item.Counts
}

// backlogOf returns the number of q's messages that wait for a worker or a retry, in any place. It includes the failed items,
// and the messages behind them, unless the failure budget covers those items.
func (c *Controller) backlogOf(q *queue.Queue) int64 {
	items := c.Items.Counts(q.Name)
	n := q.Backlog() + items.Absent - items.Scheduled + max(0, items.Pending-q.Staged()-int64(q.RemoteEntryCount()))
	if items.Failed > 0 && items.Failed+items.Skipped > q.Policy.MaxFailed.Value {
		n += items.Failed + q.BlockedCount()
	}
	return n
}

// Blocks reports whether q must deliver nothing now. If so, q is dispatched again when that may have changed.
func (c *Controller) Blocks(q *queue.Queue) bool {
	if !q.HasBackpressure() {
		return false
	}
	r := routeOf(q)
	if r == nil {
		if !c.Queues.Owns(q) || q.HasEnded() {
			return false
		}
		r = c.graphOf(scope.ExecutionOf(q.Name)).add(q)
		c.Tick() // the stored edges may lead to a backlog
	}
	if r.IsWaiting() {
		r.wakeBy(c.Clock.Now + recheckInterval)
		return true
	}
	return r.isWindowFull()
}

// graphOf returns the graph of an execution. It builds a missing one from the stored edges.
func (c *Controller) graphOf(execution string) *graph {
	if g := c.graphs[execution]; g != nil {
		return g
	}
	if c.graphs == nil {
		c.graphs = make(map[string]*graph)
	}
	g := &graph{Controller: c, execution: execution, routes: routeSet{}}
	c.graphs[execution] = g
	for _, edge := range c.Executions.EdgesOf(execution) {
		from, to := c.findQueue(execution, edge[0]), c.findQueue(execution, edge[1])
		if from != nil && to != nil {
			g.link(g.add(from), g.add(to))
		}
	}
	return g
}

// findQueue returns a queue that exists, or nil. After a failover, an empty one exists only in the ledger.
func (c *Controller) findQueue(execution, route string) *queue.Queue {
	name := scope.ScopedName(execution, route)
	if c.Queues.Ledger.Queue(name) != nil {
		return c.Queues.GetOrCreate(name)
	}
	return c.Queues.Lookup(name)
}

// Sent records that a handler of from has emitted or published messages, of the given total size, to the named queue.
func (c *Controller) Sent(from *queue.Queue, to string, messages, bytes int64) {
	if len(c.graphs) == 0 {
		return
	}
	source := routeOf(from)
	if source == nil {
		g := c.graphs[scope.ExecutionOf(from.Name)]
		if g == nil {
			return
		}
		source = g.add(from)
	}
	target := source.latestTarget
	if target == nil || target.queue.Name != to {
		q := c.Queues.Lookup(to)
		if q == nil || scope.ExecutionOf(to) != source.graph.execution {
			return
		}
		target = source.graph.add(q)
		source.graph.link(source, target)
		source.latestTarget = target
	}
	source.window.addOutput(messages, bytes)
	target.addInput(messages, bytes)
	if source.cycle != target.cycle {
		target.refillTime = source.window.duration
	}
}

// Acknowledged records a successful attempt of q's handler. The duration is 0 if it is unknown.
func (c *Controller) Acknowledged(q *queue.Queue, duration time.Duration) {
	if r := routeOf(q); r != nil {
		r.window.addAttempt(duration, c.Clock.Now)
	}
}

// Await records that a request waits for the result of e for up to the given time. The request may come from a handler
// that keeps a later route from draining.
func (c *Controller) Await(e *broker.Entry, wait time.Duration) {
	q := c.Queues.Of(e)
	if !q.HasBackpressure() || q.HasEnded() || !isReady(e) {
		return
	}
	r := c.graphOf(scope.ExecutionOf(q.Name)).add(q)
	if !r.isAwaited() || e.Key > r.awaited.Key {
		r.awaited = e
	}
	r.awaitedUntil = max(r.awaitedUntil, c.Clock.Now+int64(wait))
	c.Queues.MarkDispatchable(q)
}

// Ignore keeps the backlog of q from pausing other routes for the given time.
func (c *Controller) Ignore(q *queue.Queue, d time.Duration) {
	if r := routeOf(q); r != nil {
		r.ignoredUntil = c.Clock.Now + int64(d)
		r.BacklogChanged()
	}
}

// Forget deletes the state of a queue that is being deleted, or whose execution has ended.
func (c *Controller) Forget(q *queue.Queue) {
	r := routeOf(q)
	if r == nil {
		return
	}
	c.alarms.Remove(r)
	r.graph.remove(r)
	if len(r.graph.routes) == 0 {
		delete(c.graphs, r.graph.execution)
	}
}

// Tick pauses and resumes the routes whose successors have changed since the last call.
func (c *Controller) Tick() {
	for _, g := range c.stale {
		g.findCycles()
	}
	c.stale = nil
	for _, r := range c.changed {
		r.update()
	}
	clear(c.changed)
	c.changed = c.changed[:0]
	for r, isDue := c.alarms.TakeDue(c.Clock.Now); isDue; r, isDue = c.alarms.TakeDue(c.Clock.Now) {
		r.wakeAt = 0
		c.Queues.MarkDispatchable(r.queue)
	}
}

// NextDeadline returns when Tick must run next.
func (c *Controller) NextDeadline() int64 {
	for _, r := range c.changed {
		if r.isFull && (r.isInCycle || !r.exceedsThreshold()) { // a dispatch has drained it since Tick
			return c.Clock.Now
		}
	}
	return c.alarms.Next()
}
