//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

const (
	// confirmTimeout is how long a channel on a live connection may go without any confirm. A
	// broker that is merely slow still confirms messages one by one.
	confirmTimeout     = 10 * time.Second
	stallCheckInterval = confirmTimeout / 10
	// maxPending limits the unconfirmed messages on a channel. A stalled channel accepts 400
	// messages; any more stall the whole connection.
	maxPending = 380
)

// publishChannel is a writer's state for the lifetime of one channel.
type publishChannel struct {
	w         *writer
	ch        *amqp.Channel
	closed    <-chan *amqp.Error
	sent      chan *amqp.DeferredConfirmation // confirmations of the pending messages, in order
	listening sync.WaitGroup

	mu          sync.Mutex
	pending     []*outgoing   // written and unconfirmed, in order
	hasCapacity chan struct{} // signaled when pending has drained to half of its limit

	oldest        *outgoing // the oldest pending message at the last stall check
	stalledChecks int       // consecutive checks without a confirm
}

func newPublishChannel(w *writer, ch *amqp.Channel) (*publishChannel, error) {
	p := &publishChannel{w: w, ch: ch, hasCapacity: make(chan struct{}, 1), sent: make(chan *amqp.DeferredConfirmation, maxPending), closed: ch.NotifyClose(make(chan *amqp.Error, 1))}
	if err := ch.Confirm(false); err != nil {
		p.abandon()
		return nil, err
	}
	// The returns channel is unbuffered, so that a return is received before the confirm that
	// follows it.
	returns := ch.NotifyReturn(make(chan amqp.Return))
	p.listening.Go(func() { p.listen(returns) })
	return p, nil
}

// run writes until the channel closes or stalls, or ctx ends.
func (p *publishChannel) run(ctx context.Context) error {
	defer close(p.sent)
	ticker := time.NewTicker(stallCheckInterval)
	defer ticker.Stop()
	p.write()
	for {
		select {
		case <-p.w.wake:
			p.write()
		case <-p.hasCapacity:
			p.write()
		case <-ticker.C:
			if p.isStalled() {
				return errStalled
			}
		case err := <-p.closed:
			return closeError(err)
		case <-ctx.Done():
			p.awaitConfirms()
			return p.ch.Close()
		}
	}
}

// write sends as many queued messages as capacity allows. It then wakes the writer again, because
// capacity freed in the meantime is signaled only if pending had exceeded half of its limit.
func (p *publishChannel) write() {
	batch := p.w.take(maxPending - p.unconfirmed())
	if len(batch) == 0 {
		return
	}
	for _, o := range batch {
		p.send(o)
	}
	p.w.notify()
}

// isStalled reports whether the oldest pending message has been unconfirmed for confirmTimeout.
func (p *publishChannel) isStalled() bool {
	p.mu.Lock()
	var oldest *outgoing
	if len(p.pending) > 0 {
		oldest = p.pending[0]
	}
	p.mu.Unlock()
	if oldest == nil || oldest != p.oldest || p.w.link.unavailable() != nil {
		p.oldest, p.stalledChecks = oldest, 0
		return false
	}
	p.stalledChecks++
	return p.stalledChecks > int(confirmTimeout/stallCheckInterval)
}

// awaitConfirms waits up to dialTimeout for the pending confirms, while the channel is open.
func (p *publishChannel) awaitConfirms() {
	wait, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	for p.unconfirmed() > 0 && !p.ch.IsClosed() && driverutil.Sleep(wait, retryInterval/10) {
	}
}

// abandon closes the channel. It may block for as long as the channel is stalled.
func (p *publishChannel) abandon() {
	if err := p.ch.Close(); err != nil {
		p.w.link.owner.Log.Debug("failed to close channel", "error", err)
	}
	p.listening.Wait()
}

func (p *publishChannel) unconfirmed() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.pending)
}

func (p *publishChannel) takePending() []*outgoing {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := p.pending
	p.pending = nil
	return all
}

// send writes one message. It marks the message pending before the broker can receive it.
func (p *publishChannel) send(o *outgoing) {
	canceled := o.ctx != nil && o.ctx.Err() != nil
	stale := o.queues != nil && o.epoch != p.w.link.Epoch.Load() // the bindings were verified on an earlier connection
	if canceled || stale {
		p.w.finish([]*outgoing{o}, driver.ErrNotWritten)
		return
	}
	p.mu.Lock()
	p.pending = append(p.pending, o)
	p.mu.Unlock()
	confirm, err := p.ch.PublishWithDeferredConfirm(o.exchange, o.key, true, false, o.message)
	var socketErr net.Error
	switch {
	case err == nil:
		p.sent <- confirm
	case p.ch.IsClosed(), errors.Is(err, amqp.ErrClosed), errors.As(err, &socketErr):
		// The library closes the channel only some time after its connection has failed. The message stays
		// pending until then, and fails in order with the other unconfirmed messages.
	default:
		p.withdraw(o)
		p.w.finish([]*outgoing{o}, fmt.Errorf("failed to write the message: %w", err))
	}
}

// withdraw removes the newest pending message after its write has failed.
func (p *publishChannel) withdraw(o *outgoing) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.pending); n > 0 && p.pending[n-1] == o {
		p.pending = p.pending[:n-1]
	}
}

// listen processes returns and confirms. The broker returns an unroutable message and then confirms
// it like any other. Messages that are unconfirmed when the channel closes stay pending.
func (p *publishChannel) listen(returns <-chan amqp.Return) {
	for c := range p.sent {
		for confirmed := false; !confirmed; {
			select {
			case r, open := <-returns:
				if !open {
					returns = nil
					continue
				}
				p.markReturned(&r)
			case <-c.Done():
				confirmed = true
			}
		}
		if !c.Acked() && p.ch.IsClosed() {
			return
		}
		if o := p.popPending(); o != nil {
			p.w.finish([]*outgoing{o}, o.result(c.Acked()))
		}
	}
}

// markReturned flags the pending message that the broker returned.
func (p *publishChannel) markReturned(r *amqp.Return) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, o := range p.pending {
		if !o.returned && o.message.MessageId == r.MessageId && o.key == r.RoutingKey && o.exchange == r.Exchange {
			o.returned = true
			return
		}
	}
}

// popPending removes the oldest pending message. Confirms are processed in order.
func (p *publishChannel) popPending() *outgoing {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.pending) == 0 {
		return nil
	}
	o := p.pending[0]
	p.pending[0] = nil
	if p.pending = p.pending[1:]; len(p.pending) == maxPending/2 {
		driverutil.Signal(p.hasCapacity)
	}
	return o
}
