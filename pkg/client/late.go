package client

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// errLate is the result of adding a follow-up to a delivery that was acknowledged. It does not leave the package.
var errLate = errors.New("the delivery was acknowledged")

// publishLate sends a follow-up of an acknowledged delivery, which the mesh stores as a dead letter.
func (d *Delivery) publishLate(route string, m Message, joins membership) error {
	switch {
	case joins.heldBy != nil:
		m.late = clientwire.LateHeld
	case joins.memberOf != nil:
		m.late = clientwire.LateMember
	default:
		m.late = clientwire.LateItem
	}
	c, ctx := d.assignment.worker.c, context.WithoutCancel(&d.handlerCtx) // setParent finds the delivery in ctx
	fields := append(d.LogFields(ctx), "to", route)
	if _, err := c.publishWithRetry(ctx, c.sender.unordered, m); err != nil {
		c.log.ErrorContext(ctx, "failed to store a message that was emitted after its handler had returned", append(fields, "error", err)...)
		return err
	}
	c.failureLog.ErrorContext(ctx, "a message was emitted after its handler had returned, and is a dead letter; wait for the handler's goroutines", fields...)
	return nil
}
