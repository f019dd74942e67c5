package remote

import (
	"sync"
	"time"
)

// InTransitRetries tracks the retry copies that have not yet returned to their queues, as far as
// the current shard owner knows. It is needed for brokers that do not count a message while moving
// it from a holding queue back to its main queue.
type InTransitRetries struct {
	maxTransit time.Duration
	mu         sync.Mutex
	queues     map[string]*queueTransit
}

// NewInTransitRetries returns a tracker for a broker that takes at most maxTransit to move a
// message back.
func NewInTransitRetries(maxTransit time.Duration) *InTransitRetries {
	return &InTransitRetries{maxTransit: maxTransit, queues: make(map[string]*queueTransit)}
}

// queueTransit holds the outstanding retry copies of one queue.
type queueTransit struct {
	copies map[CopyID]time.Time // due times
	until  time.Time            // the latest time by which all copies are expected back
}

// maxInTransit limits the copies tracked per queue. With more than this, the broker's own counts
// include some of them.
const maxInTransit = 1 << 16

// add records a copy that returns after delay.
func (a *InTransitRetries) add(i CopyID, delay time.Duration) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	q := a.queues[i.Queue]
	if q == nil || time.Now().After(q.until) {
		q = &queueTransit{copies: make(map[CopyID]time.Time)}
		a.queues[i.Queue] = q
	}
	if len(q.copies) < maxInTransit {
		q.copies[i] = time.Now().Add(delay)
	}
	if until := time.Now().Add(delay + a.maxTransit); until.After(q.until) {
		q.until = until
	}
}

// Remove stops tracking a copy that has returned or was deleted while delayed.
func (a *InTransitRetries) Remove(i CopyID) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	q := a.queues[i.Queue]
	if q == nil {
		return
	}
	delete(q.copies, i)
	if len(q.copies) == 0 {
		delete(a.queues, i.Queue)
	}
}

func (a *InTransitRetries) count(queue string) int {
	if a == nil {
		return 0
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	q := a.queues[queue]
	if q == nil {
		return 0
	}
	if time.Now().After(q.until) {
		return 0 // the copies stay known: a broker outage can delay them further
	}
	return len(q.copies)
}

// deleteQueue stops tracking a queue that was deleted or has changed owner.
func (a *InTransitRetries) deleteQueue(queue string) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.queues, queue)
}
