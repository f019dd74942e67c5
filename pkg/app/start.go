package app

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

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

// StartOption configures the start of an execution.
type StartOption func(*startSettings)

type startSettings struct {
	id string
	client.Start
}

// ExecutionID sets the id of the execution, so that any process can repeat the start without starting a second one. The
// default is the application's name and a UUID.
func ExecutionID(id string) StartOption {
	return func(s *startSettings) { s.id = id }
}

// Deadline cancels the execution if it is still running d after its start. The default is no limit.
func Deadline(d time.Duration) StartOption {
	return func(s *startSettings) { s.Deadline = d }
}

// MaxFailed sets the failure budget: the number of failed items that are skipped without an operator. The default is 0.
func MaxFailed(n int) StartOption {
	return func(s *startSettings) { s.MaxFailed = int64(n) }
}

// Retention sets how long the id, input and result are kept after the execution has ended, from one second to one year.
// The default is 24 hours.
func Retention(d time.Duration) StartOption {
	return func(s *startSettings) { s.Retention = d }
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

// start starts an execution. final may be nil.
func start[R any](ctx context.Context, a *App, inputs []Input, final *outgoing, opts []StartOption) (*Execution[R], error) {
	s := startSettings{id: a.newExecutionID()}
	for _, opt := range opts {
		opt(&s)
	}
	if err := cmp.Or(a.catalog.err(), scope.CheckExecution(s.id)); err != nil {
		return nil, err
	}
	messages := make([]*outgoing, 0, len(inputs)+1)
	used := 0 // omits the headers, so that a start that is repeated in another trace is equal
	for _, in := range inputs {
		if in.message == nil || in.message.target.app != a {
			return nil, cmp.Or(in.err, invalidf("the execution was not started: create each input with Input of a stage of %s", a.name))
		}
		m := in.message.offload(blobref.MaxInlineAfter(used, clientwire.MaxInputBytes))
		used += len(m.data)
		messages = append(messages, m)
		s.Input = append(s.Input, m.message(s.id))
	}
	if final != nil {
		messages = append(messages, final)
		s.Final = new(final.message(s.id))
	}
	c, err := a.prepareStart(ctx, messages)
	if err != nil {
		return nil, err
	}
	_, err = c.StartExecution(ctx, s.id, s.Start)
	return handleUnlessRefused[R](a, s.id, a.withSizeRemedy(err))
}

func (a *App) newExecutionID() string {
	suffix := "-" + uuid.Must(uuid.NewV7()).String() // crypto/rand does not fail
	return a.name[:min(len(a.name), scope.MaxToken-len(suffix))] + suffix
}

// prepareStart declares the stages of the messages and stores their blobs.
func (a *App) prepareStart(ctx context.Context, messages []*outgoing) (*client.Client, error) {
	p, err := a.openProducer(ctx)
	if err != nil {
		return nil, err
	}
	var blobs uploads
	for _, m := range messages {
		if err := cmp.Or(p.ensureStage(ctx, m.target), blobs.add(m.target, m.object, nil)); err != nil {
			return nil, err
		}
	}
	return p.client, blobs.flush(ctx)
}

// handleUnlessRefused returns the error of a start request, and the handle if the execution may have started.
func handleUnlessRefused[R any](a *App, id string, err error) (*Execution[R], error) {
	if !slices.Contains([]protocol.Code{"", protocol.CodeTimeout, protocol.CodeUnavailable}, protocol.CodeOf(err)) {
		return nil, err
	}
	return &Execution[R]{ID: id, app: a}, err
}
