package schedules

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
)

// maxPauses limits record.Pauses. Only a schedule that keeps failing, with a new tick between each two pauses, can reach it.
const maxPauses = 16

// pauser serves the requests that pause and resume schedules. It is safe for concurrent use.
//
// A pause is part of the record, but not of the definition. Every write is a compare-and-swap, so neither a tick nor a
// deployment can overwrite it, and no tick can be claimed after it.
type pauser struct {
	bucket Bucket
	gate   *format.Gate
}

func (p pauser) pause(ctx context.Context, q wire.ScheduleRequest) (wire.SchedulePauseReply, error) {
	return p.set(ctx, q.Name, true, func(r *record) error {
		r.PausedBy, r.PausedAt, r.Failing = truncate(q.Actor, maxActorBytes), meshtime.Now(), false
		return r.Require(p.gate, format.ScheduleControls)
	})
}

func (p pauser) resume(ctx context.Context, q wire.ScheduleRequest) (wire.SchedulePauseReply, error) {
	return p.set(ctx, q.Name, false, func(r *record) error {
		r.passOverPause(meshtime.Now())
		r.PausedBy, r.PausedAt = "", time.Time{}
		return nil
	})
}

// set calls change and stores the new state, unless the schedule already has it.
func (p pauser) set(ctx context.Context, name string, paused bool, change func(*record) error) (reply wire.SchedulePauseReply, _ error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := updateListed(ctx, p.bucket, name, func(r *record) (bool, error) {
		if reply.Changed = r.Paused != paused; !reply.Changed {
			return false, nil
		}
		r.Paused = paused
		return true, change(r)
	})
	if err != nil {
		return wire.SchedulePauseReply{}, err
	}
	reply.Schedule = r.view()
	return reply, nil
}

// pauseSpan is a pause that has ended. The ticks after From and up to Until are never published.
type pauseSpan struct {
	From  time.Time `json:"from"`
	Until time.Time `json:"until"`
}

// passOverPause omits the ticks of the pause that ends now. Ticks that were due and unfinished at its start stay pending.
func (r *record) passOverPause(now time.Time) {
	r.followClock(now, 0)
	c, err := r.calendar()
	began := earliest(r.PausedAt, now)
	hasTickBeforePause := func(after time.Time) bool {
		if err != nil { // a registry with newer zone data finds out
			return true
		}
		tick := c.next(after)
		return !tick.IsZero() && !tick.After(began)
	}
	switch n := len(r.Pauses); {
	case !hasTickBeforePause(r.Cursor):
		r.Cursor, r.Pauses = latest(r.Cursor, now), nil
	case n > 0 && !hasTickBeforePause(r.Pauses[n-1].Until):
		r.Pauses[n-1].Until = now
	default:
		r.Pauses = append(r.Pauses, pauseSpan{began, now})
	}
	if len(r.Pauses) > maxPauses {
		if oldest := r.Pauses[0]; r.Cursor.Before(oldest.From) {
			r.LossError, r.LossAt = fmt.Sprintf("skipped the ticks before %s, which remained unpublished through %d pauses", oldest.From.Format(time.RFC3339), maxPauses), now
		}
		r.Cursor, r.Pauses = latest(r.Cursor, r.Pauses[0].Until), r.Pauses[1:]
	}
	r.NotBefore, r.LastError, r.LastErrorAt = time.Time{}, r.LossError, r.LossAt
}

func earliest(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
