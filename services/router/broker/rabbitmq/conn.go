//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// shardConn is the driver.Conn of one shard. It writes on two channels of the broker's shared
// publishing connection.
type shardConn struct {
	driverutil.BaseConn

	b      *Broker
	out    *writer // writes new messages
	copies *writer // writes retries and dead letters, so that a stalled queue cannot block both writers

	outGate, copyGate *gate
}

var _ driver.Conn = (*shardConn)(nil)

// newShardConn returns a connection whose writers run until ctx ends.
func newShardConn(ctx context.Context, b *Broker) *shardConn {
	s := &shardConn{b: b, out: newWriter(b.links.out, b.prober), copies: newWriter(b.links.out, b.prober)}
	s.outGate = newGate(ctx, &b.Running, &b.topology.newQueues, s.out.write)
	s.copyGate = newGate(ctx, &b.Running, &b.topology.newQueues, s.copies.write)
	b.Running.Go(func() { s.out.run(ctx) })
	b.Running.Go(func() { s.copies.run(ctx) })
	return s
}

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
func (s *shardConn) Unavailable() error { return s.b.Unavailable() }

// Epoch returns a number that changes whenever queues or bindings may have been lost, such as on a
// reconnect.
func (s *shardConn) Epoch() uint64 { return s.b.links.out.Epoch.Load() }

// Queue returns a handle for the named queue without creating the queue.
func (s *shardConn) Queue(queue string) (driver.Queue, error) {
	n, err := s.b.layout.namesOf(queue)
	return &queueHandle{s.b, n}, err
}

// Encode converts w to an AMQP message and stores it in w.Encoded. It returns PAYLOAD_TOO_LARGE if the
// headers are too large.
func (s *shardConn) Encode(w *driver.Outgoing) error {
	if err := checkHeaders(w, s.b.layout.maxHeaders(w.Kind)); err != nil {
		return err
	}
	p, err := s.b.layout.encodeOutgoing(w)
	if err != nil {
		return err
	}
	w.Encoded = &outgoing{message: p}
	return nil
}

// Write sends the encoded message once its destination queues can receive it, and calls w.Done with
// the result.
func (s *shardConn) Write(w *driver.Outgoing) {
	o, _ := w.Encoded.(*outgoing)
	o.done, o.returned, o.epoch, o.message.Expiration = w.Done, false, w.Epoch, ""
	o.isKept = w.IsKept && w.Kind == driver.KindPublish
	if err := s.address(w, o); err != nil {
		o.done(err)
		return
	}
	if w.Kind == driver.KindPublish {
		s.outGate.write(o)
	} else {
		s.copyGate.write(o)
	}
}

// address sets the exchange and routing key of o.
func (s *shardConn) address(w *driver.Outgoing, o *outgoing) (err error) {
	at, _ := w.Target.(*queueHandle)
	switch {
	case at == nil:
		o.exchange, _, err = s.b.layout.exchanges(w.Topic)
		o.queues = make([]string, 0, len(w.To))
		for _, to := range w.To {
			o.queues = append(o.queues, to.Name())
		}
	case w.Kind == driver.KindDeadLetter:
		o.target = target{s.b.layout.deadExchange(), at.dead}
	case w.Delay > 0:
		o.key, err = s.b.layout.holdingName(at.names, w.Delay)
		o.mainQueue, o.due = at.queue, time.Now().Add(time.Duration(w.Delay)*time.Millisecond)
	default:
		o.key = at.queue
	}
	return err
}

// Backlog returns the estimated size in bytes of the new messages that the broker has not confirmed
// yet.
func (s *shardConn) Backlog() int64 { return s.out.backlog() + s.outGate.size.Load() }

// Consume starts a consumer that passes the queue's deliveries to sink.
func (s *shardConn) Consume(ctx context.Context, at driver.Queue, sink driver.Sink) driver.Consumer {
	c := &consumeLoop{ConsumeLoop: driverutil.NewConsumeLoop(ctx, s.b.Log, at.Name()), b: s.b, sink: sink}
	c.handle, _ = at.(*queueHandle)
	c.LogError, c.Idle = c.logChannelClose, func() bool { return !c.requeuePending }
	s.b.prober.consumers.Store(at.Name(), c)
	s.b.Running.Go(func() {
		defer s.b.prober.consumers.CompareAndDelete(at.Name(), c)
		c.Run(c.runSession)
	})
	return c
}
