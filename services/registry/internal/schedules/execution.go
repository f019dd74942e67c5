package schedules

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// executionID returns the id of the execution that a schedule starts at a tick.
func executionID(schedule string, tick time.Time) string {
	return schedule + "-" + tick.UTC().Format("20060102T150405Z")
}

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
	status, err := r.publisher.Status(ctx, executionID(rec.Name, rec.LastRun))
	if err == nil && status.State != "" && !status.Finished {
		return errPending
	}
	return err
}
