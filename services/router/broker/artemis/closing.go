//go:build !no_artemis

package artemis

import (
	"context"
	"sync"
)

// closingConsumers tracks the queues that have a consumer in the process of unsubscribing. The
// broker counts that consumer's messages as delivered until it has requeued them.
type closingConsumers struct {
	mu  sync.Mutex
	all map[string]*closingQueue
}

type closingQueue struct {
	sessions int
	done     chan struct{}
}

// begin records that a consumer is closing and returns a function to call once it has closed.
func (l *closingConsumers) begin(queue string) (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all == nil {
		l.all = make(map[string]*closingQueue)
	}
	at := l.all[queue]
	if at == nil {
		at = &closingQueue{done: make(chan struct{})}
		l.all[queue] = at
	}
	at.sessions++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		at.sessions--
		if at.sessions == 0 {
			delete(l.all, queue)
			close(at.done)
		}
	}
}

// wait blocks until no consumer of the queue is closing, or ctx ends.
func (l *closingConsumers) wait(ctx context.Context, queue string) {
	l.mu.Lock()
	at := l.all[queue]
	l.mu.Unlock()
	if at == nil {
		return
	}
	select {
	case <-at.done:
	case <-ctx.Done():
	}
}
