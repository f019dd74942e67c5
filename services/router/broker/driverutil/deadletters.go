package driverutil

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Reader reads the messages of one queue on the broker, oldest first, for an operator's request.
type Reader interface {
	// Next returns the next message, or nil at the end.
	Next(ctx context.Context) (*driver.Delivery, error)
	// Write writes at most AdminBatchSize messages to the main queue, which it creates if necessary,
	// and returns once the broker has confirmed all of them.
	Write(ctx context.Context, all []*driver.Outgoing) error
	// Settle removes messages that Next has returned.
	Settle(ctx context.Context, all []*driver.Delivery) error
}

// ReceiveExpected receives the next of a previously counted set of messages. It returns false if no
// more will arrive. Another consumer may have taken the messages, but that looks the same as a slow
// connection. So after each idleTimeout without a message, it calls confirmed, which queries the
// broker and reports whether the messages are gone. If they are, the read ends after one more
// idleTimeout without a message.
func ReceiveExpected[M any](ctx context.Context, arriving <-chan M, idleTimeout time.Duration, confirmed func(context.Context) (bool, error)) (m M, received bool, err error) {
	for gone := false; err == nil; gone, err = confirmed(ctx) {
		select {
		case m, received = <-arriving:
			return m, received, nil
		case <-ctx.Done():
			return m, false, ctx.Err()
		case <-time.After(idleTimeout):
		}
		if gone {
			break
		}
	}
	return m, false, err
}

var noID protocol.MessageID

// AdminBatchSize is the number of messages that an admin operation processes at a time.
const AdminBatchSize = 256

// ApplyOp releases or discards the delayed messages that r reads, and returns the number affected. A
// released message is settled only after the broker confirms its new copy.
//
// The broker must withhold from consumers each message that r has read, even if it becomes due. A router that received
// the original would drop the copy as a duplicate, and the removal of the original would then lose the message.
func ApplyOp(ctx context.Context, r Reader, op driver.AdminOp) (int64, error) {
	var changes changeBatch
	for {
		d, err := r.Next(ctx)
		if d != nil {
			if op.Redrive {
				changes.writes = append(changes.writes, released(d))
			}
			changes.removals = append(changes.removals, d)
		}
		if err == nil && (d == nil || changes.isFull()) {
			err = changes.commit(ctx, r)
		}
		if err != nil || d == nil {
			return changes.committed, err
		}
	}
}

// republished returns the message of d for a new copy. Identical external messages have the same ID
// while they are being read, so each gets its own.
func republished(d *driver.Delivery) *message.Message {
	m := *d.Message
	if d.Fingerprint != noID {
		m.ID = NewID()
	}
	return &m
}

// redriven returns a copy of a dead letter with its attempt reset to 1 and its generation (redrive
// count) incremented.
func redriven(d *driver.Delivery, actor, spans string) *driver.Outgoing {
	meta := message.Meta{Generation: d.Meta.Generation + 1, Attempt: 1, Spans: spans}
	meta.AddEvent(message.Event{Kind: message.EventRedriven, At: meshtime.Now().UnixNano(), Generation: meta.Generation, Attempt: 1, Actor: actor})
	return &driver.Outgoing{Kind: driver.KindPublish, Message: republished(d), Meta: &meta}
}

// released returns a copy of a delayed message for its queue. It keeps the Copy number, so
// that if the broker also delivers the original when its delay ends, the router detects the
// duplicate.
func released(d *driver.Delivery) *driver.Outgoing {
	return &driver.Outgoing{Kind: driver.KindRetry, Message: republished(d), Meta: new(d.Meta), Copy: d.Copy}
}

// AwaitConfirms waits for n write results and returns the first error.
func AwaitConfirms(ctx context.Context, n int, results <-chan error) error {
	for range n {
		select {
		case err := <-results:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
