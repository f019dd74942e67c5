package schedules

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// trigger is a stored trigger. It is stored before its publish, so that every attempt sends the same message.
type trigger struct {
	wire.ScheduleTrigger

	// AttemptAt is the start of the last attempt. It is zero once the routers have confirmed or refused the publish.
	AttemptAt time.Time `json:"attempt_at,omitzero"`
	Published bool      `json:"published,omitempty"`
}

// triggerOf returns the stored trigger with the given id, or nil.
func (r *record) triggerOf(id string) *trigger {
	if i := slices.IndexFunc(r.Triggers, func(t trigger) bool { return t.ID == id }); i >= 0 {
		return &r.Triggers[i]
	}
	return nil
}

// triggerer serves the requests that trigger schedules. It is safe for concurrent use, also by several registries.
// It never changes the cursor or the claim of the regular ticks.
type triggerer struct {
	bucket    Bucket
	gate      *format.Gate
	publisher Publisher
}

func (tr triggerer) trigger(ctx context.Context, q wire.ScheduleTriggerRequest) (none wire.ScheduleTriggerReply, _ error) {
	if scope.CheckToken(q.ID) != nil {
		return none, protocol.Errorf(protocol.CodeInvalidArgs, "invalid trigger id %.100q: use 1 to 64 letters, digits, _ or -", q.ID)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	t, isDuplicate, err := tr.publishOnce(ctx, q)
	if errors.Is(err, errPending) {
		return none, protocol.Errorf(protocol.CodeConflict, "schedule %s was not triggered, because its runs may not overlap and the previous one is pending: wait for that run, or cancel it", q.Name)
	}
	if err != nil {
		return none, err
	}
	return wire.ScheduleTriggerReply{ID: t.ID, At: t.At, Execution: t.Execution, MessageID: t.MessageID, Duplicate: isDuplicate}, nil
}

func (tr triggerer) publishOnce(ctx context.Context, q wire.ScheduleTriggerRequest) (t trigger, isDuplicate bool, _ error) {
	info, err := tr.publisher.ShardInfo(ctx) // before the record is read, as in Runner.attempt
	if err != nil {
		return t, false, err
	}
	r, err := updateListed(ctx, tr.bucket, q.Name, func(r *record) (changed bool, err error) {
		if t, isDuplicate, err = tr.find(ctx, r, q); err != nil || isDuplicate {
			return false, err
		}
		return true, tr.begin(ctx, r, &t)
	})
	if err != nil || t.Published {
		return t, isDuplicate, err
	}
	if !isDuplicate {
		t.MessageID, err = send(ctx, tr.publisher, info, r.tickOf(&t))
	}
	if code := protocol.CodeOf(err); code != protocol.CodeTimeout && code != protocol.CodeUnavailable {
		t.AttemptAt, t.Published = time.Time{}, err == nil
		tr.record(ctx, q.Name, &t)
	}
	return t, isDuplicate, err
}

// find returns the stored trigger with q's id, or a new one, and reports whether it is known to be published.
func (tr triggerer) find(ctx context.Context, r *record, q wire.ScheduleTriggerRequest) (trigger, bool, error) {
	stored := r.triggerOf(q.ID)
	switch {
	case stored == nil:
		return trigger{ID: q.ID, Actor: truncate(q.Actor, maxActorBytes), At: meshtime.Now().UTC()}, false, nil
	case stored.Published || stored.Execution == "":
		return *stored, stored.Published, nil
	default:
		status, err := tr.publisher.Status(ctx, stored.Execution)
		return *stored, status.State != "", err
	}
}

// begin adds an attempt at t to r, or returns the reason why the schedule cannot run now.
func (tr triggerer) begin(ctx context.Context, r *record, t *trigger) error {
	if !r.isActive() {
		return protocol.Errorf(protocol.CodeConflict, "schedule %s was not triggered, because no worker of application %s declares it anymore: deploy a version that does", r.Name, r.Application)
	}
	now := meshtime.Now()
	r.Triggers = slices.DeleteFunc(r.Triggers, func(other trigger) bool { return other.ID == t.ID })
	if err := cmp.Or(r.Require(tr.gate, format.ScheduleControls), checkRunnable(ctx, tr.publisher, r)); err != nil {
		return err
	}
	if r.avoidsOverlap() && !r.Failing && isRecent(r.NotBefore.Add(-claimDuration), now) { // a tick is starting its execution
		return errPending
	}
	if t.AttemptAt, t.Execution = now, ""; r.Start != "" {
		t.Execution = r.tickOf(t).executionID()
	}
	r.Triggers = append(r.Triggers[max(0, len(r.Triggers)+1-wire.MaxScheduleTriggers):], *t)
	return nil
}

// record stores the result of an attempt at t. If that fails, the routers' deduplication still covers a repetition.
func (tr triggerer) record(ctx context.Context, name string, t *trigger) {
	_, _ = update(ctx, tr.bucket, name, func(r *record) (bool, error) {
		stored := r.triggerOf(t.ID)
		if stored == nil || stored.Published {
			return false, nil
		}
		if *stored = *t; t.Published {
			r.LastTrigger, r.HasSeenRun = t.ScheduleTrigger, scope.ExecutionOf(r.Queue) != ""
		}
		return true, nil
	})
}

// tickOf returns the run that t requests.
func (r *record) tickOf(t *trigger) Tick {
	tick := r.tick(t.At)
	tick.Trigger, tick.IsSalted = t.ID, true
	return tick
}
