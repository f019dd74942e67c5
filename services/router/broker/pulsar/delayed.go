//go:build !no_pulsar

package pulsar

import (
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

// delayedTracker holds the due times of delayed messages by topic. Without a consumer, the broker
// does not count them separately from the rest of the backlog.
type delayedTracker struct {
	mu  sync.Mutex
	due map[string][]int64 // Unix nanoseconds, unordered
}

// maxTrackedDelays limits the due times kept per topic.
const maxTrackedDelays = 1 << 16

func (w *delayedTracker) add(topic string, at time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.due == nil {
		w.due = make(map[string][]int64)
	}
	if len(w.due[topic]) >= maxTrackedDelays {
		w.pruneLocked(topic)
	}
	if len(w.due[topic]) < maxTrackedDelays {
		w.due[topic] = append(w.due[topic], at.UnixNano())
	}
}

// pruneLocked removes past due times and returns the number remaining. w.mu must be held.
func (w *delayedTracker) pruneLocked(topic string) int {
	now := meshtime.Now().UnixNano()
	w.due[topic] = slices.DeleteFunc(w.due[topic], func(at int64) bool { return at <= now })
	n := len(w.due[topic])
	if n == 0 {
		delete(w.due, topic)
	}
	return n
}

// count returns the number of a topic's messages that are not yet due.
func (w *delayedTracker) count(topic string) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.due[topic] == nil {
		return 0
	}
	return int64(w.pruneLocked(topic))
}

func (w *delayedTracker) deleteTopic(topic string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.due, topic)
}
