//go:build !no_redis

package redis

import (
	"context"
	"errors"
	"fmt"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// shardConn implements driver.Conn for one shard. All shards share the broker's connections.
type shardConn struct{ b *Broker }

// Unavailable returns the reason the broker cannot accept publishes now, or nil if it can.
func (s *shardConn) Unavailable() error { return s.b.Unavailable() }

// Epoch returns 0, because there are no queues to lose.
func (s *shardConn) Epoch() uint64 { return 0 }

// Queue returns errors.ErrUnsupported.
func (s *shardConn) Queue(string) (driver.Queue, error) { return nil, errors.ErrUnsupported }

// Consume is never called, because Queue returns no handles.
func (s *shardConn) Consume(context.Context, driver.Queue, driver.Sink) driver.Consumer { return nil }

// Encode wraps the message in a JSON envelope and stores it in w.Encoded.
func (s *shardConn) Encode(w *driver.Outgoing) (err error) {
	w.Encoded, err = encode(w.Topic, w.Message, w.Meta.Spans)
	return err
}

// Write publishes to the topic's channel, whether or not it has subscribers.
func (s *shardConn) Write(w *driver.Outgoing) {
	body, _ := w.Encoded.([]byte)
	s.b.writer.write(outgoing{channel: s.b.channelOf(w.Topic), body: body, done: w.Done})
}

// writeError converts the result of a PUBLISH command to the result of a write.
func (b *Broker) writeError(channel string, err error) error {
	switch {
	case err == nil:
		return nil
	case isDenied(err):
		return b.channelError(channel, err)
	case isTooLarge(err):
		return b.Errorf(protocol.CodePayloadTooLarge, "did not publish the message, whose envelope exceeds proto-max-bulk-len; "+
			"raise that setting, configure a blob store, or publish a reference to the data")
	case isServerError(err):
		return fmt.Errorf("%w: %w", driver.ErrRejected, err)
	}
	return fmt.Errorf("%w: %w", driver.ErrUnconfirmed, err)
}

// Backlog returns the number of bytes, from all shards, that are queued or waiting for a reply from
// Redis.
func (s *shardConn) Backlog() int64 { return s.b.writer.size.Load() }

// Subscribe passes the topic's messages to receive, and calls confirmed once Redis confirms or
// denies the subscription.
func (s *shardConn) Subscribe(topic string, receive func(driver.Delivery), confirmed func()) {
	s.b.hub.subscribe(s, s.b.channelOf(topic), receive, confirmed)
}

// Unsubscribe ends this shard's subscription to the topic.
func (s *shardConn) Unsubscribe(topic string) { s.b.hub.unsubscribe(s, s.b.channelOf(topic)) }
