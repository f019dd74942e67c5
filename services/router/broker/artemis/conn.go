//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// shardConn implements driver.Conn for one shard. It publishes and consumes on separate
// connections, so that a rejected message does not interrupt deliveries. Each connection is opened
// on first use.
type shardConn struct {
	driverutil.BaseConn

	b       *Broker
	ctx     context.Context //nolint:containedctx // the shard's lifetime
	out, in *reconnector
	gate    *sendGate // in front of out
	size    atomic.Int64

	mu        sync.Mutex
	consumers int           // number of running consumers
	drained   chan struct{} // closed when the last consumer stops
}

var _ driver.Conn = (*shardConn)(nil)

func newShardConn(ctx context.Context, b *Broker) *shardConn {
	s := &shardConn{b: b, ctx: ctx, out: newReconnector(b, "publish"), in: newReconnector(b, "consume")}
	s.in.finish = s.awaitConsumers
	s.gate = newSendGate(s.send)
	s.out.failed = s.gate.fail
	b.Running.Go(func() { s.gate.run(ctx) })
	return s
}

// send sends f, unless an earlier refusal has revealed that it is too large.
func (s *shardConn) send(f *frame.Frame, done func(err error)) {
	if err := s.b.checkFrameSize(f); err != nil {
		done(err)
		return
	}
	s.out.send(f, done)
}

// awaitConsumers waits up to dialTimeout for all consumers to unsubscribe. The broker treats an
// UNSUBSCRIBE after DISCONNECT as an error.
func (s *shardConn) awaitConsumers() {
	s.mu.Lock()
	if s.consumers == 0 {
		s.mu.Unlock()
		return
	}
	left := make(chan struct{})
	s.drained = left
	s.mu.Unlock()
	select {
	case <-left:
	case <-time.After(dialTimeout):
	}
}

func (s *shardConn) addConsumer() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.consumers++
}

func (s *shardConn) removeConsumer() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.consumers--
	if s.consumers == 0 && s.drained != nil {
		close(s.drained)
		s.drained = nil
	}
}

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
func (s *shardConn) Unavailable() error { return s.b.Unavailable() }

// Epoch returns a number that changes whenever the management connection is reopened, after which
// queues may be missing.
func (s *shardConn) Epoch() uint64 { return s.b.management.link.Epoch.Load() }

// Queue returns a handle for the named queue without creating the queue.
func (s *shardConn) Queue(queue string) (driver.Queue, error) { return s.b.queueHandle(queue) }

// Encode builds the SEND frame of w and stores it in w.Encoded.
func (s *shardConn) Encode(w *driver.Outgoing) (err error) {
	w.Encoded, err = encode(s.b, w)
	return err
}

// outgoingBytes estimates a message's size excluding its body.
const outgoingBytes = 512

// Write sends w's frame on the publishing connection and calls w.Done with the result.
func (s *shardConn) Write(w *driver.Outgoing) {
	f, _ := w.Encoded.(*frame.Frame)
	addresses := addressesOf(w)
	mayRefuse, err := s.b.checkLimits(addresses...)
	if err != nil {
		w.Done(err)
		return
	}
	to := stream{f.Header.Get(frame.Destination), w.Kind}
	var group any // all writes that no limit can refuse form one group
	switch {
	case frameSize(f) > defaultMaxFrame: // its refusal would leave the other frames in flight unconfirmed
		group = w
	case mayRefuse && w.Kind == driver.KindPublish:
		group = to
	case mayRefuse: // a copy is sent alone: if it were left unconfirmed, both the broker and the mesh could store it
		group = w
	}
	size := int64(len(f.Body) + outgoingBytes)
	s.size.Add(size)
	s.out.start(s.ctx)
	s.gate.add(to, gatedFrame{f, group, func(err error) {
		s.size.Add(-size)
		s.b.uncounted.confirm(addressOf(w))
		switch tooLarge := s.b.explainFrameSize(err); {
		case errors.Is(err, driver.ErrRejected) && tooLarge != nil:
			w.Done(tooLarge)
		case errors.Is(err, driver.ErrRejected):
			s.b.Running.Go(func() { w.Done(s.b.explainRejection(s.ctx, err, addresses...)) })
		case err == nil && w.Kind == driver.KindDeadLetter && w.Resent:
			s.b.Running.Go(func() { w.Done(s.awaitDeadLetter(w)) })
		default:
			w.Done(err)
		}
	}})
}

// enqueueTimeout bounds the time between the broker registering a duplicate id and enqueuing
// the message. Artemis 2.44 can take 10 s if a STOMP 1.2 connection drops meanwhile (AMQ212041).
const enqueueTimeout = 30 * time.Second

// awaitDeadLetter waits until a dead letter that was sent more than once is visible in the
// dead-letter queue. The failed message is acknowledged only afterwards, so that the broker's
// counts always include it or its dead letter. If the dead letter is still absent after
// enqueueTimeout, an earlier send stored it and it has already been redriven or discarded.
func (s *shardConn) awaitDeadLetter(w *driver.Outgoing) error {
	at, _ := w.Target.(*queueHandle)
	deadline := time.Now().Add(enqueueTimeout)
	for delays := driverutil.NewBackoff(pollInterval, time.Second); ; {
		n, err := s.b.countDeadLetters(s.ctx, at, withID(w.Message.ID))
		if err != nil || n > 0 || time.Now().After(deadline) {
			return err
		}
		if !driverutil.Sleep(s.ctx, delays.NextBackOff()) {
			return s.ctx.Err()
		}
	}
}

// addressOf returns the address of a message's destination queue, or "" for a topic publish.
func addressOf(w *driver.Outgoing) string {
	at, ok := w.Target.(*queueHandle)
	switch {
	case !ok:
		return ""
	case w.Kind == driver.KindDeadLetter:
		return at.deadletter
	}
	return at.address
}

// Backlog returns the estimated size in bytes of the writes that the broker has not confirmed yet.
func (s *shardConn) Backlog() int64 { return s.size.Load() }

// Consume starts a consumer that passes the queue's deliveries to sink.
func (s *shardConn) Consume(ctx context.Context, at driver.Queue, sink driver.Sink) driver.Consumer {
	c := &consumer{ConsumeLoop: driverutil.NewConsumeLoop(ctx, s.b.Log, at.Name()), shard: s, sink: sink}
	c.handle, _ = at.(*queueHandle)
	s.in.start(s.ctx)
	s.addConsumer()
	s.b.Running.Go(func() {
		defer s.removeConsumer()
		c.Run(c.runSession)
	})
	return c
}
