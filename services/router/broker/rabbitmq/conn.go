//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// shardConn implements remote.Conn for one shard.
type shardConn struct {
	b      *Broker
	out    *writer // writes publishes
	copies *writer // writes copies, so that a stalled queue cannot block both kinds of message

	outGate, copyGate *gate
}

var (
	_ remote.Conn            = (*shardConn)(nil)
	_ remote.ImmutableQueues = (*shardConn)(nil)
)

// newShardConn returns a connection whose writers run until ctx ends.
func newShardConn(b *Broker, ctx context.Context) *shardConn { //nolint:revive // the context is the shard's lifetime
	s := &shardConn{b: b, out: newWriter(b.out), copies: newWriter(b.out)}
	s.outGate = newGate(ctx, &b.running, &b.newQueues, s.out.write)
	s.copyGate = newGate(ctx, &b.running, &b.newQueues, s.copies.write)
	b.running.Go(func() { s.out.run(ctx) })
	b.running.Go(func() { s.copies.run(ctx) })
	return s
}

// Unavailable implements remote.Conn.
func (s *shardConn) Unavailable() error { return s.b.Unavailable() }

// Epoch implements remote.Conn.
func (s *shardConn) Epoch() uint64 { return s.b.out.epoch.Load() }

// Queue implements remote.Conn.
func (s *shardConn) Queue(queue string) (remote.Queue, error) {
	n, err := s.b.namesOf(queue)
	return &queueHandle{s.b, n}, err
}

// Encode implements remote.Conn.
func (s *shardConn) Encode(w *remote.Outgoing) error {
	if size := headerSize(w.Message, w.Meta); w.Kind == remote.KindPublish && size > maxHeaders {
		return headersTooLong(size)
	}
	message, err := encodeMessage(w.Message, w.Meta)
	if err != nil {
		return err
	}
	if w.Copy > 0 {
		message.Headers[remote.HeaderCopy] = int64(w.Copy)
	}
	if w.Segment > 0 {
		message.Headers[remote.HeaderSegment] = strconv.FormatUint(uint64(w.Segment), 10)
	}
	if w.Kind == remote.KindDeadLetter {
		message.Headers[remote.HeaderQueue] = w.Queue
	}
	if w.Kind != remote.KindPublish || w.Unprioritized || w.Spec.MaxPriority == 0 {
		s.b.capPriority(&message)
	}
	w.Encoded = &outgoing{message: message}
	return nil
}

// Write implements remote.Conn.
func (s *shardConn) Write(w *remote.Outgoing) {
	o, _ := w.Encoded.(*outgoing)
	o.done, o.returned, o.epoch, o.message.Expiration = w.Done, false, w.Epoch, ""
	if err := s.address(w, o); err != nil {
		o.done(err)
		return
	}
	if w.Kind == remote.KindPublish {
		s.outGate.write(o)
	} else {
		s.copyGate.write(o)
	}
}

// address sets the exchange and routing key of o.
func (s *shardConn) address(w *remote.Outgoing, o *outgoing) (err error) {
	at, _ := w.Target.(*queueHandle)
	switch {
	case at == nil:
		o.exchange, _, err = s.b.exchanges(w.Topic)
		o.queues = make([]string, 0, len(w.To))
		for _, to := range w.To {
			o.queues = append(o.queues, to.Name())
		}
	case w.Kind == remote.KindDeadLetter:
		o.target = target{s.b.deadExchange(), at.dead}
	case w.Delay > 0:
		o.key, err = s.b.holdingName(at.names, w.Delay)
		o.mainQueue, o.due = at.queue, time.Now().Add(time.Duration(w.Delay)*time.Millisecond)
	default:
		o.key = at.queue
	}
	return err
}

// Backlog implements remote.Conn.
func (s *shardConn) Backlog() int64 { return s.out.backlog() + s.outGate.size.Load() }

// Consume implements remote.Conn.
func (s *shardConn) Consume(ctx context.Context, at remote.Queue, sink remote.Sink) remote.Consumer {
	c := &consumeLoop{b: s.b, link: s.b.inbound(), sink: sink, ended: make(chan struct{}), changed: make(chan struct{}, 1), idleChecks: make(chan chan<- bool)}
	c.handle, _ = at.(*queueHandle)
	ctx, c.cancel = context.WithCancel(ctx)
	s.b.running.Go(func() { c.run(ctx) })
	return c
}

// ReportMismatch implements remote.ImmutableQueues.
func (s *shardConn) ReportMismatch(at remote.Queue, spec remote.QueueSpec, d broker.Demand) {
	if d.MaxPriority == 0 || d.FIFO || d.MaxPriority == spec.MaxPriority {
		return
	}
	s.b.conflicts.report(s.b, &ConflictError{
		Queue: at.Name(), Argument: argumentPriority,
		Text: fmt.Sprintf("declared with %d, but %d is requested; Waybill prioritizes among prefetched messages", spec.MaxPriority, d.MaxPriority),
	})
}
