package shard

import (
	"cmp"
	"context"
	"fmt"
	"unique"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/redact"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/followup"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Executions returns the executions of the open shard.
func (o *Handle) Executions() *execution.Table { return &o.shard.executions }

// HandleEmptied passes a wire.VerbEmptied hint to the shard.
func (o *Handle) HandleEmptied(m *nats.Msg) {
	o.send(funcEvent(func(sh *shard) { sh.executions.OnEmptied(string(m.Data)) }))
}

// Abandon durably records that a dead letter of the queue is about to be discarded.
func (o *Handle) Abandon(ctx context.Context, queueName string) error {
	if scope.ExecutionOf(queueName) == "" {
		return nil
	}
	return o.Commit(ctx, func() error {
		o.shard.executions.Abandon(queueName)
		return nil
	})
}

func (sh *shard) wireExecutions() {
	sh.executions = execution.Table{
		Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Stores: &sh.stores, Queues: &sh.queues,
		Shard: executionShard{sh}, Lease: sh.handle, SummaryBytes: sh.env.SummaryBytes / int64(sh.env.Leases.Total()),
		Joins: &sh.joins, Items: &sh.items, Signals: &sh.signals, EndJobs: &sh.endJobs, Room: &sh.room, History: &sh.history, Stager: &sh.stager, Reader: &sh.reader,
		Routes:   execution.RouteLimit{Max: int(cmp.Or(sh.env.Limits.Limits.ExecutionRoutes, limits.DefaultExecutionRoutes))},
		Services: execution.Services{Conn: sh.env.Conn, DepthSlots: sh.env.DepthSlots, ShardName: sh.handle.name, Targets: sh.env.HandoverTargets},
		Parser:   sh.env.Parser, Quota: sh.env, Users: sh.env.Users, ProgressOf: sh.tracker.ProgressOf,
	}
	sh.executions.Connect()
	sh.signals = signal.Table{Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Reader: &sh.reader, Quotas: &sh.admission, Executions: &sh.executions, Joins: &sh.joins}
	sh.onceKeys = staging.OnceKeys{Ledger: sh.ledger, Reader: &sh.reader}
	sh.emitter = followup.Emitter{
		Clock: &sh.clock, Ledger: sh.ledger, Queues: &sh.queues, Stager: &sh.stager, Executions: &sh.executions, Joins: &sh.joins,
		Pressure: &sh.pressure, Parser: sh.env.Parser,
	}
}

func (sh *shard) OnQueueCreated(name string) {
	sh.executions.Track(name)
	sh.controls.Pauses.Inherit(name)
}

// RankOf implements queue.Shard.
func (sh *shard) RankOf(name string) workers.Rank {
	r := sh.executions.ActiveRecord(scope.ExecutionOf(name))
	if r.StartDigest == "" {
		return workers.Rank{User: unique.Make(r.User)}
	}
	return workers.Rank{User: unique.Make(r.User), Started: r.Started}
}

// IsQueued implements queue.Shard.
func (sh *shard) IsQueued(name string) bool {
	id := scope.ExecutionOf(name)
	return sh.executions.ActiveRecord(id).StartDigest != "" && sh.executions.Attempts(id) == 0
}

// FirstWrite implements broker.Shard.
func (sh *shard) FirstWrite(name string) {
	q := sh.queues.Lookup(name)
	if q != nil && (len(q.Consumers) > 0 || q.Options.Defined) {
		sh.queues.Remote.UpdateDemand(q)
	}
}

func (sh *shard) OnBound(q *queue.Queue) { sh.remote.Migrator.ScheduleUnbinds(q) }

func (sh *shard) OnConsumerAttached(q *queue.Queue) {
	sh.bindings.OnConsumerAttached(q)
	sh.queues.Remote.ReviewIdle(q.Name)
}

func (sh *shard) OnConsumerDetached(q *queue.Queue) {
	sh.bindings.OnConsumerDetached(q)
	sh.executions.Touch(q.Name)
	if queue.RouteOf(q.Name) != "" { // otherwise an open execution would keep every route that ever had a worker
		sh.stager.DeleteIfUnused(q.Name)
	}
}

// CheckOpen returns an error unless the execution of r accepts it. It also records the parent of a handler's publish.
func (sh *shard) CheckOpen(r *publish.Request) error {
	if err := sh.executions.CheckOwner(scope.ExecutionOf(r.Route.Queue), r.Sender); err != nil {
		return err
	}
	if err := sh.executions.PassOnTo(r); err != nil {
		return err
	}
	if r.Late != nil {
		if r.Late.Kind == clientwire.LateInput {
			if err := sh.executions.CheckInput(r.Route.Queue); err != nil {
				return err
			}
		}
		return sh.late.Admit(r)
	}
	var from string
	if parent := sh.auditor.Running(r.Parent); parent != nil {
		from = parent.Queue.Name
		if id := scope.ExecutionOf(from); id != "" && id == scope.ExecutionOf(r.Route.Queue) {
			sh.joins.SetParent(&r.Message, parent)
			return sh.executions.CheckOpen(r.Route.Queue, from)
		}
	}
	return cmp.Or(sh.executions.CheckInput(r.Route.Queue), sh.executions.CheckOpen(r.Route.Queue, from))
}

func (sh *shard) OnStaged(r *publish.Request) {
	if r.Late != nil { // it does not run, so it neither resumes its execution nor needs queues on a broker
		return
	}
	if r.Message.Headers[message.HeaderEndJob] != nil {
		sh.jobEnds.NoteUse(r.Route.Queue)
	}
	var user string
	if sh.env.Limits.PerUser { // otherwise a publisher chooses its own name
		user = r.Message.Publisher
	}
	sh.executions.Published(r.Route.Queue, user, &r.Message)
	if r.Parent == "" {
		return
	}
	if parent := sh.auditor.Running(r.Parent); parent != nil {
		sh.executions.Link(parent.Queue.Name, r.Route.Queue)
		sh.pressure.Sent(sh.queues.Of(parent), r.Route.Queue, 1, r.Size)
	}
}

// ownerOf returns the router shard of a named queue if that is not this one, and "" for any other queue.
func (sh *shard) ownerOf(name string) string {
	if _, isNamed := scope.NamedQueue(name); isNamed {
		if index := shardmap.Index(name, sh.env.Leases.Total()); index != sh.handle.index {
			return shardmap.Name("router", index)
		}
	}
	return ""
}

// forwardEndJob reports whether e is an on_end job for another shard. If so, it starts e's handover, or
// deletes e's queue from this ledger once that is done.
func (sh *shard) forwardEndJob(e *ledger.Entry) bool {
	if e.Queue.OwnerState != nil {
		return false
	}
	owner := sh.ownerOf(e.Queue.Name)
	switch {
	case owner == "":
	case sh.ledger.Decide(e, owner, sh.ledger.Meta(e), nil):
		sh.ledger.CountWith(e.Queue, ledger.Moved)
	default:
		sh.ledger.DeleteQueue(e.Queue.Name)
	}
	return owner != ""
}

// executionShard implements execution.Shard.
type executionShard struct{ *shard }

func (sh executionShard) Call(ctx context.Context, f func(done func())) error {
	return sh.handle.Call(ctx, f)
}

func (sh executionShard) DeleteIfUnused(name string) { sh.stager.DeleteIfUnused(name) }

// Unload leaves the queue as a new owner of the shard would find it. It keeps one whose state is not all in the ledger.
func (sh executionShard) Unload(name string) {
	q := sh.queues.Lookup(name)
	if q == nil || q.Stored == nil || q.Stored.Live > 0 || !q.IsIdle() || q.HasOptions() || q.IsPaused() || q.Limiter.LimitsRate() || q.IsRemote() || sh.stores.IsOnRemote(name) {
		return
	}
	sh.remote.Forget(q)
	sh.pressure.Forget(q)
	sh.queues.Remove(q)
	sh.admission.Forget(q)
}

func (sh executionShard) WatchHandlers(id string) { sh.tracker.Watch(id) }

// Cancel also signals a running handler. A message whose retry decision or follow-ups are pending is discarded by
// the component that holds it.
func (sh executionShard) Cancel(e *broker.Entry, actor string) {
	sh.results.MarkAllUncertain()
	if w, token, canceled := sh.tracker.Cancel(e); canceled && w != nil {
		cancel := clientwire.CancelSignal{Shard: sh.handle.name, Token: token, MessageID: e.ID.String(), Actor: cmp.Or(actor, protocol.LocalUser)}
		_ = sh.env.PublishJSON(clientwire.WorkerSubject(w.ID, clientwire.VerbCancel), "", cancel) // the outcome is ignored anyway
	}
}

func (sh executionShard) CancelAbsent(id string) bool {
	const maxBatch = 4096
	absent := sh.ledger.RecordsOf(id, ledger.RecordAbsence)
	if len(absent) == 0 {
		absent = sh.ledger.RecordsOf(id, ledger.RecordPending)
	}
	for _, e := range absent[:min(len(absent), maxBatch)] {
		sh.results.CancelledWithExecution(e.Queue.Name, e.ID)
		sh.ledger.DeleteRecord(e)
	}
	return len(absent) > 0
}

func (sh executionShard) SetEnded(q *queue.Queue, ended bool) {
	if q.HasEnded() == ended {
		return
	}
	q.SetEnded(ended)
	sh.pressure.Forget(q)
	if !ended {
		sh.controls.Pauses.Forget(q.Name)
		sh.queues.Remote.UpdateDemand(q)
	}
}

func (sh executionShard) IsPaused(id string) bool { return sh.controls.Pauses.HasExecution(id) }

func (sh executionShard) ForgetPause(id string) {
	_ = sh.controls.Pauses.SetExecution(id, false, "") // a deletion cannot exceed the size limit
}

func (sh executionShard) HasUnstoredAcks(q *queue.Queue) bool { return sh.emitter.HasWaiting(q) }

func (sh executionShard) Obstacle(q *queue.Queue) string {
	if err := sh.emitter.Err(q); err != nil {
		return fmt.Sprintf("is stalled (%s): %s", wire.StallFollowUpsRefused, redact.Text(protocol.AsError(err).Message))
	}
	if q.IsFIFO() && sh.blocks.HasAny(q.Name) {
		return "has a FIFO group that is blocked by a dead letter: redrive, skip or discard the dead letter"
	}
	if stall := sh.stalls.Stall(q.Name); stall != nil {
		return fmt.Sprintf("is stalled (%s): check `waybill queue ls`", stall.Cause)
	}
	if s := q.Refusals().Status(); s != nil {
		return fmt.Sprintf("has messages that worker %s cannot decode (%s): run a worker of a compatible version", s.Worker, s.Error)
	}
	return ""
}
