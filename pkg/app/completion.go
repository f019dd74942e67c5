package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
)

// Completion is the final message of an execution. Create one with OnSuccess or OnEnd of a job or stage.
type Completion struct {
	message *outgoing
	on      trigger
	err     error
}

// trigger is client.OnSuccess or client.OnEnd.
type trigger func(client.Destination, []byte, ...client.PublishOption) client.CloseOption

func newCompletion[A any](t *target, on trigger, args A, opts []client.PublishOption) Completion {
	m, err := encode(t, roleFinal, args, opts)
	return Completion{message: m, on: on, err: err}
}

// CloseExecution declares that an execution (one run of a pipeline) has all of its input, and returns without waiting
// for its outcome (see App.Execution). It accepts at most one completion message. See
// [client.Client.CloseExecution].
func (a *App) CloseExecution(ctx context.Context, execution string, then ...Completion) error {
	if len(then) == 0 {
		c, err := a.Client(ctx)
		if err == nil {
			_, err = c.CloseExecution(ctx, execution)
		}
		return err
	}
	final := then[0].message
	if len(then) > 1 || final == nil || final.target.app != a {
		return cmp.Or(then[0].err, invalidf("the execution was not closed: pass at most one OnSuccess or OnEnd, from a job or stage of %s", a.name))
	}
	if err := final.object.Put(ctx); err != nil {
		return err
	}
	_, err := withQueue(ctx, final.target, func(c *client.Client) (client.ExecutionStatus, error) {
		return c.CloseExecution(ctx, execution, then[0].on(final.target.destination(execution), final.data, final.opts...))
	})
	return a.withSizeRemedy(err)
}
