//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// consumeLoop consumes a queue on a dedicated channel and resumes after lost channels and
// connections. A delivery can be settled only on the channel that received it.
type consumeLoop struct {
	b              *Broker
	link           *reconnector
	handle         *queueHandle
	sink           remote.Sink
	cancel         context.CancelFunc
	ended          chan struct{}
	idleChecks     chan chan<- bool
	buffered       atomic.Int64 // length of session.requeueBuffer
	requeuePending bool         // a closed channel requeued messages that the broker may not count yet

	mu      sync.Mutex
	demand  broker.Demand // a zero window stops consumption
	spec    remote.QueueSpec
	topic   string
	changed chan struct{}
}

var (
	_ remote.Consumer      = (*consumeLoop)(nil)
	_ remote.IdleWaiter    = (*consumeLoop)(nil)
	_ remote.RequeueBuffer = (*consumeLoop)(nil)
)

// SetPrefetch implements remote.Consumer.
func (c *consumeLoop) SetPrefetch(d broker.Demand, spec remote.QueueSpec) {
	c.mu.Lock()
	same := c.demand.Window == d.Window
	c.demand, c.spec = d, spec
	c.mu.Unlock()
	if same {
		return
	}
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

// SetTopic implements remote.Consumer.
func (c *consumeLoop) SetTopic(topic string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.topic = topic
}

// Stop implements remote.Consumer.
func (c *consumeLoop) Stop() { c.cancel() }

// Wait implements remote.Consumer.
func (c *consumeLoop) Wait() { <-c.ended }

// WaitIdle implements remote.IdleWaiter.
func (c *consumeLoop) WaitIdle(ctx context.Context) bool {
	reply := make(chan bool, 1)
	select {
	case c.idleChecks <- reply:
		return <-reply
	case <-c.ended:
		return true
	case <-ctx.Done():
		return false
	}
}

// Buffered implements remote.RequeueBuffer.
func (c *consumeLoop) Buffered() int { return int(c.buffered.Load()) }

func (c *consumeLoop) currentDemand() broker.Demand {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.demand
}

// run consumes until ctx ends.
func (c *consumeLoop) run(ctx context.Context) {
	defer close(c.ended)
	defer c.link.channels.Add(-1)
	wait := minBackoff
	for c.waitForDemand(ctx) {
		err := c.runSession(ctx)
		if ctx.Err() != nil {
			return
		}
		c.logChannelClose(err)
		mesh.Sleep(ctx, wait)
		wait = min(2*wait, maxBackoff)
	}
}

// waitForDemand blocks until the window is nonzero. It returns false if ctx has ended.
func (c *consumeLoop) waitForDemand(ctx context.Context) bool {
	for c.currentDemand().Window == 0 {
		select {
		case <-c.changed:
		case reply := <-c.idleChecks:
			reply <- !c.requeuePending
		case <-ctx.Done():
			return false
		}
	}
	return ctx.Err() == nil
}

// logChannelClose logs the end of a channel. The reconnector logs lost connections.
func (c *consumeLoop) logChannelClose(err error) {
	log, queue := c.b.log, c.handle.queue
	e, ok := errors.AsType[*amqp.Error](err)
	switch {
	case ok && e.Code == amqp.PreconditionFailed && strings.Contains(e.Reason, "timed out"):
		log.Error("handler exceeded RabbitMQ's consumer_timeout and its message will be redelivered; set consumer_timeout above the longest handler duration", "code", protocol.CodeTimeout, "queue", queue, "error", err)
	case c.link.unavailable() != nil, ok && !e.Recover, protocol.CodeOf(err) == protocol.CodeConflict: // already logged elsewhere
		log.Debug("consumer channel closed; reopening", "queue", queue, "error", err)
	default:
		log.Warn("consumer channel closed; reopening", "queue", queue, "error", err)
	}
}

// runSession consumes on one channel.
func (c *consumeLoop) runSession(ctx context.Context) error {
	c.mu.Lock()
	spec, topic := c.spec, c.topic
	fifo := spec.FIFO || c.demand.FIFO // the queue may have been declared before it was known to be FIFO
	c.mu.Unlock()
	if err := c.handle.Declare(ctx, spec, topic); err != nil {
		return err
	}
	ch, err := c.link.channel(ctx)
	if err != nil {
		return err
	}
	x := newSession(c, ch, fifo)
	err = x.run(ctx)
	x.close()
	c.requeuePending = c.requeuePending || x.unsettled() > 0 || x.rejected
	c.sink.Lost(x)
	return err
}
