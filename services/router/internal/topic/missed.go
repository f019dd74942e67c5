package topic

import (
	"log/slog"
	"math"
	"time"
)

// missedFlushInterval is the minimum time between two updates of the missed counters, in nanoseconds.
const missedFlushInterval = int64(250 * time.Millisecond)

// missedTracker counts the topic messages that an offline durable subscriber misses once its
// retention has expired and its queue no longer receives the topic. It counts per topic and updates
// the queues in batches, so a publish costs the same with any number of expired queues.
type missedTracker struct {
	log   *slog.Logger
	count func(queue string, n uint64)

	expired map[string]map[string]bool // by topic and queue: whether the first miss was logged
	pending map[string]uint64          // by topic: publishes not yet counted
	flushAt int64
}

func newMissedTracker(log *slog.Logger, count func(queue string, n uint64)) missedTracker {
	return missedTracker{log: log, count: count, expired: map[string]map[string]bool{}, pending: map[string]uint64{}}
}

// add starts counting for a queue that no longer receives its topic.
func (m *missedTracker) add(topic, queue string) {
	m.flush(topic)
	if m.expired[topic] == nil {
		m.expired[topic] = map[string]bool{}
	}
	m.expired[topic][queue] = false
}

// remove stops counting for a queue that has a subscriber again or was deleted.
func (m *missedTracker) remove(topic, queue string) {
	m.flush(topic)
	delete(m.expired[topic], queue)
	if len(m.expired[topic]) == 0 {
		delete(m.expired, topic)
	}
}

// recordPublish records one accepted publish.
func (m *missedTracker) recordPublish(topic string) {
	if m.expired[topic] != nil {
		m.pending[topic]++
	}
}

func (m *missedTracker) tick(now int64) {
	if now < m.nextDeadline() {
		return
	}
	m.flushAt = now + missedFlushInterval
	for topic := range m.pending {
		m.flush(topic)
	}
}

// nextDeadline returns the time at which tick has work to do.
func (m *missedTracker) nextDeadline() int64 {
	if len(m.pending) == 0 {
		return math.MaxInt64
	}
	return m.flushAt
}

func (m *missedTracker) flush(topic string) {
	n := m.pending[topic]
	if n == 0 {
		return
	}
	delete(m.pending, topic)
	for queue, logged := range m.expired[topic] {
		m.count(queue, n)
		if !logged {
			m.expired[topic][queue] = true
			m.log.Warn("offline observer is missing messages because its retention expired", "queue", queue, "topic", topic)
		}
	}
}
