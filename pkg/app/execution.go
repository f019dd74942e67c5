package app

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
)

// Completion is the final message of an execution. Create one with OnSuccess or OnEnd of a job or stage.
type Completion struct {
	target *target
	option func(execution string) client.CloseOption
	err    error
}

// trigger is client.OnSuccess or client.OnEnd.
type trigger func(client.Destination, []byte, ...client.PublishOption) client.CloseOption

func newCompletion[A any](t *target, on trigger, args A, opts []client.PublishOption) Completion {
	data, err := encodeArgs(t, args)
	option := func(execution string) client.CloseOption { return on(t.destination(execution), data, opts...) }
	return Completion{target: t, option: option, err: err}
}

// CloseExecution declares that an execution (one run of a pipeline) has all of its input, and returns without waiting
// for its outcome. It accepts at most one completion message. See [client.Client.CloseExecution].
func (a *App) CloseExecution(ctx context.Context, execution string, then ...Completion) error {
	if len(then) == 0 {
		c, err := a.Client(ctx)
		if err == nil {
			_, err = c.CloseExecution(ctx, execution)
		}
		return err
	}
	final := then[0]
	if len(then) > 1 || final.target == nil || final.target.app != a {
		return invalidf("the execution was not closed: pass at most one OnSuccess or OnEnd, from a job or stage of %s", a.name)
	}
	if final.err != nil {
		return final.err
	}
	_, err := withQueue(ctx, final.target, func(c *client.Client) (client.ExecutionStatus, error) {
		return c.CloseExecution(ctx, execution, final.option(execution))
	})
	return err
}

// WaitExecution returns when an execution has ended. A failed or cancelled execution is not an error, so check its
// State. See [client.Client.WaitExecution].
func (a *App) WaitExecution(ctx context.Context, execution string) (client.ExecutionStatus, error) {
	c, err := a.Client(ctx)
	if err != nil {
		return client.ExecutionStatus{}, err
	}
	return c.WaitExecution(ctx, execution)
}
