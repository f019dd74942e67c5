package scope

import "strings"

// Template returns a ledger queue name without its execution or listener id. The result is the
// route for an execution's queue, <topic>::listen for a listener's queue, and the unchanged name
// for any other queue.
func Template(queue string) string {
	if rest, ok := strings.CutPrefix(queue, QueuePrefix); ok {
		_, route, _ := strings.Cut(rest, "/")
		return route
	}
	if i := strings.Index(queue, memberSeparator+listenerPrefix); i >= 0 {
		return strings.TrimSuffix(queue[:i+len(memberSeparator+listenerPrefix)], ":")
	}
	return queue
}

// AggregateName returns the name under which the counters of deleted queues with the same Template
// are summed. It is never the name of a real queue.
func AggregateName(queue string) string { return ScopedName("", Template(queue)) }

// IsAggregate reports whether name is a result of AggregateName.
func IsAggregate(name string) bool { return strings.HasPrefix(name, QueuePrefix+"/") }
