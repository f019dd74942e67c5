package schedules

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// errTaken reports that another application has an execution with the id of a tick.
var errTaken = errors.New("the execution id of the tick is taken")

// executionID returns the id of the execution that t starts. A salted id has a hash of the same length in place of the time.
func (t Tick) executionID() string {
	id := t.Spec.ExecutionID(t.Time)
	if !t.IsSalted {
		return id
	}
	prefix, tick, _ := strings.CutLast(id, "-")
	_, hash, _ := strings.CutLast(dedupID(t), "/")
	return prefix + "-" + hash[:len(tick)]
}

// checkTaken returns errTaken if a start was refused because another application has t's id, and otherwise the cause. The
// application shop can use the ids of shop-admin, for example, while no user's restriction reserves them. An execution
// of the schedule's own application does not count, because an earlier attempt at the tick may have started it.
func (r *Runner) checkTaken(ctx context.Context, t Tick, cause error) error {
	code := protocol.CodeOf(cause)
	if code != protocol.CodeConflict && code != protocol.CodeForbidden || t.Spec.Start == "" || t.IsSalted || !r.Gate.Allows(format.SaltedTicks) {
		return cause
	}
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	switch status, err := r.publisher.Status(ctx, t.executionID()); {
	case err != nil:
		return err
	case status.State != "" && status.Application != scope.ApplicationOf(t.Spec.Start):
		return errTaken
	default:
		return cause
	}
}

// saltIDs makes the claimed tick and all later ones use salted ids, and releases the claim. The change is stored before
// the next attempt, so that no registry starts the tick under the other id after the foreign execution has expired.
func (r *Runner) saltIDs(ctx context.Context, rec *record, tick time.Time) error {
	if err := rec.Require(r.Gate, format.SaltedTicks); err != nil {
		return err
	}
	r.log.Warn("another application has taken the execution id of a tick; the schedule now uses unpredictable ids", "schedule", rec.Name, "execution", rec.ExecutionID(tick))
	rec.SaltedFrom, rec.NotBefore = tick, time.Time{}
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	return save(ctx, r.bucket, rec)
}
