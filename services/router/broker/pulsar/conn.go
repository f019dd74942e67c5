//go:build !no_pulsar

package pulsar

import (
	"context"
	"sync/atomic"

	"github.com/apache/pulsar-client-go/pulsar"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// shardConn is the driver.Conn of one shard. It publishes and consumes through the Pulsar client
// that all shards share.
type shardConn struct {
	driverutil.BaseConn

	b    *Broker
	ctx  context.Context //nolint:containedctx // the shard's lifetime
	size atomic.Int64
}

var _ driver.Conn = (*shardConn)(nil)

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
func (s *shardConn) Unavailable() error { return s.b.Unavailable() }

// Epoch returns a number that changes whenever a producer is disconnected, which can mean that its
// topic was deleted.
func (s *shardConn) Epoch() uint64 { return s.b.epoch.Load() }

// Queue returns a handle for the named queue without creating the queue.
func (s *shardConn) Queue(queue string) (driver.Queue, error) { return s.b.queueHandle(queue) }

// Encode converts w to a Pulsar message and stores it in w.Encoded. It returns PAYLOAD_TOO_LARGE or
// INVALID_ARGS if the message exceeds a known limit on its size or delay.
func (s *shardConn) Encode(w *driver.Outgoing) error {
	topic, err := s.b.topicOf(w)
	if err != nil {
		return err
	}
	m, err := encode(w)
	if err != nil {
		return err
	}
	w.Encoded = m
	return s.b.checkLimits(topic, m)
}

// topicOf returns the Pulsar topic to write a message to.
func (b *Broker) topicOf(w *driver.Outgoing) (string, error) {
	at, ok := w.Target.(*queueHandle)
	switch {
	case !ok:
		return b.names.Format(scope.TopicName(w.Topic))
	case w.Kind == driver.KindDeadLetter:
		return at.dead, nil
	}
	return at.topic, nil
}

// outgoingBytes estimates a message's size excluding its body.
const outgoingBytes = 512

// Write queues the encoded message for its topic and calls w.Done with the result.
func (s *shardConn) Write(w *driver.Outgoing) {
	m, _ := w.Encoded.(*pulsar.ProducerMessage)
	topic, err := s.b.topicOf(w)
	if err != nil {
		w.Done(err)
		return
	}
	size := int64(len(m.Payload) + outgoingBytes)
	s.size.Add(size)
	s.b.write(topic, &outgoing{ctx: s.ctx, message: m, done: func(err error) {
		s.size.Add(-size)
		if err == nil && !m.DeliverAt.IsZero() {
			s.b.delayed.add(topic, m.DeliverAt)
		}
		w.Done(err)
	}})
}

// Backlog returns the estimated size in bytes of the writes that the broker has not confirmed yet.
func (s *shardConn) Backlog() int64 { return s.size.Load() }

// Consume starts a consumer that passes the queue's deliveries to sink.
func (s *shardConn) Consume(ctx context.Context, at driver.Queue, sink driver.Sink) driver.Consumer {
	c := &consumer{ConsumeLoop: driverutil.NewConsumeLoop(ctx, s.b.Log, at.Name()), b: s.b, sink: sink}
	c.handle, _ = at.(*queueHandle)
	s.b.Running.Go(func() { c.Run(c.runSession) })
	return c
}
