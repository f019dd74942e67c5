//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// A shard's queues share one connection, which ends when the broker refuses or closes one of their subscriptions. The
// consumer of that queue is then isolated: it opens its own connections, so that it cannot interrupt the others again.

// closedError means that the broker has closed a subscription. That happens when the queue is deleted, or when the
// conversion of an AMQP message fails.
type closedError struct{ address string }

func (e closedError) Error() string { return "the broker closed the consumer of queue " + e.address }

var closedConsumer = regexp.MustCompile(`^consumer with ID .*?\[address=(.*?), queue=`)

// parseClosed returns the closedError in an ERROR frame, or nil.
func parseClosed(f *frame.Frame) error {
	if m := closedConsumer.FindSubmatch(f.Body); m != nil {
		return closedError{string(m[1])}
	}
	return nil
}

// endedConnection reports whether the connection has ended because of one of the session's subscriptions. The session
// must be closed.
func (x *session) endedConnection() bool {
	err := x.conn.ended()
	isRefused := func(id string) bool { return strings.HasSuffix(err.Error(), " "+id) }
	return isClosed(err, x.c.handle.address) || hasCode(err, codeSubscribeRefused) && slices.ContainsFunc(x.subs, isRefused)
}

const isolatedSourcePrefix = "isolated "

// recoveryTime is how long the session of an isolated consumer must last to end its warning.
const recoveryTime = 5 * time.Second

// runIsolated runs a session on its own connection, and warns if the broker refuses or closes its subscription.
func (c *consumer) runIsolated(ctx context.Context, run func(conn *connection) error) error {
	b, address := c.shard.b, c.handle.address
	conn, err := b.dial(ctx, "isolated")
	if err != nil {
		return err
	}
	conn.running.Go(func() {
		select {
		case <-time.After(recoveryTime):
			b.SetWarnings(b.Log, isolatedSourcePrefix+address)
		case <-conn.done:
		}
	})
	err = run(conn)
	conn.close()
	switch {
	case hasCode(err, codeSubscribeRefused):
		err = b.forbidden("consume on " + address)
	case isClosed(err, address):
		err = b.Errorf(protocol.CodeUnavailable, "closes every consumer of queue %s, probably at an AMQP message that it cannot convert; "+
			"pause the queue, and move or remove the message that AMQ222151 names in the broker's log", address)
	default:
		return err
	}
	b.SetWarnings(b.Log, isolatedSourcePrefix+address, protocol.AsError(err).Message)
	return err
}

// isClosed reports whether err means that the broker has closed a subscription to the queue.
func isClosed(err error, address string) bool { return errors.Is(err, closedError{address}) }
