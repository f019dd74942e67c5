package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Stage is a step of a pipeline with arguments of type A. It has the methods of ResultStage, but its handler has no
// result.
type Stage[A any] struct{ *ResultStage[A, NoResult] }

// NewStage declares a stage, which is the route APPLICATION.NAME in every execution (run of the pipeline). A must be a
// struct or map. The options apply to each execution's queue separately, with the precedence that App.Queue describes.
func NewStage[A any](a *App, name string, opts ...client.QueueOption) *Stage[A] {
	return &Stage[A]{NewResultStage[A, NoResult](a, name, opts...)}
}

// Work sets the handler with which App.Run serves the stage, and replaces any previous one. It panics during Run.
func (s *Stage[A]) Work(f func(context.Context, A) error, opts ...WorkOption) {
	setHandler(s.target, withNoResult(f), opts)
}

// ResultStage is a step of a pipeline with arguments of type A and a result of type R.
type ResultStage[A, R any] struct{ target *target }

// NewResultStage is like NewStage for a stage with a result. It needs a client.ResultTTL to keep the result.
func NewResultStage[A, R any](a *App, name string, opts ...client.QueueOption) *ResultStage[A, R] {
	route := a.qualify(name)
	t := &target{app: a, kind: kindStage, name: route, queue: scope.AllExecutions + "/" + route}
	declare[A](t, cmp.Or(scope.CheckRoute(route), a.catalog.addQueue(t.queue, opts)))
	return &ResultStage[A, R]{t}
}

// Work sets the handler with which App.Run serves the stage, and replaces any previous one. It panics during Run.
func (s *ResultStage[A, R]) Work(f func(context.Context, A) (R, error), opts ...WorkOption) {
	setHandler(s.target, f, opts)
}

// Emit sends a message to this stage from the running stage whose context is ctx, in the same execution. The message is
// stored if and only if that handler succeeds. Emit does not block. It returns UNSUPPORTED outside a stage's handler,
// INVALID_ARGS as Enqueue does, and the errors of [client.Delivery.Emit].
func (s *ResultStage[A, R]) Emit(ctx context.Context, args A, opts ...client.PublishOption) error {
	d := Delivery(ctx)
	if d == nil || d.Route == "" {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot emit to %v: pass the context of a stage's handler, or use Enqueue", s.target)
	}
	data, err := encodeArgs(s.target, args)
	if err != nil {
		return err
	}
	return d.Emit(s.target.name, data, opts...)
}

// Enqueue returns once a message for this stage is stored in an execution, which needs no setup. It returns
// INVALID_ARGS if args are invalid or would not arrive unchanged, and the errors of [client.Client.Publish].
func (s *ResultStage[A, R]) Enqueue(ctx context.Context, execution string, args A, opts ...client.PublishOption) (*Handle[R], error) {
	return enqueue[R](ctx, s.target, execution, args, opts)
}

// EnqueueTx inserts the message in a database transaction, without connecting to the mesh. The handle's ID is empty if
// the message may be dropped as a duplicate. See [client.PublishTx].
func (s *ResultStage[A, R]) EnqueueTx(ctx context.Context, tx Transaction, execution string, args A, opts ...client.PublishOption) (*Handle[R], error) {
	return enqueueTx[R](ctx, tx, s.target, execution, args, opts)
}

// Message returns a message for [client.Client.PublishMany], which does not declare the stage's options.
func (s *ResultStage[A, R]) Message(execution string, args A, opts ...client.PublishOption) (client.Message, error) {
	return newMessage(s.target, execution, args, opts)
}

// OnSuccess makes App.CloseExecution run this stage once all other messages have succeeded. See [client.OnSuccess].
func (s *ResultStage[A, R]) OnSuccess(args A, opts ...client.PublishOption) Completion {
	return newCompletion(s.target, client.OnSuccess, args, opts)
}

// OnEnd is like OnSuccess, but also runs the stage if the execution fails.
func (s *ResultStage[A, R]) OnEnd(args A, opts ...client.PublishOption) Completion {
	return newCompletion(s.target, client.OnEnd, args, opts)
}

// Handle returns the handle with this Handle.ID. Its methods return INVALID_ARGS if id is malformed.
func (s *ResultStage[A, R]) Handle(id string) *Handle[R] { return &Handle[R]{ID: id, target: s.target} }
