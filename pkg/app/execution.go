package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/internal/exactjson"
)

// Execution follows one run of a pipeline, whose result has type R. Its methods return NOT_FOUND after its Retention.
type Execution[R any] struct {
	// ID identifies the execution. Another process passes it to the method Execution of the final stage or the App.
	ID string

	app       *App
	isStarted bool // the mesh has confirmed the start to this process
}

// Execution returns the handle of the execution with this id. To read its result, use Execution of its final stage.
func (a *App) Execution(id string) *Execution[NoResult] { return &Execution[NoResult]{ID: id, app: a} }

// Result waits until the execution has ended, and returns the result of its final stage or, if there is none, of its only
// input. If it has failed or was cancelled, the error is a [*client.ExecutionError] with the reason, the cause and the
// failed items. Result also returns the errors of Wait, and INVALID_ARGS if R cannot hold the result. It ignores unknown
// fields.
func (e *Execution[R]) Result(ctx context.Context) (result R, _ error) {
	var known *client.ExecutionStatus
	if e.isStarted {
		known = &client.ExecutionStatus{Execution: e.ID}
	}
	data, err := withClient(ctx, e.app, func(c *client.Client) ([]byte, error) { return c.WaitExecutionResultFrom(ctx, e.ID, known) })
	if err != nil {
		return result, err
	}
	return decodeResult[R](ctx, e.app, "execution "+e.ID, data)
}

// Wait returns when the execution has ended. A failed or cancelled execution is not an error, so check its State. If the
// deadline of ctx passes, Wait returns TIMEOUT and the execution continues. A handler should use a join instead, because it
// keeps its slot while it waits. See [client.Client.WaitExecution].
func (e *Execution[R]) Wait(ctx context.Context) (client.ExecutionStatus, error) {
	return withClient(ctx, e.app, func(c *client.Client) (client.ExecutionStatus, error) { return c.WaitExecution(ctx, e.ID) })
}

// Status returns the progress of the execution without waiting. See [client.Client.ExecutionStatus].
func (e *Execution[R]) Status(ctx context.Context) (client.ExecutionStatus, error) {
	return withClient(ctx, e.app, func(c *client.Client) (client.ExecutionStatus, error) { return c.ExecutionStatus(ctx, e.ID) })
}

// Cancel ends the execution and discards its messages. See [client.Client.CancelExecution].
func (e *Execution[R]) Cancel(ctx context.Context) error {
	c, err := e.app.Client(ctx)
	if err == nil {
		_, err = c.CancelExecution(ctx, e.ID)
	}
	return err
}

// Signal is like SendSignal without options. An execution has at most one such signal of each name.
func (e *Execution[R]) Signal(ctx context.Context, name string, value any) error {
	_, err := e.SendSignal(ctx, name, value, client.SignalOptions{})
	return err
}

// SendSignal sends a signal, which the execution keeps until a wait takes it (see ResultStage.EmitOn). It reports whether
// the execution already had a signal with this name and ID. value is encoded like a result, must not be nil, and is never
// stored in App.Blobs. See [client.Client.SendSignal].
func (e *Execution[R]) SendSignal(ctx context.Context, name string, value any, o client.SignalOptions) (isDuplicate bool, _ error) {
	data, err := exactjson.MarshalAny(value)
	if err = cmp.Or(err, blobref.CheckValue(data)); err != nil {
		return false, invalidf("invalid value for the signal %.200q; nothing was sent: %v", name, err)
	}
	if r := recordingOf(ctx); r != nil {
		r.add(&r.Signals, Recorded{Name: name, Args: value, Execution: e.ID, SignalOptions: o})
		return false, nil
	}
	c, err := e.app.Client(ctx)
	if err != nil {
		return false, err
	}
	status, err := c.SendSignal(ctx, e.ID, name, data, o)
	return status.IsDuplicate, err
}

// Skip lets the execution continue without these failed items, which its status lists. See [client.Client.SkipItems].
func (e *Execution[R]) Skip(ctx context.Context, messageIDs ...string) error {
	c, err := e.app.Client(ctx)
	if err == nil {
		_, err = c.SkipItems(ctx, e.ID, messageIDs...)
	}
	return err
}

// SkipAll is like Skip for every failed item except the final stage. See [client.Client.SkipFailedItems].
func (e *Execution[R]) SkipAll(ctx context.Context) error {
	c, err := e.app.Client(ctx)
	if err == nil {
		_, err = c.SkipFailedItems(ctx, e.ID)
	}
	return err
}

// Rerun starts a new execution with the stored input and settings of this one. It has the errors of App.Start.
func (e *Execution[R]) Rerun(ctx context.Context) (*Execution[R], error) {
	return e.RerunAs(ctx, e.app.newExecutionID())
}

// RerunAs is like Rerun, and gives the new execution this id. It is idempotent.
func (e *Execution[R]) RerunAs(ctx context.Context, id string) (*Execution[R], error) {
	c, err := e.app.Client(ctx)
	if err != nil {
		return nil, err
	}
	_, err = c.RerunExecution(ctx, id, e.ID)
	return handleUnlessRefused[R](e.app, id, err)
}

func withClient[T any](ctx context.Context, a *App, request func(*client.Client) (T, error)) (reply T, _ error) {
	c, err := a.Client(ctx)
	if err != nil {
		return reply, err
	}
	return request(c)
}
