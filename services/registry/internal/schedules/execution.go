package schedules

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// executionID returns the id of the execution that a schedule starts at a tick: APP-NAME-TICK, which is reserved for the
// application of its start route, or NAME-TICK if it has none or the id would be too long.
func executionID(s *wire.ScheduleSpec, tick time.Time) string {
	id := s.Name + "-" + tick.UTC().Format("20060102T150405Z")
	if application := scope.ApplicationOf(s.Start); application != "" && len(application+"-"+id) <= scope.MaxToken {
		return application + "-" + id
	}
	return id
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
	status, err := r.publisher.Status(ctx, executionID(&rec.ScheduleSpec, rec.LastRun))
	if err == nil && status.State != "" && !status.Finished {
		return errPending
	}
	return err
}
