package app

import (
	"cmp"
	"context"
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// RunEnd describes the outcome of an execution or a job. It is the argument of a job that is passed to OnEnd.
type RunEnd = client.RunEnd

// Ended is the argument of a job that is passed to OnEndWith.
type Ended[A any] struct {
	RunEnd

	Args A `json:"args"`
}

func (e *Ended[A]) decode(t *target, data []byte) (err error) {
	var report protocol.EndReport // a newer mesh may add fields to it
	if json.Unmarshal(data, &report) != nil {
		return client.Reject(invalidf("malformed arguments for %v: the payload is not a RunEnd", t))
	}
	e.RunEnd = report.RunEnd
	e.Args, err = decodeArgs[A](t, report.Args)
	return err
}

// EndJobWith is a Job or ResultJob whose arguments have the type Ended[A].
type EndJobWith[A any] interface {
	targetFor(args Ended[A]) *target
}

// EndJob is a Job or ResultJob whose arguments have the type RunEnd.
type EndJob interface {
	targetFor(args RunEnd) *target
}

// EndOption configures how an execution or a job ends. A start, a close and the Enqueue of a job accept it.
type EndOption func(*settings)

func (o EndOption) apply(s *settings) { o(s) }

// Apply implements client.PublishOption.
func (o EndOption) Apply(m *client.Message) {
	var s settings
	o(&s)
	m.OnEnd = cmp.Or(s.OnEnd, new(client.Message)) // checkOnEnd reports s.err
}

// OnEnd enqueues the job each time the execution succeeds, fails or is cancelled. As the option of a job, it does so when
// that succeeds, becomes a dead letter, expires or is cancelled. After a redrive, there is another outcome with a higher
// RunEnd.Sequence. See [client.Ending] for the options that the job can have.
func OnEnd(job EndJob, opts ...client.PublishOption) EndOption {
	if job == nil {
		return onEnd(nil, nil)
	}
	return onEnd(&outgoing{target: job.targetFor(RunEnd{}), opts: opts}, nil)
}

// OnEndWith is like OnEnd for a job that also takes arguments. A must be a struct or map. The arguments are limited to
// 32 KiB for an execution and 4 KiB for a job, and never go to the blob store.
func OnEndWith[A any](job EndJobWith[A], args A, opts ...client.PublishOption) EndOption {
	if job == nil {
		return onEnd(nil, nil)
	}
	t := job.targetFor(Ended[A]{})
	data, err := encodeShared(t.app, t.String(), args)
	if err == nil && data[0] != '{' {
		err = invalidf("invalid arguments for %v; nothing was sent: use a struct or a map", t)
	}
	return onEnd(&outgoing{target: t, args: args, data: data, opts: opts}, err)
}

func onEnd(job *outgoing, err error) EndOption {
	return func(s *settings) {
		switch {
		case job == nil, s.onEnd != nil:
			s.err = invalidf("invalid OnEnd; nothing was sent: pass the option once, with a job")
		case err != nil:
			s.err = err
		default:
			s.onEnd, s.OnEnd = job, new(job.message(""))
		}
	}
}

// SetOnEnd sets the OnEnd or OnEndWith of the job's enqueues that have none of their own. Call it before the first one.
func (j *ResultJob[A, R]) SetOnEnd(option EndOption) { j.target.onEnd = option }

// checkOnEnd returns opts with the target's default for OnEnd, and the job that they name, or nil.
func checkOnEnd(t *target, opts []client.PublishOption) (_ []client.PublishOption, job *target, _ error) {
	var s settings
	for _, opt := range opts {
		if option, ok := opt.(EndOption); ok {
			option(&s)
		}
	}
	if s.onEnd == nil && s.err == nil && t.onEnd != nil {
		t.onEnd(&s)
		opts = append([]client.PublishOption{t.onEnd}, opts...)
	}
	switch {
	case s.onEnd == nil:
		return opts, nil, s.err
	case t.kind != kindJob || s.onEnd.target.app != t.app:
		return nil, nil, invalidf("invalid OnEnd for %v; nothing was sent: pass it to a start, a close or a job's Enqueue, with a job of %s", t, t.app.name)
	default:
		return opts, s.onEnd.target, s.err
	}
}

// CloseExecution declares that an execution (one run of a pipeline) has all of its input, and returns without waiting
// for its outcome (see App.Execution). To add a final stage, use CloseAfter of that stage instead. See
// [client.Client.CloseExecutionWith].
func (a *App) CloseExecution(ctx context.Context, execution string, opts ...EndOption) error {
	return a.closeExecution(ctx, execution, nil, opts)
}

// CloseExecutionTx is like CloseExecution, but inserts the close in a database transaction, without connecting to the mesh.
// Use it for an execution that has input from EnqueueTx. See [client.CloseTx].
func (a *App) CloseExecutionTx(ctx context.Context, tx Transaction, execution string, opts ...EndOption) error {
	return a.closeExecutionTx(ctx, tx, execution, nil, opts)
}

// closeExecution closes an execution. final may be nil.
func (a *App) closeExecution(ctx context.Context, execution string, final *outgoing, opts []EndOption) error {
	s, err := a.prepareClose(ctx, execution, final, opts)
	if err != nil {
		return err
	}
	return s.send(ctx, a, func(c *client.Client) (client.ExecutionStatus, error) {
		return c.CloseExecutionWith(ctx, execution, client.Ending{Final: s.Final, OnEnd: s.OnEnd})
	})
}

// closeExecutionTx inserts the close of an execution in a transaction. final may be nil.
func (a *App) closeExecutionTx(ctx context.Context, tx Transaction, execution string, final *outgoing, opts []EndOption) error {
	s, err := a.prepareClose(ctx, execution, final, opts)
	if err != nil {
		return err
	}
	return client.CloseTx(ctx, tx, execution, client.Ending{Final: s.Final, OnEnd: s.OnEnd})
}

// prepareClose validates a close, and stores the blob of its final stage.
func (a *App) prepareClose(ctx context.Context, execution string, final *outgoing, opts []EndOption) (*settings, error) {
	s := &settings{id: execution}
	for _, opt := range opts {
		opt(s)
	}
	if err := s.complete(a, final); err != nil {
		return nil, err
	}
	err := s.storeBlobs(ctx)
	return s, err
}

// settings describes a start or a close.
type settings struct {
	client.Start

	id       string
	messages []*outgoing // the input and the final stage
	onEnd    *outgoing
	err      error // of an option
}

// complete validates the options, and adds the final stage unless it is nil.
func (s *settings) complete(a *App, final *outgoing) error {
	if s.onEnd != nil && s.onEnd.target.app != a {
		return invalidf("invalid OnEnd; nothing was sent: pass a job of %s", a.name)
	}
	if final != nil {
		s.messages, s.Final = append(s.messages, final), new(final.message(s.id))
	}
	return cmp.Or(a.catalog.err(), s.err, scope.CheckExecution(s.id))
}

// send calls request, and creates the queue of the OnEnd job if no worker has done so.
func (s *settings) send(ctx context.Context, a *App, request func(*client.Client) (client.ExecutionStatus, error)) (err error) {
	if s.onEnd == nil {
		_, err = withClient(ctx, a, request)
	} else {
		_, err = withQueues(ctx, request, s.onEnd.target)
	}
	return a.withSizeRemedy(err)
}

func (s *settings) storeBlobs(ctx context.Context) error {
	var blobs uploads
	for _, m := range s.messages {
		blobs.add(m.target, m.object, nil)
	}
	return blobs.flush(ctx, func(ctx context.Context, object *blobref.Object) error { return object.Put(ctx) })
}
