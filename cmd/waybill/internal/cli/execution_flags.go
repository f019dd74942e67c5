package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/internal/ops/runs"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// endingFlags name the final stage and the on_end job of an execution.
type endingFlags struct {
	Final        string `help:"Route of the final stage, which runs after all other messages and returns the result." placeholder:"ROUTE"`
	FinalPayload string `help:"Payload of the final stage, at most 32 KiB. Default empty." placeholder:"PAYLOAD"`

	onEndFlags
}

// ending returns the messages that the flags name, in the trace of ctx.
func (f *endingFlags) ending(ctx context.Context) (clientwire.Ending, error) {
	var e runs.Ending
	if f.Final != "" {
		e.Final = &emit.Message{Route: f.Final, Text: &f.FinalPayload}
	} else if f.FinalPayload != "" {
		return clientwire.Ending{}, protocol.Errorf(protocol.CodeInvalidArgs, "--final-payload has no final stage, and nothing was changed: add --final")
	}
	var err error
	if e.OnEnd, err = f.endJob(); err != nil {
		return clientwire.Ending{}, err
	}
	return e.Encode(ctx)
}

// onEndFlags name the on_end job of an execution or a job.
type onEndFlags struct {
	OnEnd          string `help:"Enqueue a job for this function each time the execution or job succeeds, fails or is cancelled. Needs --on-end-queue." placeholder:"FUNCTION"`
	OnEndQueue     string `help:"Job queue of --on-end. The queue of an application's job has the name of the job, such as shop.finished, unless it is shared." placeholder:"QUEUE"`
	OnEndNamespace string `help:"Namespace of --on-end. Default: that of the queue's application, or else default." placeholder:"NAMESPACE"`
	OnEndArgs      string `help:"Arguments of --on-end as JSON, which arrive in the field args of its payload. Default none." placeholder:"JSON"`
}

// endJob returns the job that the flags name, or nil.
func (f *onEndFlags) endJob() (job *protocol.EndJob, _ error) {
	switch {
	case *f == onEndFlags{}:
		return job, nil
	case f.OnEnd == "" || f.OnEndQueue == "":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "the on_end job is incomplete, and nothing was changed: specify both --on-end and --on-end-queue")
	case f.OnEndArgs != "" && !json.Valid([]byte(f.OnEndArgs)):
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, `invalid --on-end-args %.64q, and nothing was changed: pass JSON, such as '{"tenant":"acme"}'`, f.OnEndArgs)
	}
	queue, err := parseNamedQueue(f.OnEndQueue)
	return &protocol.EndJob{Queue: queue, Function: f.OnEnd, Namespace: f.OnEndNamespace, Args: []byte(f.OnEndArgs)}, err
}

// runFlags are the settings of a start request, which execution start and schedule add share.
type runFlags struct {
	endingFlags

	Deadline  *time.Duration `help:"Cancel the execution if it is still running after this duration, such as 1h; at most one year. Default: no limit." placeholder:"TIME"`
	Resumable *time.Duration `help:"Let a redrive or a skip resume the execution for this duration after a failure, from 1s to one year. Default 168h (seven days)." placeholder:"TIME"`
	Retention *time.Duration `help:"Keep the id, input and result for this duration after the end, from 1s to one year. The id stays in use for at least 130s. Default 24h." placeholder:"TIME"`
}

// request returns a start request without input.
func (f *runFlags) request(ctx context.Context) (clientwire.ExecutionStartRequest, error) {
	ending, err := f.ending(ctx)
	deadline, deadlineErr := optionalMilliseconds("--deadline", f.Deadline)
	resumable, resumableErr := optionalMilliseconds("--resumable", f.Resumable)
	retention, retentionErr := optionalMilliseconds("--retention", f.Retention)
	q := clientwire.ExecutionStartRequest{Ending: ending, DeadlineMs: deadline, ResumableMs: resumable, RetentionMs: retention}
	return q, cmp.Or(err, deadlineErr, resumableErr, retentionErr)
}

// optionalMilliseconds returns 0, which selects the default, only if the flag is omitted.
func optionalMilliseconds(flag string, d *time.Duration) (int64, error) {
	if d == nil {
		return 0, nil
	}
	if *d < time.Millisecond {
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid %s %v: must be at least 1ms; omit the flag for the default", flag, *d)
	}
	return d.Milliseconds(), nil
}
