package app

import (
	"cmp"
	"context"
	"slices"
	"time"
	"uuid"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/internal/blobref"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Input is one of the first messages of an execution. Create one with the method Input of a stage.
type Input struct {
	message *outgoing
	err     error
}

// StartOption configures the start of an execution. An EndOption is also a StartOption.
type StartOption interface {
	apply(s *settings)
}

type startFunc func(*settings)

func (f startFunc) apply(s *settings) { f(s) }

// ExecutionID sets the id of the execution, so that any process can repeat the start without starting a second one. The
// default is APPLICATION-UUID, or only the UUID if that would exceed 64 characters.
func ExecutionID(id string) StartOption {
	return startFunc(func(s *settings) { s.id = id })
}

// Deadline cancels the execution if it is still running d after its start. The default is no limit.
func Deadline(d time.Duration) StartOption {
	return startFunc(func(s *settings) { s.Deadline = d })
}

// Resumable sets how long a redrive or a skip can resume the execution after each failure, at least one second. The
// execution then loses its results and waiting messages. The default is seven days.
func Resumable(d time.Duration) StartOption {
	return startFunc(func(s *settings) { s.Resumable = d })
}

// Retention sets how long the id, input and result are kept after the execution has ended, from one second to one year.
// The default is 24 hours.
func Retention(d time.Duration) StartOption {
	return startFunc(func(s *settings) { s.Retention = d })
}

// Start starts an execution (one run of a pipeline) with any number of inputs, atomically, and returns without waiting for
// its outcome. To get a result, use Start or StartAfter of a stage instead.
//
// Start returns INVALID_ARGS if arguments are invalid, and the errors of [client.Client.StartExecution]. If it is unknown
// whether the execution has started, Start returns the handle together with the error. Repeat the call with its ID as the
// ExecutionID.
func (a *App) Start(ctx context.Context, inputs []Input, opts ...StartOption) (*Execution[NoResult], error) {
	return start[NoResult](ctx, a, inputs, nil, opts)
}

// StartTx is like Start, but inserts the start in a database transaction, without connecting to the mesh. The handle's
// Result and Wait wait for the relay to send the start, and its other methods return NOT_FOUND until then. See [client.StartTx].
func (a *App) StartTx(ctx context.Context, tx Transaction, inputs []Input, opts ...StartOption) (*Execution[NoResult], error) {
	return startTx[NoResult](ctx, tx, a, inputs, nil, opts)
}

// start starts an execution. final may be nil.
func start[R any](ctx context.Context, a *App, inputs []Input, final *outgoing, opts []StartOption) (*Execution[R], error) {
	s, err := a.planStart(inputs, final, opts)
	if err != nil {
		return nil, err
	}
	if r := recordingOf(ctx); r != nil {
		r.addStart(s, final)
		return &Execution[R]{ID: s.id, app: a}, nil
	}
	if err := s.storeBlobs(ctx); err != nil {
		return nil, err
	}
	s.MinimalStatus = true
	err = s.send(ctx, a, func(c *client.Client) (client.ExecutionStatus, error) { return c.StartExecution(ctx, s.id, s.Start) })
	if err != nil {
		return handleUnlessRefused[R](a, s.id, err)
	}
	return &Execution[R]{ID: s.id, app: a, isStarted: true}, nil
}

// startTx inserts the start of an execution in a transaction. final may be nil.
func startTx[R any](ctx context.Context, tx Transaction, a *App, inputs []Input, final *outgoing, opts []StartOption) (*Execution[R], error) {
	s, err := a.planStart(inputs, final, opts)
	if err == nil {
		err = s.storeBlobs(ctx)
	}
	if err == nil {
		err = client.StartTx(ctx, tx, s.id, s.Start)
	}
	if err != nil {
		return nil, a.withSizeRemedy(err)
	}
	return &Execution[R]{ID: s.id, app: a}, nil
}

// planStart validates a start, without accessing the mesh or the blob store.
func (a *App) planStart(inputs []Input, final *outgoing, opts []StartOption) (*settings, error) {
	s := &settings{id: a.newExecutionID()}
	for _, opt := range opts {
		opt.apply(s)
	}
	if err := s.complete(a, final); err != nil {
		return nil, err
	}
	used := 0 // omits the headers, so that a start that is repeated in another trace is equal
	for _, in := range inputs {
		if in.message == nil || in.message.target.app != a {
			return nil, cmp.Or(in.err, invalidf("the execution was not started: create each input with Input of a stage of %s", a.name))
		}
		m := in.message.offload(blobref.MaxInlineAfter(used, clientwire.MaxInputBytes))
		used += len(m.data)
		s.messages, s.Input = append(s.messages, m), append(s.Input, m.message(s.id))
	}
	return s, nil
}

func (a *App) newExecutionID() string {
	random := uuid.NewV7().String()
	if id := a.name + "-" + random; len(id) <= scope.MaxToken {
		return id
	}
	return random // a shortened name could be that of another application
}

// handleUnlessRefused returns the error of a start request, and the handle if the execution may have started.
func handleUnlessRefused[R any](a *App, id string, err error) (*Execution[R], error) {
	if !slices.Contains([]protocol.Code{"", protocol.CodeTimeout, protocol.CodeUnavailable}, protocol.CodeOf(err)) {
		return nil, err
	}
	return &Execution[R]{ID: id, app: a}, err
}
