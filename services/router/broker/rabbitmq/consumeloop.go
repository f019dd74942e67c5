//go:build !no_rabbitmq

package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// consumeLoop consumes a queue on a dedicated channel. A delivery can be settled only on the channel
// that received it.
type consumeLoop struct {
	*driverutil.ConsumeLoop

	b              *Broker
	handle         *queueHandle
	sink           driver.Sink
	wanted         atomic.Pointer[driver.QueueSpec] // what the queue's subscribers request
	buffered       atomic.Int64                     // length of session.requeueBuffer
	connecting     atomic.Bool                      // the session waits for a connection
	hasLeader      atomic.Bool                      // the queue has accepted a consumer of this session
	requeuePending bool                             // a closed channel requeued messages that the broker may not count yet
	hasStopped     bool                             // the last session found that the queue is not running
	otherConsumers int                              // the number of consecutive attempts to consume that found another consumer
}

var _ driver.Consumer = (*consumeLoop)(nil)

// SetPrefetch sets the number of unsettled deliveries to aim for. It logs a conflict if subscribers
// request a maximum priority other than the one that the queue was declared with.
func (c *consumeLoop) SetPrefetch(window int, spec, wanted driver.QueueSpec) {
	if wanted.MaxPriority > 0 && !wanted.FIFO && wanted.MaxPriority != spec.MaxPriority {
		c.b.topology.reportConflict(&ConflictError{
			Queue: c.handle.queue, Argument: argumentPriority,
			Text: fmt.Sprintf("declared with %d, but %d is requested; Waybill prioritizes among prefetched messages", spec.MaxPriority, wanted.MaxPriority),
		})
	}
	c.wanted.Store(&wanted)
	c.ConsumeLoop.SetPrefetch(window, spec, wanted)
}

// hasUnguardedOrder reports whether the loop may be consuming a FIFO queue that has no single active consumer.
func (c *consumeLoop) hasUnguardedOrder() bool {
	return (c.Window() > 0 || c.hasLeader.Load()) && c.wanted.Load().FIFO && !c.b.topology.traits.Get(c.handle.ledger).singleConsumer
}

// Buffered returns the number of requeued messages that the consumer holds until it can return them
// in order.
func (c *consumeLoop) Buffered() int { return int(c.buffered.Load()) }

// Err returns the reason that the consumer has no connection or that its channel was closed, or nil.
func (c *consumeLoop) Err() error {
	if c.connecting.Load() {
		return cmp.Or(c.b.links.in.err(), c.ConsumeLoop.Err())
	}
	return c.ConsumeLoop.Err()
}

// logChannelClose logs the end of a channel. The reconnector logs lost connections.
func (c *consumeLoop) logChannelClose(err error) {
	log, queue := c.b.Log, c.handle.queue
	e, ok := errors.AsType[*amqp.Error](err)
	switch {
	case errors.Is(err, errOtherConsumer): // checkSoleConsumer logs it
	case isConsumerTimeout(err):
		log.Warn("unless its queue was deleted, a prefetched or running message exceeded RabbitMQ's consumer_timeout; set it above the longest handler duration, or the broker keeps redelivering the messages of the queue", "code", protocol.CodeTimeout, "queue", queue, "error", err)
	case c.b.links.control.unreachable() != nil, ok && !e.Recover, protocol.CodeOf(err) == protocol.CodeConflict: // already logged elsewhere
		log.Debug("consumer channel closed; reopening", "queue", queue, "error", err)
	default:
		log.Warn("consumer channel closed; reopening", "queue", queue, "error", err)
	}
}

var errOverdue = errors.New("a delivery was not acknowledged in time")

// isConsumerTimeout reports whether the broker closed a channel or canceled a consumer because of its consumer_timeout.
func isConsumerTimeout(err error) bool {
	return errors.Is(err, errOverdue) || isCode(err, amqp.PreconditionFailed) && strings.Contains(err.Error(), "timed out")
}

// explainCancel adds the cause to errCanceled. The broker's notice has none.
func (c *consumeLoop) explainCancel(ctx context.Context) error {
	switch _, exists, err := c.b.prober.passive(ctx, c.handle.queue); {
	case err != nil:
		return errCanceled
	case exists:
		return fmt.Errorf("%w: %w", errCanceled, errOverdue)
	}
	return fmt.Errorf("%w: queue %s was deleted", errCanceled, c.handle.queue)
}

var errOtherConsumer = errors.New("the queue has another consumer")

// warnAfterAttempts is the attempt at which another consumer is logged. The first attempts can find this
// loop's own previous consumer, which the broker removes asynchronously.
const warnAfterAttempts = 4

// checkSoleConsumer returns an error while a FIFO queue that was declared without a single active
// consumer has a consumer. After a lost connection or a hung node, the broker keeps the previous consumer
// and its deliveries for a while, so a new one would receive later messages first.
func (c *consumeLoop) checkSoleConsumer(ctx context.Context) error {
	if c.b.topology.traits.Get(c.handle.ledger).singleConsumer {
		return nil
	}
	q, _, slow, err := c.b.prober.timedPassive(ctx, c.handle.queue)
	switch {
	case err != nil:
		return err
	case slow:
		return errBusy
	case q.Consumers == 0:
		c.otherConsumers = 0
		return nil
	}
	c.otherConsumers++
	if c.otherConsumers == warnAfterAttempts {
		c.b.Log.Warn("FIFO queue has another consumer on the broker; waiting until it is gone", "queue", c.handle.queue)
	}
	return errOtherConsumer
}

// checkRunning returns an error until the queue responds to a probe. RabbitMQ closes the connection of a consumer whose
// queue is not running, which would interrupt the consumers of all other queues at every attempt.
func (c *consumeLoop) checkRunning(ctx context.Context) error {
	if err := c.b.topology.newQueues.wait(ctx, false, c.handle.queue); err != nil {
		return err
	}
	_, err := c.b.prober.probeDepth(ctx, c.handle.queue)
	if isCode(err, amqp.ResourceLocked) || isCode(err, amqp.NotFound) {
		return nil
	}
	return c.b.Wrap("failed to probe queue "+c.handle.queue, err)
}

// runSession consumes on one channel.
func (c *consumeLoop) runSession(ctx context.Context) error {
	spec, topic := c.Config()
	fifo := spec.FIFO || c.wanted.Load().FIFO // the queue may have been declared before it was known to be FIFO
	if err := c.handle.Declare(ctx, spec, topic); err != nil {
		return err
	}
	if c.hasStopped {
		if err := c.checkRunning(ctx); err != nil {
			return err
		}
	}
	if fifo {
		if err := c.checkSoleConsumer(ctx); err != nil {
			return err
		}
	}
	c.connecting.Store(true)
	ch, err := c.b.links.in.channel(ctx)
	c.connecting.Store(false)
	if err != nil {
		return err
	}
	x := newSession(c, ch, fifo)
	err = x.run(ctx)
	c.hasLeader.Store(false)
	c.hasStopped = isNotRunning(err, c.handle.queue)
	x.close()
	c.requeuePending = c.requeuePending || x.unsettled() > 0 || x.rejected
	c.sink.Lost(x)
	if errors.Is(err, errCanceled) && x.unsettled() > 0 {
		return c.explainCancel(ctx)
	}
	return err
}
