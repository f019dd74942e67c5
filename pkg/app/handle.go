package app

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
)

// NoResult is the result type of a Job or Stage.
type NoResult struct{}

// Handle follows one message, whose result has type R. A finished message can be followed only if its queue has a
// client.ResultTTL.
type Handle[R any] struct {
	// ID identifies the message. Another process passes it to the method Handle of the same job or stage.
	ID string
	// Duplicate reports that Enqueue stored nothing because of a client.DedupID, a client.UniqueKey or a once key. The
	// handle then follows the earlier message.
	Duplicate bool

	target *target
}

// Result waits until the message has finished, and returns its result. It returns the errors of client.WaitResult, such
// as FUNCTION_FAILED for a dead letter. If the worker could not encode the result or R cannot hold it, the error names
// the field, and the handler does not run again. Unknown fields are ignored.
//
// A handler should use a join instead, because it keeps its slot while it waits.
func (h *Handle[R]) Result(ctx context.Context) (result R, _ error) {
	data, err := withClient(ctx, h.target.app, func(c *client.Client) ([]byte, error) { return c.WaitResult(ctx, h.ID) })
	if err != nil {
		return result, err
	}
	return decodeResult[R](ctx, h.target.app, h.target.String(), data)
}

// Status returns the state and progress of the message without waiting. See [client.Client.MessageStatus].
func (h *Handle[R]) Status(ctx context.Context) (client.MessageStatus, error) {
	return withClient(ctx, h.target.app, func(c *client.Client) (client.MessageStatus, error) { return c.MessageStatus(ctx, h.ID) })
}

// Cancel deletes the message, and cancels the context of its running handler. See [client.Client.CancelMessage].
func (h *Handle[R]) Cancel(ctx context.Context) error {
	c, err := h.target.app.Client(ctx)
	if err == nil {
		_, err = c.CancelMessage(ctx, h.ID)
	}
	return err
}

func isNoResult[R any]() bool {
	_, ok := any((*R)(nil)).(*NoResult)
	return ok
}
