//go:build !no_redis

package redis

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	client "github.com/redis/go-redis/v9"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// writer publishes messages in order. Messages queued during one round trip are sent together in
// the next pipeline.
type writer struct {
	b    *Broker
	wake chan struct{}
	size atomic.Int64 // bytes queued or in flight

	mu    sync.Mutex
	queue []outgoing
}

// outgoing is a message to be published to a channel.
type outgoing struct {
	channel string
	body    []byte
	done    func(err error) // called once, from any goroutine
}

const maxPipeline = 512

func newWriter(b *Broker) *writer { return &writer{b: b, wake: make(chan struct{}, 1)} }

func (w *writer) write(o outgoing) {
	w.size.Add(int64(len(o.body)))
	w.mu.Lock()
	w.queue = append(w.queue, o)
	w.mu.Unlock()
	driverutil.Signal(w.wake)
}

// run publishes until the broker is closed.
func (w *writer) run() {
	for {
		select {
		case <-w.wake:
		case <-w.b.Ctx.Done():
			w.failPending()
			return
		}
		for batch := w.next(); len(batch) > 0; batch = w.next() {
			w.publish(batch)
		}
	}
}

// next dequeues the messages of one pipeline. A large message is alone.
func (w *writer) next() []outgoing {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := min(len(w.queue), maxPipeline)
	if i := slices.IndexFunc(w.queue[:n], isLarge); i >= 0 {
		n = max(i, 1)
	}
	batch := w.queue[:n:n]
	w.queue = w.queue[n:]
	return batch
}

func (w *writer) publish(batch []outgoing) {
	ctx, cancel := context.WithTimeout(w.b.Ctx, requestTimeout)
	defer cancel()
	if isLarge(batch[0]) {
		w.finish(&batch[0], w.b.publishLarge(ctx, &batch[0]))
		return
	}
	pipe := w.b.client().Pipeline()
	results := make([]*client.IntCmd, len(batch))
	for i := range batch {
		results[i] = pipe.Publish(ctx, batch[i].channel, batch[i].body)
	}
	_, err := pipe.Exec(ctx)
	if !isServerError(err) {
		w.b.recordHealth(err)
	}
	for i := range batch {
		w.finish(&batch[i], results[i].Err())
	}
}

func (w *writer) finish(o *outgoing, err error) {
	w.size.Add(-int64(len(o.body)))
	o.done(w.b.writeError(o.channel, err))
}

// failPending fails all queued messages.
func (w *writer) failPending() {
	for batch := w.next(); len(batch) > 0; batch = w.next() {
		for i := range batch {
			w.finish(&batch[i], client.ErrClosed)
		}
	}
}
