package workers

import (
	"fmt"
	"sync"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// overrideWarnings returns a warning for each of w's subscriptions whose ordering differs between a route
// in all executions and the same route in one execution.
func (c *workerCache) overrideWarnings(w *wire.Worker) (warnings []string) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	conflicts := func(sub *wire.Subscription, queue string) bool {
		for _, other := range c.byQueue[queue] {
			if wire.OptionsConflict(other.Ordering(), sub.Ordering()) {
				return true
			}
		}
		return false
	}
	byRoute := sync.OnceValue(c.queuesByRouteLocked)
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		if sub.Route == "" || sub.Ordering() == (protocol.QueueOptions{}) {
			continue
		}
		found := conflicts(sub, scope.ScopedName(scope.AllExecutions, sub.Route))
		if sub.Execution == scope.AllExecutions {
			for _, queue := range byRoute()[sub.Route] {
				found = found || conflicts(sub, queue)
			}
		}
		if found {
			warnings = append(warnings, fmt.Sprintf("%s sets (%s) on %s, but another subscription to route %s sets a different ordering: "+
				"the options of one execution's queue override those for all executions", sub.Name, sub.Ordering().Describe(), sub.Queue, sub.Route))
		}
	}
	return warnings
}

// queuesByRouteLocked returns the subscribed queues of executions, by route.
func (c *workerCache) queuesByRouteLocked() map[string][]string {
	queues := map[string][]string{}
	for queue := range c.byQueue {
		if _, route, _ := scope.ParseScoped(queue); route != "" {
			queues[route] = append(queues[route], queue)
		}
	}
	return queues
}
