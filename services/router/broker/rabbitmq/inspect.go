//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// probePoolSize is the number of queues that can be probed concurrently.
const probePoolSize = 4

// probeDepth gets a message count from the queue process itself, using basic.get. A passive
// declaration reports a leaderless or slow queue as empty. A FIFO queue responds with
// RESOURCE_LOCKED instead of a count.
//
// The probe also resets the expiry timer of an unused queue. Neither redeclaring a quorum queue nor
// publishing to it does that.
//
// RabbitMQ closes the connection if the queue is being created or deleted, so each probe uses its
// own. On a shared connection, a message that another probe had just taken would be requeued late
// and out of order.
func (b *Broker) probeDepth(ctx context.Context, queue string) (n int64, err error) {
	for range maxProbeAttempts {
		if b.newQueues.find(queue) != nil { // nothing has been written to it, and it may have no leader
			return 0, nil
		}
		n, err = b.probeDepthOnce(ctx, queue)
		known := err == nil || isCode(err, amqp.NotFound) || isCode(err, amqp.ResourceLocked)
		if known || b.control.unreachable() != nil || !driverutil.Sleep(ctx, probeRetryDelay) {
			break
		}
	}
	return n, err
}

const (
	maxProbeAttempts = 40
	probeRetryDelay  = 100 * time.Millisecond
)

func (b *Broker) probeDepthOnce(ctx context.Context, queue string) (int64, error) {
	var d *managementClient
	select {
	case d = <-b.probes:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	reply := make(chan probeResult, 1)
	b.Running.Go(func() { // takes over a minute if the queue has no leader
		var l probeResult
		l.err = d.do(b.Ctx, func(ch *amqp.Channel) error { return l.run(b.Ctx, ch, queue) })
		b.probes <- d
		reply <- l
	})
	select {
	case l := <-reply:
		return l.n, l.err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

type probeResult struct {
	n   int64
	err error
}

// run takes one message and requeues it. It then waits until the broker counts the message again,
// so that the next probe does not miss it.
func (l *probeResult) run(ctx context.Context, ch *amqp.Channel, queue string) error {
	d, exists, err := ch.Get(queue, false)
	if err != nil || !exists {
		return err
	}
	l.n = int64(d.MessageCount) + 1
	if err := d.Nack(false, true); err != nil {
		return err
	}
	for range maxRequeuePolls {
		q, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		if err != nil || int64(q.Messages) >= l.n || !driverutil.Sleep(ctx, requeuePollInterval) {
			return err
		}
	}
	return nil // another consumer has the message
}

func isCode(err error, code int) bool {
	e, is := errors.AsType[*amqp.Error](err)
	return is && e.Code == code
}

// waitUntilResponsive blocks until each of the queues responds or no longer exists. It returns
// false if ctx has ended.
func (b *Broker) waitUntilResponsive(ctx context.Context, queues []string) bool {
	for _, queue := range queues {
		for {
			_, err := b.probeDepth(ctx, queue)
			if err == nil || isCode(err, amqp.NotFound) || isCode(err, amqp.ResourceLocked) {
				break
			}
			if !driverutil.Sleep(ctx, recheckInterval) {
				return false
			}
		}
	}
	return ctx.Err() == nil
}

const recheckInterval = time.Second
