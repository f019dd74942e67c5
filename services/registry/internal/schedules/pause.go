package schedules

import (
	"context"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
)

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

// passOverPause finishes all ticks up to now. It reports a loss only if a tick from before the pause is among them.
func (r *record) passOverPause(now time.Time) {
	r.followClock(now, 0)
	if c, err := r.calendar(); err == nil {
		if tick := c.next(r.Cursor); !tick.IsZero() && !tick.After(r.PausedAt) && !tick.After(now) {
			r.LossError, r.LossAt = fmt.Sprintf("dropped the tick at %s, which was unconfirmed when the schedule was paused", tick.Format(time.RFC3339)), now
		}
	}
	if r.Cursor.Before(now) {
		r.Cursor = now
	}
	r.NotBefore, r.LastError, r.LastErrorAt = time.Time{}, r.LossError, r.LossAt
}
