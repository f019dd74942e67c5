package execution

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// RouteLimit limits the routes of each execution. Much of the work for an execution visits each of its routes, so the limit
// bounds the time for which one execution can occupy its shard. The routes that it already has stay usable whatever their number.
type RouteLimit struct {
	Max int

	table *Table
}

// Check returns LIMIT_EXCEEDED if the given queues would take one of their executions above Max, and
// FORBIDDEN unless u may use those executions.
func (rl *RouteLimit) Check(u *wire.User, queueNames []string) error {
	t := rl.table
	byExecution := make(map[string][]string)
	for _, name := range queueNames {
		if _, isInAll := scope.RouteOfAllExecutions(name); !isInAll && scope.ExecutionOf(name) != "" {
			id := scope.ExecutionOf(name)
			byExecution[id] = append(byExecution[id], name)
		}
	}
	for id, names := range byExecution {
		slices.Sort(names)
		if err := cmp.Or(t.CheckOwner(id, u), rl.check(t.lookup(id), slices.Compact(names)...)); err != nil {
			return err
		}
	}
	return nil
}

// CheckFollowUps returns EXECUTION_CLOSED or LIMIT_EXCEEDED unless a handler of the queue parent may emit messages to
// the queues that are the keys of targets.
func (rl *RouteLimit) CheckFollowUps(parent string, targets map[string]int64) error {
	t := rl.table
	r := t.of(parent)
	switch {
	case r == nil || r.isSealed():
		return t.CheckOpen(parent, parent)
	case r.routeCount()+len(targets) <= rl.Max:
		return nil
	default:
		return rl.check(r, slices.Sorted(maps.Keys(targets))...)
	}
}

// check is like Check for distinct queues of r.
func (rl *RouteLimit) check(r *run, queueNames ...string) error {
	count := r.routeCount()
	if count+len(queueNames) <= rl.Max {
		return nil
	}
	for _, name := range queueNames {
		if r.hasRoute(name) {
			continue
		}
		count++
		if count > rl.Max {
			return protocol.Errorf(protocol.CodeLimitExceeded, "route %q would exceed the limit of %d routes in execution %s, and nothing was stored: "+
				"use message groups instead of a route per key, divide the work among executions, or raise limits.execution_routes", scope.Template(name), rl.Max, r.id)
		}
	}
	return nil
}

// Reserve counts a route toward Max because it has a message that is not in its queue yet: that of a join or
// the final stage. The later creation of the queue cannot be refused.
func (rl *RouteLimit) Reserve(queueName string) {
	if r := rl.table.of(queueName); r != nil && !r.hasRoute(queueName) {
		r.reserved.add(queueName)
	}
}

// restore reserves the routes of r's joins and final stage.
func (rl *RouteLimit) restore(r *run) {
	for route := range rl.table.Joins.Held(r.id) {
		rl.Reserve(scope.ScopedName(r.id, route))
	}
	if r.Final != nil {
		rl.Reserve(r.Final.Queue)
	}
}

func (r *run) routeCount() int { return len(r.queues) + len(r.reserved) }

func (r *run) hasRoute(queueName string) bool {
	return r.queues.has(queueName) || r.reserved.has(queueName)
}

// nameSet is a sorted list of distinct names.
type nameSet []string

func (s *nameSet) has(name string) bool {
	_, found := slices.BinarySearch(*s, name)
	return found
}

func (s *nameSet) add(name string) {
	if i, found := slices.BinarySearch(*s, name); !found {
		*s = slices.Insert(*s, i, name)
	}
}

// remove removes a name and reports whether it was present.
func (s *nameSet) remove(name string) bool {
	i, found := slices.BinarySearch(*s, name)
	if found {
		*s = slices.Delete(*s, i, i+1)
	}
	return found
}
