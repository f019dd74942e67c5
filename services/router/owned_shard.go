package router

import (
	"cmp"
	"context"
	"errors"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/admin/control"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokeradmin"
	"github.com/waybill-mq/waybill/services/router/internal/shard"
)

// ownedShard is a shard that this router owns, with its subscriptions.
type ownedShard struct {
	*shard.Handle

	host                *host
	requests, publishes shardhost.Endpoints
}

// open opens the shard's ledger (its message log) and subscribes to the shard's subjects. It
// subscribes to delivery outcomes first, so that outcomes that arrive while the log is replayed are
// not lost.
func (o *ownedShard) open(ctx context.Context, index int) error {
	o.requests = shardhost.Endpoints{Service: o.host.mesh, Leases: o.host.env.Leases, Shard: o.Name()}
	o.publishes = o.requests
	o.requests.Raw("outcome", o.OutcomeSubject(), o.HandleOutcome)
	options := o.host.ledger
	leases := o.host.env.Leases
	options.Name, options.Stream, options.Throttle = o.Name(), leases.Stream(o.Name()), leases.Throttle(o.Name())
	options.SweepTrigger, options.Preload = leases.SweepTrigger(o.Name()), leases.TakePreload(ctx, o.Name())
	options.PausedUntil = o.host.pause.Until()
	if err := o.Open(ctx, options); err != nil {
		o.drain(ctx, &o.publishes, &o.requests)
		return err
	}
	if err := o.serve(index); err != nil {
		o.drain(ctx, &o.publishes, &o.requests)
		return errors.Join(err, o.Handle.Stop(ctx, false))
	}
	return nil
}

// serve subscribes to the publishes and requests that are addressed to the shard's owner.
func (o *ownedShard) serve(index int) error {
	for _, e := range o.host.ingress.ShardEndpoints(index, o) {
		o.publishes.Raw(e.Name, e.Subject, e.Handle)
	}
	remote := &brokeradmin.Messages{Shard: o, Tracer: o.host.env.Tracer, Brokers: o.host.env.Brokers, Conn: o.host.env.Conn}
	writes := &brokeradmin.DeadLetterWrites{Messages: remote, Shard: o, PayloadLimit: o.host.ingress.PayloadLimit()}
	triage := &brokeradmin.Triage{Messages: remote, Done: o.Done()}
	probe := o.host.ingress.ProbeEndpoint(index)
	controls := o.Controls()
	e := &o.requests
	e.Raw("sync-worker", wire.OwnerSubject(o.Name(), wire.VerbSyncWorker), o.SyncWorker)
	shardhost.ServeVerb(e, wire.VerbConfigure, pause.Guard(&o.host.pause, o.Configure))
	shardhost.ServeVerb(e, wire.VerbExecution, o.Executions().Handle)
	shardhost.ServeVerb(e, wire.VerbStoredStart, o.Executions().StoredStart)
	shardhost.ServeVerb(e, wire.VerbPrune, o.Prune)
	e.Raw("emptied", wire.OwnerSubject(o.Name(), wire.VerbEmptied), o.HandleEmptied)
	e.Raw("discarded", wire.OwnerSubject(o.Name(), wire.VerbDiscarded), o.HandleDiscarded)
	e.Raw("permits", wire.OwnerSubject(o.Name(), wire.VerbPermits), o.HandleDemand)
	e.Raw(wire.VerbConcurrencyReport, wire.OwnerSubject(o.Name(), wire.VerbConcurrencyReport), o.HandleConcurrencyReport)
	e.Raw(wire.VerbConcurrencyGrant, wire.OwnerSubject(o.Name(), wire.VerbConcurrencyGrant), o.HandleConcurrencyGrant)
	shardhost.ServeVerb(e, wire.VerbDeleteQueue, o.DeleteQueue)
	shardhost.ServeVerb(e, wire.VerbExpire, o.ExpireSubscriber)
	shardhost.ServeVerb(e, wire.VerbDefine, o.Define)
	shardhost.ServeVerb(e, wire.VerbSetOptions, o.SetOptions)
	shardhost.ServeVerb(e, wire.VerbAwaitDefinitions, o.AwaitDefinitions)
	shardhost.ServeVerb(e, wire.VerbAudit, o.Audit)
	shardhost.ServeVerb(e, wire.VerbAcceptLoss, pause.Guard(&o.host.pause, o.AcceptLoss))
	shardhost.ServeVerb(e, wire.VerbEntry, o.EntryState)
	shardhost.ServeVerb(e, result.VerbStatus, o.Finder().Status)
	shardhost.ServeVerb(e, join.VerbResults, o.Joins().Page)
	shardhost.ServeVerb(e, shardhost.VerbDLQAdmit, writes.Admit)
	shardhost.ServeVerb(e, shardhost.VerbDLQExpire, writes.Expire)
	shardhost.ServeVerb(e, shardhost.VerbDLQSearch, triage.Search)
	shardhost.ServeVerb(e, shardhost.VerbDLQCauses, triage.Causes)
	shardhost.ServeVerb(e, shardhost.VerbDLQApply, triage.Apply)
	shardhost.ServeVerb(e, shardhost.VerbDLQFIFOQueues, triage.FIFOQueues)
	shardhost.ServeVerb(e, wire.VerbDelayedCount, remote.CountDelayed)
	shardhost.ServeVerb(e, wire.VerbDelayedPurge, remote.PurgeDelayed)
	shardhost.ServeVerb(e, wire.VerbBrokerHistory, remote.History)
	shardhost.ServeVerb(e, shardhost.VerbPausedList, o.ListPaused)
	shardhost.ServeVerb(e, shardhost.VerbPausedOp, o.ApplyToPaused)
	shardhost.ServeVerb(e, control.VerbPause, controls.Pauses.Pause)
	shardhost.ServeVerb(e, control.VerbResume, controls.Pauses.Resume)
	shardhost.ServeVerb(e, control.VerbPeek, controls.Peeker.Peek)
	shardhost.ServeVerb(e, control.VerbRunning, controls.Running.List)
	shardhost.ServeVerb(e, control.VerbPurge, controls.Purger.Purge)
	shardhost.ServeVerb(e, control.VerbCancel, controls.Canceler.Cancel)
	shardhost.ServeVerb(e, wire.VerbValidate, o.Validate)
	e.Add(mesh.Serve(o.host.mesh, "revalidate-"+o.Name(), clientwire.SubjectRevalidate+o.Name(), o.Revalidate))
	e.Raw(probe.Name, probe.Subject, probe.Handle)
	return cmp.Or(e.Err, o.publishes.Err)
}

// drain ends subscriptions of the shard.
func (o *ownedShard) drain(ctx context.Context, all ...*shardhost.Endpoints) {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	for _, e := range all {
		if err := e.Drain(ctx); err != nil {
			o.host.env.Log.Debug("failed to drain shard subscriptions", "shard", o.Name(), "error", err)
		}
	}
}

// Stop commits pending ledger records and releases the shard. In-flight deliveries continue, and
// the next owner receives their outcomes. Stop flushes the connection, so all deliveries are sent
// before the next owner asks the workers which deliveries they are running.
func (o *ownedShard) Stop(ctx context.Context) error {
	o.drain(ctx, &o.publishes) // while the ledger is open, so that buffered publishes get a reply and none also reaches the next owner
	err := o.Handle.Stop(ctx, o.host.ledger.Conn.IsConnected())
	if !o.host.env.Conn.IsConnected() {
		return err
	}
	return errors.Join(err, o.host.mesh.Flush(ctx))
}
