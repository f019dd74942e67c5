//go:build !no_rabbitmq

package rabbitmq

import (
	"sync"
	"time"
)

// runningPeriod limits how long a stopped queue can count as empty. It is shorter than the time for which a shard waits
// before it concludes that a message is missing.
const runningPeriod = time.Minute

// runningQueues remembers for at most runningPeriod which queues have replied to a probe. A probe writes to the queue's
// Raft log, so it is too expensive for every count of an idle queue. It is safe for concurrent use.
type runningQueues struct {
	mu    sync.Mutex
	since time.Time
	names map[string]bool
}

func (r *runningQueues) has(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current()[name]
}

func (r *runningQueues) set(name string, isRunning bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current()[name] = isRunning
}

func (r *runningQueues) current() map[string]bool {
	if time.Since(r.since) >= runningPeriod {
		r.since, r.names = time.Now(), make(map[string]bool)
	}
	return r.names
}
