//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// gate holds messages back until their destination queues are old enough to survive a broker crash,
// which a newly created quorum queue is not. A kept message waits only until its queues run. The gate preserves the order of
// the messages for one target (exchange and routing key). Different targets wait independently.
type gate struct {
	ctx     context.Context //nolint:containedctx // the lifetime of the shard
	running *sync.WaitGroup
	queues  *newQueues
	next    func(o *outgoing)
	size    atomic.Int64 // bytes held

	mu   sync.Mutex
	held map[target][]*outgoing // a key is present while its drain goroutine runs
}

func newGate(ctx context.Context, running *sync.WaitGroup, queues *newQueues, next func(o *outgoing)) *gate {
	return &gate{ctx: ctx, running: running, queues: queues, next: next, held: make(map[target][]*outgoing)}
}

// write forwards or holds a message. It does not block.
func (g *gate) write(o *outgoing) {
	g.mu.Lock()
	held, draining := g.held[o.target]
	if !draining && g.queues.blocking(o.isKept, o.destinations()...) == nil {
		g.mu.Unlock()
		g.next(o)
		return
	}
	defer g.mu.Unlock()
	to := o.target
	g.held[to] = append(held, o)
	g.size.Add(o.size())
	if !draining {
		g.running.Go(func() { g.drain(to) })
	}
}

func (g *gate) drain(to target) {
	for batch := g.take(to); len(batch) > 0; batch = g.take(to) {
		for _, o := range batch {
			g.release(o)
		}
	}
}

// take returns the held messages of a target. If there are none, it opens the gate for the target.
func (g *gate) take(to target) []*outgoing {
	g.mu.Lock()
	defer g.mu.Unlock()
	batch := g.held[to]
	if g.held[to] = nil; len(batch) == 0 {
		delete(g.held, to)
	}
	return batch
}

// release waits until a message's queues can receive it and forwards it. For a delayed retry, the wait
// counts toward the delay. A retry that becomes due meanwhile goes directly to its main queue
// instead of to the queue that would have delayed it.
func (g *gate) release(o *outgoing) {
	ctx, delayed := g.ctx, !o.due.IsZero()
	if delayed {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, o.due)
		defer cancel()
	}
	err := g.queues.wait(ctx, o.isKept, o.destinations()...)
	g.size.Add(-o.size())
	switch {
	case delayed && errors.Is(err, context.DeadlineExceeded):
		o.key, o.due = o.mainQueue, time.Time{}
		g.write(o)
	case err != nil:
		o.done(err)
	case delayed:
		o.message.Expiration = strconv.FormatInt(max(1, milliseconds(int64(time.Until(o.due)))), 10)
		g.next(o)
	default:
		g.next(o)
	}
}
