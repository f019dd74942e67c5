package execution

import (
	"maps"
	"slices"
	"sync"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Limits of a RouteHistory.
const (
	maxPipelines      = 4096
	maxPipelineRoutes = 16
	// maxMisses is the number of consecutive executions that must end without using a route before it is forgotten.
	maxMisses = 8
)

// pipeline identifies the executions that are likely to use the same routes.
type pipeline struct{ user, firstRoute string }

// RouteHistory records the routes that recent executions have reached, on the brokers where a new queue delays its first
// publish. All shards of a router share one, and it is not persisted. The zero value is ready to use.
type RouteHistory struct {
	mu     sync.Mutex
	misses map[pipeline]map[string]int // by route, the executions that have ended without using it
}

// add records that an execution has reached a route. If too many pipelines are known, it forgets an arbitrary one.
func (h *RouteHistory) add(p pipeline, route string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.misses == nil {
		h.misses = make(map[pipeline]map[string]int)
	}
	if h.misses[p] == nil {
		for other := range h.misses {
			if len(h.misses) < maxPipelines {
				break
			}
			delete(h.misses, other)
		}
		h.misses[p] = make(map[string]int)
	}
	if len(h.misses[p]) < maxPipelineRoutes {
		h.misses[p][route] = 0
	}
}

// end records that an execution has ended with the given routes.
func (h *RouteHistory) end(p pipeline, used []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for route, n := range h.misses[p] {
		switch {
		case slices.Contains(used, route):
			h.misses[p][route] = 0
		case n+1 < maxMisses:
			h.misses[p][route]++
		default:
			delete(h.misses[p], route)
		}
	}
}

// routes returns the sorted routes that recent executions have reached.
func (h *RouteHistory) routes(p pipeline) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Keys(h.misses[p]))
}

// preparePipeline creates the queues that recent executions have reached after the same first queue, so that their delays
// overlap. They are ordinary queues of the execution and are deleted with it. At least half of MaxRoutes remains for other
// routes.
func (t *Table) preparePipeline(first string) {
	if !slices.ContainsFunc(t.Stores.Remotes, delaysNewQueues) {
		return
	}
	r := t.of(first)
	if r == nil || r.pipeline != nil || r.isSealed() || t.Queues.Routes.ConsumerCount(first) == 0 {
		return
	}
	r.pipeline = &pipeline{r.User, scope.Template(first)}
	for _, route := range t.History.routes(*r.pipeline) {
		if name := scope.ScopedName(r.id, route); r.routeCount() < t.MaxRoutes/2 && t.isWorthPreparing(t.Queues.GetOrTemporary(name)) {
			t.Queues.GetOrCreate(name).ExpectMessages()
		}
	}
}

// OnFirstWrite records that a message is creating q on a remote broker.
func (t *Table) OnFirstWrite(q *queue.Queue) {
	if r := t.of(q.Name); r != nil && r.pipeline != nil && t.isWorthPreparing(q) {
		t.History.add(*r.pipeline, scope.Template(q.Name))
	}
}

// isWorthPreparing reports whether q would delay its first message, and has a worker whose consumer can create it earlier.
func (t *Table) isWorthPreparing(q *queue.Queue) bool {
	return delaysNewQueues(q.Remote()) && t.Queues.Routes.ConsumerCount(q.Name) > 0
}

func delaysNewQueues(r *stores.Remote) bool { return r != nil && r.Info().DelaysNewQueues }
