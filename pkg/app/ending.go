package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// RunEnd describes the outcome of an execution. It is the argument of a job that is passed to OnEnd.
type RunEnd = client.RunEnd

// EndJob is a Job or ResultJob whose arguments have the type RunEnd.
type EndJob interface {
	targetFor(args RunEnd) *target
}

// EndOption configures how an execution ends. A start and a close both accept it.
type EndOption func(*settings)

func (o EndOption) apply(s *settings) { o(s) }

// OnEnd enqueues the job each time the execution succeeds, fails or is cancelled. A failed execution that is resumed
// reaches another outcome, with a higher RunEnd.Sequence. See [client.Ending] for the options that the job can have.
func OnEnd(job EndJob, opts ...client.PublishOption) EndOption {
	return func(s *settings) {
		if job == nil || s.onEnd != nil {
			s.err = invalidf("invalid OnEnd; nothing was sent: pass the option once, with a job")
			return
		}
		s.onEnd = &outgoing{target: job.targetFor(RunEnd{}), opts: opts}
		s.OnEnd = new(s.onEnd.message(""))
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
		_, err = withQueue(ctx, s.onEnd.target, request)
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
