package dlq

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/task"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// maxTaskActor leaves room for the task's ID in the actor of a message's history.
const maxTaskActor = 100

// deadLetterTasks implements task.Kind for redrives and discards.
type deadLetterTasks struct{ s *Service }

// starter returns the handler that starts tasks of the given kind.
func (k deadLetterTasks) starter(kind string) func(context.Context, wire.TaskStartRequest) (wire.Task, error) {
	return func(ctx context.Context, q wire.TaskStartRequest) (wire.Task, error) {
		if err := checkTaskStart(kind, &q); err != nil {
			return wire.Task{}, err
		}
		if len(q.Selector.Labels) > 0 { // an older instance would continue the task without that condition
			if err := k.s.host.Require(format.Labels); err != nil {
				return wire.Task{}, err
			}
		}
		r := task.Record{Task: wire.Task{Kind: kind, Selector: q.Selector, Limit: q.Limit, Rate: q.Rate, Actor: q.Actor}}
		if kind == wire.TaskRedrive {
			r.Task.MaxFailedPercent = cmp.Or(q.MaxFailedPercent, wire.DefaultMaxFailedPercent)
		}
		selected, err := k.boundsFor(ctx, kind, &q)
		if err == nil {
			err = k.s.checkOrder(ctx, kind, q.Selector)
		}
		if err != nil {
			return wire.Task{}, err
		}
		r.Cursor, r.Task.Total = selected.Cursor, selected.Total
		if q.Limit > 0 {
			r.Task.Total = min(r.Task.Total, q.Limit)
		}
		if q.Snapshot != "" {
			r.Task.CountedAt = selected.At
		}
		if q.DryRun {
			r.Task.Refused = selected.Skipped
		}
		if q.DryRun && k.s.host.Require(format.Snapshots) == nil {
			if r.Task.Snapshot, err = k.snapshotOf(ctx, kind, &q, selected); err != nil {
				return wire.Task{}, err
			}
		}
		return k.s.startTask(ctx, &r, q.DryRun)
	}
}

// startTask stores and starts a task. For a dry run, it returns the task as completed instead.
func (s *Service) startTask(ctx context.Context, r *task.Record, dryRun bool) (wire.Task, error) {
	if dryRun {
		now := meshtime.Now()
		r.Task.State, r.Task.CreatedAt, r.Task.UpdatedAt = wire.TaskCompleted, now, now
		return r.Task, nil
	}
	r.Task.ID, r.Trace = task.NewID(), tracing.Headers{}
	tracing.Inject(ctx, r.Trace)
	return forward(s.tasks, s.tasks.add)(ctx, *r)
}

func checkTaskStart(kind string, q *wire.TaskStartRequest) error {
	selector, err := triage.Compile(q.Selector)
	switch {
	case err != nil:
		return err
	case selector.MatchesAll() && !q.All:
		return protocol.Errorf(protocol.CodeInvalidArgs, "nothing selected to %s: set a field of selector, or set all to select every dead letter", kind)
	case kind != wire.TaskRedrive && q.MaxFailedPercent != 0:
		return protocol.Errorf(protocol.CodeInvalidArgs, "discarded messages cannot fail again: omit max_failed_percent")
	default:
		return cmp.Or(shardhost.CheckActorWithin(q.Actor, maxTaskActor), task.CheckSettings(q.Limit, q.Rate, q.MaxFailedPercent))
	}
}

// firstCursor returns a cursor that covers only the dead letters that the DLQ shards hold now. It does
// not depend on clocks, because a shard's keys increase in the order of arrival.
func (k deadLetterTasks) firstCursor(ctx context.Context, selector wire.DLQSelector) (string, error) {
	if err := selector.Applications.Check(); err != nil {
		return "", err
	}
	return k.s.sources(selector).Cursor(func(source triage.Source) (string, error) {
		if shard, ok := source.(shardSource); ok {
			return shard.bounds(ctx, selector)
		}
		return "", nil
	})
}

// count returns the totals of the dead letters that q selects, or UNAVAILABLE if a shard or broker
// that may hold some does not reply.
func (k deadLetterTasks) count(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	q.Limit = 1
	reply, err := triage.CollectCauses(ctx, q, k.s.causes)
	return reply, cmp.Or(err, shardhost.BrokersUnavailableError(reply.UnavailableBrokers))
}

// Step redrives or discards one batch.
func (k deadLetterTasks) Step(ctx context.Context, t *wire.Task, cursor string, limit int) (task.Result, error) {
	ctx, span := k.s.tracer.StartAdmin(ctx, t.Kind)
	reply, err := k.s.apply(ctx, wire.DLQApplyRequest{
		Action: t.Kind, Selector: t.Selector, After: cursor, Limit: limit, Actor: triage.TaskActor(t.Actor, t.ID), FailedBefore: cmp.Or(t.CountedAt, t.CreatedAt),
	})
	if len(reply.UnavailableBrokers) > 0 { // a task waits for the broker and repeats the batch
		reply, err = wire.DLQApplyReply{}, shardhost.BrokersUnavailableError(reply.UnavailableBrokers)
	}
	tracing.EndAdmin(span, reply.Count, err)
	code := protocol.CodeOf(err)
	isRefused := code == protocol.CodeUnavailable || code == protocol.CodeQuotaExceeded || code == protocol.CodePayloadTooLarge
	return task.Result{Count: reply.Count, Refused: reply.Refused, Next: reply.Next, Exact: isRefused}, err
}

// Check counts the dead letters that t has redriven and that have failed again.
func (k deadLetterTasks) Check(ctx context.Context, t *wire.Task) (int64, error) {
	s := &t.Selector
	failed := wire.DLQSelector{MessageIDs: s.MessageIDs, Queue: s.Queue, Topic: s.Topic, Execution: s.Execution, Applications: s.Applications, Since: t.CreatedAt, Task: t.ID}
	reply, err := k.count(ctx, wire.DLQCausesRequest{Selector: failed})
	return reply.Total, err
}
