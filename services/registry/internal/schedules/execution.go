package schedules

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// executionID returns the id of the execution that a schedule starts at a tick.
func executionID(schedule string, tick time.Time) string {
	return schedule + "-" + tick.UTC().Format("20060102T150405Z")
}

// unclosed is an execution that must be closed if it exists. It is stored with the claim, before the publish, and
// outlasts a skip of its tick and the replacement or removal of its schedule.
type unclosed struct {
	Tick      time.Time `json:"tick"`
	OnSuccess string    `json:"on_success,omitempty"`
	// UncertainUntil is when the tick's last publish can no longer arrive. It is zero once the message is confirmed.
	UncertainUntil time.Time `json:"uncertain_until,omitzero"`
}

// unclosedAt returns the entry of a tick, or nil.
func (r *record) unclosedAt(tick time.Time) *unclosed {
	if i := slices.IndexFunc(r.Unclosed, func(u unclosed) bool { return u.Tick.Equal(tick) }); i >= 0 {
		return &r.Unclosed[i]
	}
	return nil
}

// expectExecution records that a publish is about to start the execution of a tick.
func (r *record) expectExecution(tick time.Time) {
	if r.unclosedAt(tick) == nil {
		r.Unclosed = append(r.Unclosed, unclosed{Tick: tick})
	}
	u := r.unclosedAt(tick)
	u.OnSuccess, u.UncertainUntil = r.OnSuccess, meshtime.Now().Add(clientwire.PublishTTL+clientwire.MaxClockSkew)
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

// canClose reports whether the tick of u can store no further message.
func (r *record) canClose(u unclosed) bool {
	now := meshtime.Now()
	if exceedsSkew(u.Tick, now.Add(clientwire.PublishTTL)) {
		return true // the time has gone back, so the routers refuse the publish's expiry
	}
	return (r.Removed || !r.Cursor.Before(u.Tick)) && now.After(u.UncertainUntil)
}

// closeStep closes rec.Unclosed[i] and returns the time until the next step. Closing is idempotent and needs no claim.
// A failure delays later ticks, which limits the length of the list.
func (r *Runner) closeStep(ctx context.Context, rec *record, i int) (time.Duration, error) {
	if wait := meshtime.Until(rec.NotBefore); wait > 0 {
		return wait, nil
	}
	u := rec.Unclosed[i]
	id := executionID(rec.Name, u.Tick)
	switch err := r.closeIfOpen(ctx, id, u); {
	case ctx.Err() != nil:
		return 0, ctx.Err()
	case err != nil:
		r.failures.Add(1)
		r.log.Warn("failed to close an execution of a schedule; retrying", "schedule", rec.Name, "execution", id, "error", err)
		now := meshtime.Now()
		rec.Failing, rec.NotBefore = true, retryTime(now, u.Tick)
		rec.LastError, rec.LastErrorAt = truncate(fmt.Sprintf("failed to close execution %s: %v", id, err), maxErrorBytes), now
	default:
		rec.Unclosed = slices.Delete(rec.Unclosed, i, i+1)
		if rec.LastRun.Equal(rec.Cursor) { // otherwise the error is that of a publish
			rec.Failing, rec.LastError, rec.LastErrorAt = false, rec.LossError, rec.LossAt
		}
	}
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	return 0, save(ctx, r.bucket, rec)
}

// closeIfOpen closes an execution, unless it is unknown or already closed.
func (r *Runner) closeIfOpen(ctx context.Context, id string, u unclosed) error {
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	status, err := r.publisher.Status(ctx, id)
	if err != nil || status.State != protocol.ExecutionOpen {
		return err
	}
	var completion *clientwire.Completion
	if u.OnSuccess != "" && (u.UncertainUntil.IsZero() || status.Published > 0) {
		completion = &clientwire.Completion{Route: u.OnSuccess}
	}
	return r.publisher.Close(ctx, id, completion)
}
