package driverutil

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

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

// redriven returns a copy of a dead letter with its attempt reset to 1 and its generation (redrive
// count) incremented.
func redriven(d *driver.Delivery, actor, spans string) *driver.Outgoing {
	m := *d.Message
	if d.Fingerprint != noID { // identical external messages have the same ID while they are being read
		m.ID = NewID()
	}
	meta := message.Meta{Generation: d.Meta.Generation + 1, Attempt: 1, Spans: spans}
	meta.AddEvent(message.Event{Kind: message.EventRedriven, At: meshtime.Now().UnixNano(), Generation: meta.Generation, Attempt: 1, Actor: actor})
	return &driver.Outgoing{Kind: driver.KindPublish, Message: &m, Meta: &meta}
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
