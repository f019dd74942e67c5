package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Stage is a step of a pipeline with arguments of type A. It has the methods of ResultStage, but its handler has no
// result.
type Stage[A any] struct{ *ResultStage[A, NoResult] }

// NewStage declares a stage, which is the route APPLICATION.NAME in every execution (run of the pipeline). A must be a
// struct or map. The options apply to each execution's queue separately, with the precedence that NewJob describes.
// Only a worker that has a handler for the stage declares them.
//
// The exceptions are client.RateLimit and client.GroupRateLimit, which limit all executions together.
//
// With client.OnceField, each execution stores only the first message for each value of that field. With
// client.MaxFailed, each execution may skip that many failed items of the stage.
func NewStage[A any](a *App, name string, opts ...client.QueueOption) *Stage[A] {
	return &Stage[A]{NewResultStage[A, NoResult](a, name, opts...)}
}

// Work sets the handler with which App.Run serves the stage, and replaces any previous one. It panics during Run.
func (s *Stage[A]) Work(f func(context.Context, A) error, opts ...WorkOption) {
	setHandler(s.target, withNoResult(f), opts)
}

// ResultStage is a step of a pipeline with arguments of type A and a result of type R.
type ResultStage[A, R any] struct{ target *target }

// NewResultStage is like NewStage for a stage with a result. The result goes to the message's nearest join, or
// becomes that of the execution. Handle.Result needs a client.ResultTTL.
//
// A result that cannot be encoded or is too large fails its message if the execution needs it. It is not needed by a join
// whose handler is in the same program and reads no results.
func NewResultStage[A, R any](a *App, name string, opts ...client.QueueOption) *ResultStage[A, R] {
	route := a.qualify(name)
	t := &target{app: a, kind: kindStage, name: route, queue: scope.AllExecutions + "/" + route}
	declare[A](t, cmp.Or(scope.CheckRoute(route), a.catalog.addQueue(t.queue, false, opts)))
	return &ResultStage[A, R]{t}
}

// Work sets the handler with which App.Run serves the stage, and replaces any previous one. It panics during Run.
func (s *ResultStage[A, R]) Work(f func(context.Context, A) (R, error), opts ...WorkOption) {
	setHandler(s.target, withResult(f), opts)
}

// Emit sends a message to this stage from the running stage whose context is ctx, in the same execution. The message is
// stored if and only if that handler succeeds. Emit does not block. It returns UNSUPPORTED outside a stage's handler,
// INVALID_ARGS as Enqueue does, and the errors of [client.Delivery.Emit]. A call after the handler has succeeded
// blocks until the mesh has stored the message as a dead letter.
func (s *ResultStage[A, R]) Emit(ctx context.Context, args A, opts ...client.PublishOption) error {
	return emit(ctx, s.target, roleItem, args, opts, func(to emitter, m *outgoing, _ *followUp) error {
		return to.Emit(s.target.name, m.data, m.opts...)
	})
}

// After is like Emit, but creates a join: the message is held until the join's members and all of their descendants have
// finished. After calls members once, and each Emit or After with the context that it receives adds a member. Enqueue
// does not. Without members, the message is delivered immediately.
//
// If members fails, After returns its error, and emits neither the message nor any member. See [client.Delivery.After].
func (s *ResultStage[A, R]) After(ctx context.Context, args A, members func(context.Context) error, opts ...client.PublishOption) error {
	return emit(ctx, s.target, roleHeld, args, opts, func(to emitter, m *outgoing, held *followUp) error {
		fill := func(join *client.Join) error {
			held.join = join
			return members(context.WithValue(ctx, joinKey{}, held))
		}
		return to.After(s.target.name, m.data, fill, m.opts...)
	})
}

// EmitOn is like Emit, but the message is held until it can take a signal (see Execution.SendSignal), or
// until the timeout. To read the signal's value, use a JoinStage. See [client.Delivery.EmitOn].
func (s *ResultStage[A, R]) EmitOn(ctx context.Context, signal client.Signal, args A, opts ...client.PublishOption) error {
	return emit(ctx, s.target, roleHeld, args, opts, func(to emitter, m *outgoing, held *followUp) error {
		held.signal = signal
		return to.EmitOn(signal, s.target.name, m.data, m.opts...)
	})
}

// Input returns a message to this stage for App.Start or StartAfter, which report invalid arguments.
func (s *ResultStage[A, R]) Input(args A, opts ...client.PublishOption) Input {
	m, err := encode(s.target, roleItem, args, opts)
	return Input{message: m, err: err}
}

