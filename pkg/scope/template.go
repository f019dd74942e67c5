package scope

import "strings"

// Template removes the short-lived id from a full queue name, so that related queues can be
// grouped. It returns <route> for /queue/<execution>/<route>, <topic>::listen for
// <topic>::listen:<id>, and any other name unchanged.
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
