//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Write errors specific to RabbitMQ.
var (
	errNacked  = fmt.Errorf("%w: %s", driver.ErrRejected, nackCauses)
	errStalled = errors.New("the queue is not confirming messages and may have lost its leader")
	// errPartlyNacked is a nack for a topic with several queues. The queues that accept the message keep it.
	errPartlyNacked = driverutil.PartlyStored(errors.New(nackCauses))
)

// target is the exchange and routing key of a message.
type target struct{ exchange, key string }

// outgoing is a message to be written. done is called once and must not block. A nil error means
// that the broker confirmed the message and routed it to a queue.
type outgoing struct {
	target
	queues  []string // for a topic publish, the bound queues
	message amqp.Publishing
	done    func(err error)
	ctx     context.Context // if not nil, the message is not written after it ends
	isKept  bool            // see driver.Outgoing.IsKept

	epoch     uint64    // for a topic publish, the connection epoch in which its bindings were verified
	due       time.Time // for a delayed message, the end of its delay
	mainQueue string    // for a delayed message, the queue that it returns to when due

	returned bool
}

// destinations returns the names of the queues that must receive the message.
func (o *outgoing) destinations() []string {
	if o.queues != nil {
		return o.queues
	}
	return []string{o.key}
}

// outgoingBytes estimates a message's size excluding its body.
const outgoingBytes = 512

func (o *outgoing) size() int64 { return int64(len(o.message.Body)) + outgoingBytes }

func (o *outgoing) result(confirmed bool) error {
	switch {
	case !confirmed && len(o.queues) > 1:
		return errPartlyNacked
	case !confirmed:
		return errNacked
	case o.returned:
		return driver.ErrUnroutable
	}
	return nil
}

// writer publishes messages in order on a dedicated channel, without waiting for each confirm. A
// queue without a leader stalls the whole channel. When the writer detects a stall, it rejects
// messages for that target until the queue responds again, so other queues are delayed only once.
type writer struct {
	link   *reconnector
	prober *prober

	mu      sync.Mutex
	waiting []*outgoing
	size    int64 // bytes queued or unconfirmed
	wake    chan struct{}
	stalled map[target]struct{}
}

func newWriter(l *reconnector, p *prober) *writer {
	return &writer{link: l, prober: p, wake: make(chan struct{}, 1), stalled: make(map[target]struct{})}
}

// write queues a message, or fails it if its target is stalled.
func (w *writer) write(o *outgoing) {
	w.mu.Lock()
	_, stalled := w.stalled[o.target]
	if !stalled {
		w.waiting = append(w.waiting, o)
		w.size += o.size()
	}
	w.mu.Unlock()
	if stalled {
		o.done(errStalled)
		return
	}
	w.notify()
}

func (w *writer) notify() { driverutil.Signal(w.wake) }

// backlog returns the number of bytes that are queued or unconfirmed.
func (w *writer) backlog() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.size
}

// take dequeues at most n messages.
func (w *writer) take(n int) []*outgoing {
	w.mu.Lock()
	defer w.mu.Unlock()
	n = max(0, min(n, len(w.waiting)))
	batch := w.waiting[:n:n]
	if w.waiting = w.waiting[n:]; len(w.waiting) == 0 {
		w.waiting = nil
	}
	return batch
}

// finish completes the messages with err.
func (w *writer) finish(all []*outgoing, err error) {
	size := int64(0)
	for _, o := range all {
		size += o.size()
	}
	w.mu.Lock()
	w.size -= size
	w.mu.Unlock()
	for _, o := range all {
		if errors.Is(err, errNacked) || errors.Is(err, errPartlyNacked) {
			p := w.prober
			p.Running.Go(func() { o.done(p.explainNack(p.Ctx, err, o.destinations(), p.probeBacklog)) })
			continue
		}
		o.done(err)
	}
}

// run writes until ctx ends and all queued messages are completed.
func (w *writer) run(ctx context.Context) {
	for ctx.Err() == nil {
		ch, err := w.link.channel(ctx)
		if err == nil {
			err = w.runChannel(ctx, ch)
		}
		if errors.Is(err, errStalled) {
			continue
		}
		cause := driver.ErrNotWritten
		if errors.Is(err, amqp.ErrChannelMax) {
			cause = fmt.Errorf("%w: %w", cause, err)
		}
		w.finish(w.take(math.MaxInt), cause)
		if err != nil && ctx.Err() == nil {
			driverutil.Sleep(ctx, retryInterval)
		}
	}
}

// runChannel writes on one channel until it closes or ctx ends.
func (w *writer) runChannel(ctx context.Context, ch *amqp.Channel) error {
	p, err := newPublishChannel(w, ch)
	if err != nil {
		return err
	}
	err = p.run(ctx)
	if errors.Is(err, errStalled) {
		w.markStalled(p.oldest)
		w.link.owner.Running.Go(p.abandon)
	} else {
		p.listening.Wait()
	}
	w.finish(w.rejectOversized(p.takePending(), err), driver.ErrUnconfirmed)
	return err
}

var sizeExceeded = regexp.MustCompile(`message size \d+ is larger than (?:configured )?max size (\d+)`)

// rejectOversized fails the messages above the broker's max_message_size, if closeErr reports that
// limit, and returns the others. The broker reveals the limit only when it closes a channel.
func (w *writer) rejectOversized(pending []*outgoing, closeErr error) []*outgoing {
	match := sizeExceeded.FindStringSubmatch(fmt.Sprint(closeErr))
	if match == nil {
		return pending
	}
	limit, err := strconv.Atoi(match[1])
	if err != nil {
		return pending
	}
	others, oversized := partition(pending, func(o *outgoing) bool { return len(o.message.Body) <= limit })
	w.finish(oversized, w.link.owner.Errorf(protocol.CodePayloadTooLarge, "did not store the message, because its payload exceeds the max_message_size of %d bytes; raise that setting, or publish a reference to the data", limit))
	return others
}

// markStalled rejects messages for o's target until its queues respond.
func (w *writer) markStalled(o *outgoing) {
	w.mu.Lock()
	_, known := w.stalled[o.target]
	w.stalled[o.target] = struct{}{}
	var refused []*outgoing
	w.waiting, refused = partition(w.waiting, func(other *outgoing) bool { return other.target != o.target })
	w.mu.Unlock()
	w.finish(refused, errStalled)
	if known {
		return
	}
	queues := o.destinations()
	p := w.prober
	p.Log.Warn("queue is not confirming messages; rejecting publishes until it responds", "code", protocol.CodeUnavailable, "exchange", o.exchange, "queue", o.key)
	p.Running.Go(func() {
		if p.waitUntilResponsive(p.Ctx, queues) {
			w.clearStalled(o.target)
			p.Log.Info("stalled queue is responding again", "exchange", o.exchange, "queue", o.key)
		}
	})
}

func (w *writer) clearStalled(to target) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.stalled, to)
}

// partition splits all into the messages that satisfy keep and the rest.
func partition(all []*outgoing, keep func(o *outgoing) bool) (kept, others []*outgoing) {
	for _, o := range all {
		if keep(o) {
			kept = append(kept, o)
		} else {
			others = append(others, o)
		}
	}
	return kept, others
}