// Start is like App.Start with one input for this stage, whose result becomes that of the execution.
func (s *ResultStage[A, R]) Start(ctx context.Context, args A, opts ...StartOption) (*Execution[R], error) {
	return start[R](ctx, s.target.app, []Input{s.Input(args)}, nil, opts)
}

// StartAfter is like App.Start, and makes this the final stage. It runs with args once the inputs and all of their
// descendants have finished, and its result becomes that of the execution.
func (s *ResultStage[A, R]) StartAfter(ctx context.Context, args A, inputs []Input, opts ...StartOption) (*Execution[R], error) {
	final, err := encode(s.target, roleFinal, args, nil)
	if err != nil {
		return nil, err
	}
	return start[R](ctx, s.target.app, inputs, final, opts)
}

// StartTx is like Start in a database transaction. See [App.StartTx].
func (s *ResultStage[A, R]) StartTx(ctx context.Context, tx Transaction, args A, opts ...StartOption) (*Execution[R], error) {
	return startTx[R](ctx, tx, s.target.app, []Input{s.Input(args)}, nil, opts)
}

// StartAfterTx is like StartAfter in a database transaction. See [App.StartTx].
func (s *ResultStage[A, R]) StartAfterTx(ctx context.Context, tx Transaction, args A, inputs []Input, opts ...StartOption) (*Execution[R], error) {
	final, err := encode(s.target, roleFinal, args, nil)
	if err != nil {
		return nil, err
	}
	return startTx[R](ctx, tx, s.target.app, inputs, final, opts)
}

// CloseAfter is like App.CloseExecution, and makes this the final stage, as StartAfter does.
func (s *ResultStage[A, R]) CloseAfter(ctx context.Context, execution string, args A, opts ...EndOption) (*Execution[R], error) {
	final, err := encode(s.target, roleFinal, args, nil)
	if err == nil {
		err = s.target.app.closeExecution(ctx, execution, final, opts)
	}
	if err != nil {
		return nil, err
	}
	return s.Execution(execution), nil
}

// CloseAfterTx is like CloseAfter in a database transaction. See [App.CloseExecutionTx].
func (s *ResultStage[A, R]) CloseAfterTx(ctx context.Context, tx Transaction, execution string, args A, opts ...EndOption) (*Execution[R], error) {
	final, err := encode(s.target, roleFinal, args, nil)
	if err == nil {
		err = s.target.app.closeExecutionTx(ctx, tx, execution, final, opts)
	}
	if err != nil {
		return nil, err
	}
	return s.Execution(execution), nil
}

// Execution returns the handle of the execution with this id, whose result comes from this stage.
func (s *ResultStage[A, R]) Execution(id string) *Execution[R] {
	return &Execution[R]{ID: id, app: s.target.app}
}

func (s *ResultStage[A, R]) declaration() *target { return s.target }

// Enqueue returns once a message for this stage is stored in an execution, which needs no setup. It returns
// INVALID_ARGS if args are invalid or would not arrive unchanged, and the errors of [client.Client.Publish].
func (s *ResultStage[A, R]) Enqueue(ctx context.Context, execution string, args A, opts ...client.PublishOption) (*Handle[R], error) {
	return enqueue[R](ctx, s.target, execution, args, opts)
}

// EnqueueTx inserts the message in a database transaction, without connecting to the mesh. The handle's ID is empty if
// the message may be dropped as a duplicate. Close the execution with App.CloseExecutionTx or CloseAfterTx. See
// [client.PublishTx].
func (s *ResultStage[A, R]) EnqueueTx(ctx context.Context, tx Transaction, execution string, args A, opts ...client.PublishOption) (*Handle[R], error) {
	return enqueueTx[R](ctx, tx, s.target, execution, args, opts)
}

// Message returns a message for [client.Client.PublishMany]. It stores large arguments in App.Blobs.
func (s *ResultStage[A, R]) Message(ctx context.Context, execution string, args A, opts ...client.PublishOption) (client.Message, error) {
	return newMessage(ctx, s.target, execution, args, opts)
}

// Handle returns the handle with this Handle.ID. Its methods return INVALID_ARGS if id is malformed.
func (s *ResultStage[A, R]) Handle(id string) *Handle[R] { return &Handle[R]{ID: id, target: s.target} }
