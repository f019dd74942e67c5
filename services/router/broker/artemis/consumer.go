//go:build !no_artemis

package artemis

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// consumer consumes a queue over its shard's inbound connection.
type consumer struct {
	*driverutil.ConsumeLoop
	shard     *shardConn
	handle    *queueHandle
	sink      driver.Sink
	unsettled []*heldDelivery // deliveries left over from the previous session
	isolated  bool            // see runIsolated
	skipped   skipRules       // for the next session
}

// Err returns the reason that the shard has no inbound connection or that the latest session ended, or
// else that a message is not delivered. It is nil if there is none.
func (c *consumer) Err() error {
	if _, err := c.shard.in.Current(); err != nil {
		return cmp.Or(c.ConsumeLoop.Err(), fmt.Errorf("failed to open a connection for consumers: %w", err))
	}
	if x := c.shard.b.sessions.Get(c.handle.address); x != nil {
		return cmp.Or(c.ConsumeLoop.Err(), x.screenErr())
	}
	return c.ConsumeLoop.Err()
}

// runSession declares the queue, subscribes to it, and consumes until the connection is lost, no
// more messages are needed, or ctx ends.
func (c *consumer) runSession(ctx context.Context) error {
	spec, topic := c.Config()
	// A broker with a full disk may refuse the declaration, but it delivers, which is what frees the disk.
	if err := c.handle.Declare(ctx, spec, topic); err != nil && !errors.Is(err, driver.ErrFull) {
		return err
	}
	if c.isolated {
		return c.runIsolated(ctx, func(conn *connection) error { return c.consume(ctx, conn, spec) })
	}
	conn, err := c.shard.in.connection(ctx)
	if err != nil {
		return err
	}
	return c.consume(ctx, conn, spec)
}

// consume runs a session on conn.
func (c *consumer) consume(ctx context.Context, conn *connection, spec driver.QueueSpec) error {
	x := newSession(c, conn, spec.FIFO)
	if spec.MaxPriority > 0 {
		x.initialBatch = c.availableCount(ctx)
	}
	x.expect(c.unsettled)
	c.shard.b.sessions.Store(c.handle.address, x)
	c.Attach(x)
	waitCtx, stopWaiting := context.WithCancel(ctx)
	x.background.Go(func() { x.awaitRedeliveries(waitCtx) })
	x.background.Go(func() { x.screenArrivals(waitCtx) })
	err := x.run(ctx)
	stopWaiting()
	c.Detach()
	c.shard.b.sessions.CompareAndDelete(c.handle.address, x)
	x.close()
	x.background.Wait()
	c.isolated = c.isolated || x.endedConnection()
	if isClosed(conn.ended(), c.handle.address) {
		c.skipped = c.skipped.with(skipAMQPStreams)
	}
	c.unsettled = x.unsettled(err != nil)
	c.sink.Lost(x)
	return err
}

// availableCount returns the number of messages in the queue, capped at the prefetch window. It
// returns 0 on an error.
func (c *consumer) availableCount(ctx context.Context) int {
	n, err := c.shard.b.numbers(ctx, []request{barrierRequest(c.handle.address)}, request{resource: onQueue(c.handle.address), attribute: messageCount})
	if err != nil {
		return 0
	}
	return min(int(n[0]), c.Window())
}
