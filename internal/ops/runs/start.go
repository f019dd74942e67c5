// Package runs starts executions and reports their input and result, in the JSON forms that the CLI and the HTTP API share.
package runs

import (
	"cmp"
	"context"
	"regexp"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Ending holds the final stage and the on_end job, which a start and a close both accept.
type Ending struct {
	Final *emit.Message    `json:"final,omitempty" doc:"The final stage, at most 32 KiB. It runs after all other messages and reads their results. Its output is the execution's result."`
	OnEnd *protocol.EndJob `json:"on_end,omitempty" doc:"A job that is stored each time the execution succeeds, fails or is cancelled. Its payload has id, outcome, reason, cause, sequence and args."`
}

// Encode returns the wire form of e, in the trace of ctx. It returns INVALID_ARGS if the final stage has several payloads.
func (e *Ending) Encode(ctx context.Context) (encoded clientwire.Ending, _ error) {
	if e.OnEnd != nil {
		encoded.OnEnd = new(*e.OnEnd)
		encoded.OnEnd.Headers = emit.WithTrace(ctx, e.OnEnd.Headers)
	}
	if e.Final == nil {
		return encoded, nil
	}
	final, err := e.Final.Encode(ctx)
	encoded.Final = &final
	return encoded, err
}

// Plan holds the input and the settings of a new execution.
type Plan struct {
	Ending

	Input       []emit.Message  `json:"input" nullable:"false" doc:"The first messages, at most 512 KiB in total. Send [] to start without input."`
	Labels      protocol.Labels `json:"labels,omitempty" doc:"At most 8 labels, of 256 bytes in total. They reach each message of the execution, and select it in listings."`
	DeadlineMs  int64           `json:"deadline_ms,omitempty" minimum:"1" doc:"Cancels the execution if it is still running after this many milliseconds, at most one year. The default is no limit."`
	ResumableMs int64           `json:"resumable_ms,omitempty" minimum:"1" doc:"How long a redrive or a skip can resume the execution after a failure, in milliseconds, from one second to one year. The default is seven days."`
	RetentionMs int64           `json:"retention_ms,omitempty" minimum:"1" doc:"How long the id, input and result are kept after the end, in milliseconds, from one second to one year. The default is 24 hours."`
}

// Request returns the start request for p. Its messages continue the trace of ctx. It returns INVALID_ARGS if Input is
// nil instead of empty, or if a message has several payloads. The router validates the rest.
func (p *Plan) Request(ctx context.Context) (q clientwire.ExecutionStartRequest, err error) {
	q = clientwire.ExecutionStartRequest{DeadlineMs: p.DeadlineMs, ResumableMs: p.ResumableMs, RetentionMs: p.RetentionMs, Labels: p.Labels}
	if p.Input == nil {
		return q, protocol.Errorf(protocol.CodeInvalidArgs, "input is missing, and nothing was started: list the first messages, or send [] for none")
	}
	for i := range p.Input {
		m, err := p.Input[i].Encode(ctx)
		if err != nil {
			return q, err
		}
		q.Input = append(q.Input, m)
	}
	q.Ending, err = p.Encode(ctx)
	return q, err
}

// generatedSuffix matches the end of an id that NewID or an SDK has generated.
var generatedSuffix = regexp.MustCompile(`(^|-)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// NewID returns an unused execution id for q, which is a prefix and a UUID. Ids are reserved by prefix, so that is the
// first route's application, or "run" if it has none, or up to 27 characters of the original's id for a rerun. The id is
// the bare UUID if the application's name is longer.
func NewID(q *clientwire.ExecutionStartRequest) string {
	id := meshtime.NewID(meshtime.Now()).String()
	room := scope.MaxToken - len("-"+id)
	prefix := cmp.Or(scope.ApplicationOf(q.FirstRoute()), "run")
	if q.RerunOf != "" {
		prefix = generatedSuffix.ReplaceAllString(q.RerunOf, "")
		prefix = prefix[:min(len(prefix), room)]
	}
	if len(prefix) > room || scope.CheckToken(prefix) != nil {
		return id
	}
	return prefix + "-" + id
}

// Start starts or reruns an execution. If the outcome is unknown, the error contains id, which the user may not have chosen.
func Start(ctx context.Context, nc *nats.Conn, id string, q clientwire.ExecutionStartRequest) (protocol.ExecutionStatus, error) {
	status, err := admin.StartExecution(ctx, nc, id, q)
	if code := protocol.CodeOf(err); code == protocol.CodeTimeout || code == protocol.CodeUnavailable {
		err = protocol.Errorf(code, "the start of execution %s is unconfirmed: %s; repeat the request with this id, which starts it at most once", id, protocol.AsError(err).Message)
	}
	return status, err
}
