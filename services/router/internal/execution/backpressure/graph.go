package backpressure

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// A graph has at most baseEdges plus edgesPerRoute for each route, so that the quota on queues also bounds its memory.
const (
	baseEdges     = 1024
	edgesPerRoute = 8
)

// The budget of a route is the backlog at which it pauses its predecessors, apart from the allowance for its workers.
const (
	minBudgetMessages, maxBudgetMessages = 32, 4096
	minBudgetBytes, maxBudgetBytes       = 64 << 10, 16 << 20
	// capacityDivisor keeps the budget well below small quotas and limits.
	capacityDivisor = 16
	// maxFullness is the used part of the quotas at which the budget has shrunk to its minimum.
	maxFullness = 0.5
	// budgetLifetime keeps the reading of the quotas off the path of each message.
	budgetLifetime = int64(20 * time.Millisecond)
)

// size is an amount of messages.
type size struct{ messages, bytes int64 }

type routeSet map[*route]struct{}

// graph holds the routes of one execution, and the edges along which their handlers have sent messages.
type graph struct {
	*Controller

	execution string
	routes    routeSet
	edges     int
	isStale   bool // listed in Controller.stale

	cachedBudget size
	cachedUntil  int64
}

// budget returns the current budget of each route.
func (g *graph) budget() size {
	if g.Clock.Now >= g.cachedUntil {
		free := 1 - g.Admission.Fullness(g.execution)/maxFullness
		messages, bytes := g.Limits.QueueCapacity()
		g.cachedBudget = size{
			messages: max(minBudgetMessages, int64(free*float64(min(maxBudgetMessages, messages/capacityDivisor)))),
			bytes:    max(minBudgetBytes, int64(free*float64(min(maxBudgetBytes, bytes/capacityDivisor)))),
		}
		g.cachedUntil = g.Clock.Now + budgetLifetime
	}
	return g.cachedBudget
}

// add returns the route of q, creating it if necessary.
func (g *graph) add(q *queue.Queue) *route {
	r := routeOf(q)
	if r == nil {
		r = &route{graph: g, queue: q, successors: routeSet{}, predecessors: routeSet{}, window: newWindow()}
		r.cycle = r
		q.SetPressure(r)
		g.routes[r] = struct{}{}
	}
	return r
}

// remove deletes r and its edges.
func (g *graph) remove(r *route) {
	r.setFull(false)
	for from := range r.predecessors {
		delete(from.successors, r)
	}
	for to := range r.successors {
		delete(to.predecessors, r)
	}
	g.edges -= len(r.predecessors) + len(r.successors)
	r.predecessors, r.successors = nil, nil
	r.queue.SetPressure(nil)
	delete(g.routes, r)
	g.markStale()
}

// link adds an edge, unless it exists.
func (g *graph) link(from, to *route) {
	if from == to {
		from.feedsItself, from.isInCycle = true, true
		return
	}
	if _, exists := from.successors[to]; exists || g.edges >= baseEdges+edgesPerRoute*len(g.routes) {
		return
	}
	from.successors[to], to.predecessors[from] = struct{}{}, struct{}{}
	g.edges++
	to.BacklogChanged()
	if to.isFull {
		from.fullSuccessors++
	}
	if from.cycle != to.cycle && len(from.predecessors) > 0 && len(to.successors) > 0 { // otherwise the edge cannot close a cycle
		g.markStale()
	}
}

func (g *graph) markStale() {
	if !g.isStale {
		g.isStale, g.stale = true, append(g.stale, g)
	}
}

// findCycles sets route.cycle with Kosaraju's algorithm, and dispatches the routes that may then no longer wait.
func (g *graph) findCycles() {
	g.isStale = false
	var finished []*route
	for r := range g.routes {
		finished = r.leaveCycle(finished)
	}
	for i := range finished {
		r := finished[len(finished)-1-i]
		r.joinCycle(r)
	}
	for r := range g.routes {
		r.latestTarget = nil // it may have been removed
		r.isInCycle = r.feedsItself
		for to := range r.successors {
			r.isInCycle = r.isInCycle || to.cycle == r.cycle
		}
		if r.fullSuccessors > 0 {
			g.Queues.MarkDispatchable(r.queue)
		}
	}
}

// leaveCycle clears the cycle of each route that r reaches, and appends those routes to finished in postorder.
func (r *route) leaveCycle(finished []*route) []*route {
	if r.cycle == nil {
		return finished
	}
	r.cycle = nil
	for to := range r.successors {
		finished = to.leaveCycle(finished)
	}
	return append(finished, r)
}

// joinCycle assigns cycle to each route that has none and reaches r.
func (r *route) joinCycle(cycle *route) {
	if r.cycle != nil {
		return
	}
	r.cycle = cycle
	for from := range r.predecessors {
		from.joinCycle(cycle)
	}
}
