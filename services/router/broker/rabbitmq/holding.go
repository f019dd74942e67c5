//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// maxTTL is the longest delay of a holding queue, in milliseconds. A holding queue delays messages until its TTL expires
// and then dead-letters them back to their main queue. A message with a delay above maxTTL passes
// through a holding queue several times.
const maxTTL = int64(20 * 24 * 3600 * 1000)

// holdingDelay returns a message's delay in milliseconds, rounded up. After a failure it is the
// full backoff, counted from now. For a message published with a due time, the remaining delay
// depends on how long the message took to get here, so it is rounded up to two significant digits
// to limit the number of holding queues.
func holdingDelay(meta *message.Meta, now time.Time) int64 {
	if meta.Due == 0 {
		return 0
	}
	if meta.LastFailure > 0 {
		return min(max(0, milliseconds(meta.Due-meta.LastFailure)), maxTTL)
	}
	ms := milliseconds(meta.Due - now.UnixNano())
	step := int64(1)
	for ms/step >= 100 {
		step *= 10
	}
	return min(max(0, (ms+step-1)/step*step), maxTTL)
}

func milliseconds(ns int64) int64 {
	return (ns + int64(time.Millisecond) - 1) / int64(time.Millisecond)
}

// holdingName returns the name of the holding queue for a delay.
func (l *layout) holdingName(n names, ms int64) (string, error) {
	return l.names.Format(n.scoped.Delayed(ms))
}

func (l *layout) holdingArgs(n names, ms int64) amqp.Table {
	args := amqp.Table{
		argumentType: typeQuorum, argumentTTL: ms,
		argumentDLX: "", argumentDLKey: n.queue,
		argumentOverflow: "reject-publish", argumentStrategy: atLeastOnce,
	}
	l.disableDeliveryLimit(args)
	return args
}

// declareHolding ensures that a holding queue exists. It returns a
// ConflictError for an existing queue with different arguments, because that queue's TTL and
// dead-letter target are unknown. That includes a queue with x-expires: RabbitMQ counts its own downtime as
// unused, and deletes such a queue with its messages.
func (t *topology) declareHolding(ctx context.Context, n names, queue string, ms int64) error {
	err := t.declareQueue(ctx, n, queue, t.layout.holdingArgs(n, ms))
	if protocol.CodeOf(err) == protocol.CodeConflict { // from checkNames; the next delay has a name in another bucket
		return fmt.Errorf("%w: %w", driver.ErrHoldingConflict, err)
	}
	if c, ok := errors.AsType[*ConflictError](err); ok {
		t.reportConflict(c)
	}
	if err != nil {
		return err
	}
	_, err = t.prober.probeDepth(ctx, queue)
	return t.Wrap("failed to inspect queue "+queue, err)
}

// usableDelay returns the first delay from ms on whose holding queue has had no conflict.
func (t *topology) usableDelay(n names, ms int64) int64 {
	for ; ms > 0; ms++ {
		name, _ := t.layout.holdingName(n, ms) // declareHolding is not reached with an invalid name, so it has no conflict
		if _, hasConflict := t.conflicts.Load(name); !hasConflict {
			break
		}
	}
	return ms
}
