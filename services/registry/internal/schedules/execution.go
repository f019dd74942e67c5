package schedules

import (
	"cmp"
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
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

// checkRunnable returns errPending or EXECUTION_CLOSED if the state of an execution rules out a run of the schedule.
func checkRunnable(ctx context.Context, p Publisher, rec *record) error {
	if rec.avoidsOverlap() {
		return checkLastRuns(ctx, p, rec)
	}
	return checkNotExpired(ctx, p, rec)
}

// avoidsOverlap reports whether the schedule starts an execution only after its previous one has finished.
func (r *record) avoidsOverlap() bool { return r.Start != "" && r.SkipIfPending }

// checkLastRuns returns errPending if the execution of the last tick or of the last trigger has not finished.
func checkLastRuns(ctx context.Context, p Publisher, rec *record) error {
	var ofTick, ofTrigger string
	if !rec.LastRun.IsZero() {
		ofTick = rec.tick(rec.LastRun).executionID()
	}
	if n := len(rec.Triggers); n > 0 {
		if isRecent(rec.Triggers[n-1].AttemptAt, meshtime.Now()) {
			return errPending
		}
		ofTrigger = rec.Triggers[n-1].Execution
	}
	for _, id := range []string{ofTick, ofTrigger} {
		if id == "" {
			continue
		}
		if status, err := p.Status(ctx, id); err != nil || status.State != "" && !status.Finished {
			return cmp.Or(err, errPending)
		}
	}
	return nil
}

// isRecent reports whether an attempt that began at the given time may still be starting its execution.
func isRecent(began, now time.Time) bool {
	return now.Sub(began) < claimDuration && !exceedsSkew(began, now)
}

// hasSeenRun reports whether the schedule publishes to a queue of an execution that has existed.
func (r *record) hasSeenRun() bool {
	return scope.ExecutionOf(r.Queue) != "" && (r.HasSeenRun || r.LastRun.After(r.UpdatedAt))
}

// checkNotExpired returns EXECUTION_CLOSED if a tick would open an execution whose summary has expired.
func checkNotExpired(ctx context.Context, p Publisher, rec *record) error {
	if !rec.hasSeenRun() {
		return nil
	}
	id := scope.ExecutionOf(rec.Queue)
	status, err := p.Status(ctx, id)
	if err == nil && status.State == "" {
		return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has ended and its summary has expired, so the tick was not published: remove the schedule", id)
	}
	return err
}
