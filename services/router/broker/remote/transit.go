package remote

import (
	"sync"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// inTransitRetries tracks the copies of failed messages that the broker is delaying for a retry and
// has not yet returned to their queues, as far as the current shard owner knows. It is needed for
// brokers that delay a message in a separate queue and do not count it while moving it back.
type inTransitRetries struct {
	maxTransit time.Duration // the longest that the broker takes to move a copy back; if 0, nothing is tracked
	mu         sync.Mutex
	queues     map[string]*queueTransit
}

// queueTransit holds the outstanding retry copies of one queue.
type queueTransit struct {
	copies map[driver.CopyID]time.Time // due times
	until  time.Time                   // the latest time by which all copies are expected back
}

// maxInTransit limits the copies tracked per queue. The rest need not be tracked, because with that
// many copies the broker's own counts include some of them.
const maxInTransit = 1 << 16

// add records a copy that returns after delay.
func (a *inTransitRetries) add(i driver.CopyID, delay time.Duration) {
	if a.maxTransit == 0 {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	q := a.queues[i.Queue]
	if q == nil || time.Now().After(q.until) {
		q = &queueTransit{copies: make(map[driver.CopyID]time.Time)}
		a.queues[i.Queue] = q
	}
	if len(q.copies) < maxInTransit {
		q.copies[i] = time.Now().Add(delay)
	}
	if until := time.Now().Add(delay + a.maxTransit); until.After(q.until) {
		q.until = until
	}
}

// remove stops tracking a copy that has returned or was deleted while delayed.
func (a *inTransitRetries) remove(i driver.CopyID) {
	if a.maxTransit == 0 {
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

func (a *inTransitRetries) count(queue string) int {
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
func (a *inTransitRetries) deleteQueue(queue string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.queues, queue)
}

// transit returns how long the broker may take to move a due copy back to the queue, or 0
// if no copy is due. The due times of copies inherited from a previous owner are unknown.
func (a *inTransitRetries) transit(queue string, inherited bool) time.Duration {
	if inherited {
		return a.maxTransit
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if q, now := a.queues[queue], time.Now(); q != nil {
		for _, due := range q.copies {
			if !due.After(now) {
				return a.maxTransit
			}
		}
	}
	return 0
}
