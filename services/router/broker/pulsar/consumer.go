//go:build !no_pulsar

package pulsar

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// consumer consumes a queue from its own Pulsar topic and from the topic it is bound to.
type consumer struct {
	*driverutil.ConsumeLoop
	b      *Broker
	handle *queueHandle
	sink   driver.Sink
}

// receives reports whether the queue is bound to a topic.
func (c *consumer) receives(topic string) bool { return topic != "" && c.handle.from.isSet() }

// updateWarning publishes err as the health warning for the queue's topic if err is a CONFLICT, and
// clears that warning if err is nil. It returns err.
func (c *consumer) updateWarning(err error) error {
	switch {
	case err == nil:
		c.b.SetWarnings(c.b.Log, c.handle.topic)
	case protocol.CodeOf(err) == protocol.CodeConflict:
		c.b.SetWarnings(c.b.Log, c.handle.topic, protocol.AsError(err).Message)
	}
	return err
}

// runSession declares the queue, subscribes to its topics, and consumes until those subscriptions
// end or ctx does.
func (c *consumer) runSession(ctx context.Context) error {
	created, topic := c.Config()
	if c.receives(topic) {
		defer c.b.receiving.Lock(c.handle.topic)()
	}
	// Stop does not cancel the declaration. Pulsar would still execute it, during the deletion that follows, and then keep a
	// topic that it fails to delete.
	if err := cmp.Or(c.updateWarning(c.handle.Declare(c.b.Ctx, created, topic)), ctx.Err()); err != nil {
		return err
	}
	x := newSession(c, c.receives(topic))
	if err := x.open(ctx, created.FIFO); err != nil {
		return err
	}
	// Check again, because the topic may have been created with partitions since Declare checked
	// it. That can no longer happen now that a consumer is connected.
	err := c.updateWarning(c.b.admin.checkUnpartitioned(ctx, c.handle.topic))
	if err != nil {
		x.close()
		return err
	}
	c.Attach(x)
	c.b.sessions.Store(c.handle.topic, x)
	err = x.run(ctx)
	c.Detach()
	x.close()
	c.b.sessions.CompareAndDelete(c.handle.topic, x)
	c.sink.Lost(x)
	return err
}
