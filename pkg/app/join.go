package app

import (
	"context"
	"sync/atomic"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// JoinStage is a step of a pipeline that reads the results, of type T, of the messages for which it has waited. It has
// arguments of type A and a result of type R, which can be NoResult. Only its own methods send messages to it. A
// message from any other source has no results, and is dead-lettered.
type JoinStage[A, T, R any] struct{ stage *ResultStage[A, R] }

// NewJoinStage is like NewResultStage for a stage that reads results.
func NewJoinStage[A, T, R any](a *App, name string, opts ...client.QueueOption) *JoinStage[A, T, R] {
	return &JoinStage[A, T, R]{NewResultStage[A, R](a, name, opts...)}
}

// Work sets the handler with which App.Run serves the stage, and replaces any previous one. It panics during Run.
func (s *JoinStage[A, T, R]) Work(f func(context.Context, A, Results[T]) (R, error), opts ...WorkOption) {
	var call attemptFunc[A, R]
	if f != nil {
		call = func(ctx context.Context, at *attempt, args A) (R, error) {
			return f(ctx, args, resultsOfAttempt[T](at))
		}
	}
	readsResults := workFunc(func(h *handler) error {
		h.readsResults = true
		return nil
	})
	setHandler(s.stage.target, call, append([]WorkOption{readsResults}, opts...))
}

// Emit is like After without members, so the handler runs immediately and has no results.
func (s *JoinStage[A, T, R]) Emit(ctx context.Context, args A, opts ...client.PublishOption) error {
	return s.After(ctx, args, func(context.Context) error { return nil }, opts...)
}

// After is like [ResultStage.After]. The handler reads the results of the join's members.
func (s *JoinStage[A, T, R]) After(ctx context.Context, args A, members func(context.Context) error, opts ...client.PublishOption) error {
	return s.stage.After(ctx, args, members, opts...)
}

// EmitOn is like [ResultStage.EmitOn]. The handler's only result is the signal's value. After a timeout, it has none.
func (s *JoinStage[A, T, R]) EmitOn(ctx context.Context, signal client.Signal, args A, opts ...client.PublishOption) error {
	return s.stage.EmitOn(ctx, signal, args, opts...)
}

// StartAfter is like [ResultStage.StartAfter]. The handler reads the results of all messages outside inner joins.
func (s *JoinStage[A, T, R]) StartAfter(ctx context.Context, args A, inputs []Input, opts ...StartOption) (*Execution[R], error) {
	return s.stage.StartAfter(ctx, args, inputs, opts...)
}

// StartAfterTx is like StartAfter in a database transaction. See [App.StartTx].
func (s *JoinStage[A, T, R]) StartAfterTx(ctx context.Context, tx Transaction, args A, inputs []Input, opts ...StartOption) (*Execution[R], error) {
	return s.stage.StartAfterTx(ctx, tx, args, inputs, opts...)
}

// CloseAfter is like [ResultStage.CloseAfter]. The handler reads the results of all messages outside inner joins. If a
// route that is not the stage of an application has handled messages, they are unknown, and the message is dead-lettered.
func (s *JoinStage[A, T, R]) CloseAfter(ctx context.Context, execution string, args A, opts ...EndOption) (*Execution[R], error) {
	return s.stage.CloseAfter(ctx, execution, args, opts...)
}

// CloseAfterTx is like CloseAfter in a database transaction. See [App.CloseExecutionTx].
func (s *JoinStage[A, T, R]) CloseAfterTx(ctx context.Context, tx Transaction, execution string, args A, opts ...EndOption) (*Execution[R], error) {
	return s.stage.CloseAfterTx(ctx, tx, execution, args, opts...)
}

// Execution returns the handle of the execution with this id, whose result comes from this stage.
func (s *JoinStage[A, T, R]) Execution(id string) *Execution[R] { return s.stage.Execution(id) }

func (s *JoinStage[A, T, R]) declaration() *target { return s.stage.target }

// emitter is a *client.Delivery or a *client.Join.
type emitter interface {
	Emit(route string, data []byte, opts ...client.PublishOption) error
	EmitOn(signal client.Signal, route string, data []byte, opts ...client.PublishOption) error
	After(route string, data []byte, members func(*client.Join) error, opts ...client.PublishOption) error
}

// followUp is the state of one call of Emit or After.
type followUp struct {
	outer     *followUp    // the message of the enclosing join, or nil
	join      *client.Join // set for the message of a join
	isDropped atomic.Bool

	// Only a Recording uses these fields.
	signal  client.Signal
	members []Recorded
}

// isKept reports whether neither f, which may be nil, nor an enclosing join was dropped.
func (f *followUp) isKept() bool { return f == nil || !f.isDropped.Load() && f.outer.isKept() }

// joinKey is the context key of the *followUp of the innermost join.
type joinKey struct{}

// emit encodes a message from the handler whose context is ctx, and calls send to emit it.
func emit[A any](ctx context.Context, t *target, as role, args A, opts []client.PublishOption, send func(emitter, *outgoing, *followUp) error) error {
	at, ok := ctx.Value(attemptKey{}).(*attempt)
	if !ok || at.delivery == nil || at.delivery.Route == "" {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot emit to %v: pass the context of a stage's handler, or use Enqueue", t)
	}
	m, err := encode(t, as, args, opts)
	if err != nil {
		return err
	}
	m = m.offload(blobref.MaxInlineAfter(at.delivery.EmittedBytes()))
	to, f := emitter(at.delivery), new(followUp)
	if f.outer, ok = ctx.Value(joinKey{}).(*followUp); ok {
		to = f.outer.join
	}
	if !at.uploads.add(t, m.object, f) { // the handler has returned
		err = m.object.Put(context.WithoutCancel(ctx))
	}
	if err == nil {
		err = send(to, m, f)
	}
	f.isDropped.Store(err != nil)
	if err == nil && at.recording != nil {
		at.recording.addFollowUp(m, f)
	}
	return t.app.withSizeRemedy(err)
}
