package driverutil

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// DeadLetterReader reads the dead letters that existed when it was created, oldest first. Dead
// letters that it does not settle are requeued when it is closed.
type DeadLetterReader interface {
	// Next returns the next dead letter, or nil at the end.
	Next(ctx context.Context) (*driver.Delivery, error)
	// Redrive writes messages to their queue and returns once the broker has confirmed all of them.
	Redrive(ctx context.Context, all []*driver.Outgoing) error
	// Settle removes dead letters from the dead-letter queue.
	Settle(all []*driver.Delivery) error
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

// Browse returns the oldest limit dead letters of a queue, or only the one with the given ID.
// brokerQueue is the name of the dead-letter queue on the broker.
func Browse(ctx context.Context, r DeadLetterReader, queue, brokerQueue string, limit int, id protocol.MessageID) (deadLetters []driver.StoredMessage, err error) {
	for id != noID || len(deadLetters) < limit {
		d, err := r.Next(ctx)
		if err != nil || d == nil {
			return deadLetters, err
		}
		if id != noID && d.Message.ID != id {
			continue
		}
		d.Meta.Queue = queue
		deadLetters = append(deadLetters, driver.StoredMessage{Message: d.Message, Meta: d.Meta, BrokerQueue: brokerQueue})
		if id != noID {
			break
		}
	}
	return deadLetters, nil
}

// AdminBatchSize is the number of messages that an admin operation processes at a time.
const AdminBatchSize = 256

// ApplyOp redrives or discards dead letters and returns the number affected. A redriven dead letter
// is settled only after the broker confirms its new copy.
func ApplyOp(ctx context.Context, r DeadLetterReader, a driver.AdminOp) (count int64, err error) {
	return ApplyOpWith(ctx, r, a, Redriven)
}

// ApplyOpWith is like ApplyOp, but rewrite builds the copies that are written to the queue.
func ApplyOpWith(ctx context.Context, r DeadLetterReader, a driver.AdminOp, rewrite func(d *driver.Delivery, actor string) *driver.Outgoing) (count int64, err error) {
	for {
		batch, err := nextBatch(ctx, r, a.ID)
		if err == nil && a.Redrive && len(batch) > 0 {
			copies := make([]*driver.Outgoing, len(batch))
			for i, d := range batch {
				copies[i] = rewrite(d, a.Actor)
			}
			err = r.Redrive(ctx, copies)
		}
		if err == nil && len(batch) > 0 {
			err = r.Settle(batch)
		}
		if err != nil {
			return count, err
		}
		count += int64(len(batch))
		if a.ID != noID || len(batch) < AdminBatchSize {
			return count, nil
		}
	}
}

// nextBatch returns the next batch of dead letters, or only the one with the given ID.
func nextBatch(ctx context.Context, r DeadLetterReader, id protocol.MessageID) (batch []*driver.Delivery, err error) {
	limit := AdminBatchSize
	if id != noID {
		limit = 1
	}
	for len(batch) < limit {
		d, err := r.Next(ctx)
		if err != nil || d == nil {
			return batch, err
		}
		if id == noID || d.Message.ID == id {
			batch = append(batch, d)
		}
	}
	return batch, nil
}

// Redriven returns a copy of a dead letter with its attempt reset to 1 and its generation (redrive
// count) incremented.
func Redriven(d *driver.Delivery, actor string) *driver.Outgoing {
	meta := message.Meta{Generation: d.Meta.Generation + 1, Attempt: 1, Spans: d.Meta.Spans}
	meta.AddEvent(message.Event{Kind: message.EventRedriven, At: time.Now().UnixNano(), Generation: meta.Generation, Attempt: 1, Actor: actor})
	return &driver.Outgoing{Kind: driver.KindPublish, Message: d.Message, Meta: &meta}
}

// Released returns a copy of a delayed message for immediate delivery. It keeps the Copy number, so
// that if the broker also delivers the original when its delay ends, the router detects the
// duplicate.
func Released(d *driver.Delivery, actor string) *driver.Outgoing {
	meta := d.Meta
	meta.Due, meta.Reason = 0, ""
	meta.AddEvent(message.Event{Kind: message.EventReleased, At: time.Now().UnixNano(), Generation: meta.Generation, Attempt: meta.Attempt, Actor: actor})
	return &driver.Outgoing{Kind: driver.KindRetry, Message: d.Message, Meta: &meta, Copy: d.Copy}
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
