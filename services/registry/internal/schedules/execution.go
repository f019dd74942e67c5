package schedules

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// startRequest returns the request that starts the execution of a tick. Every attempt at the tick sends an equal one.
func startRequest(t Tick) clientwire.ExecutionStartRequest {
	s := t.Spec
	return clientwire.ExecutionStartRequest{
		Input:  []protocol.StageMessage{{Route: s.Start, Data: s.Payload, Headers: t.headers()}},
		Ending: s.Ending, DeadlineMs: s.DeadlineMs, ResumableMs: s.ResumableMs, RetentionMs: s.RetentionMs,
	}
}

// checkLastRun returns errPending if the execution of the last published tick has not finished.
func (r *Runner) checkLastRun(ctx context.Context, rec *record) error {
	if rec.LastRun.IsZero() {
		return nil
	}
	status, err := r.publisher.Status(ctx, rec.ExecutionID(rec.LastRun))
	if err == nil && status.State != "" && !status.Finished {
		return errPending
	}
	return err
}

// hasSeenRun reports whether the schedule publishes to a queue of an execution that has existed.
func (r *record) hasSeenRun() bool {
	return scope.ExecutionOf(r.Queue) != "" && (r.HasSeenRun || r.LastRun.After(r.UpdatedAt))
}

// checkNotExpired returns EXECUTION_CLOSED if a tick would open an execution whose summary has expired.
func (r *Runner) checkNotExpired(ctx context.Context, rec *record) error {
	if !rec.hasSeenRun() {
		return nil
	}
	id := scope.ExecutionOf(rec.Queue)
	status, err := r.publisher.Status(ctx, id)
	if err == nil && status.State == "" {
		return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has ended and its summary has expired, so the tick was not published: remove the schedule", id)
	}
	return err
}
