package shard

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

const (
	// maxBacklogBytes is the number of uncommitted bytes at which a shard refuses publishes to the
	// destinations that caused the backlog.
	maxBacklogBytes = 64 << 20
	// backlogReserveBytes is the additional backlog that only other destinations may use.
	backlogReserveBytes = 8 << 20
)

const (
	confirmationTimeout = 3 * time.Second // limits the wait of a stopping shard for remote brokers
	confirmationPoll    = 5 * time.Millisecond
)

// accessTimeout limits the access checks of one validation, for which the registry waits one second.
const accessTimeout = 500 * time.Millisecond

// publishersTimeout limits how long a load report waits for one shard.
const publishersTimeout = 20 * time.Millisecond

const (
	maxReplyBytes = 16 << 20 // limit of the workers' replies that wait in a shard's event queue
	replyOverhead = 256      // approximate bytes of memory that a reply uses in addition to its size
)

var (
	errShardOverloaded = protocol.Errorf(protocol.CodeUnavailable, "the queue's shard is overloaded with %d MiB of pending writes: publish again later", maxBacklogBytes>>20)
	errStorageFull     = protocol.Errorf(protocol.CodeUnavailable, "NATS storage is full: free disk space, restart NATS if it does not recover, and publish again")
)

// Handle gives other goroutines access to a shard. It is safe for concurrent use.
type Handle struct {
	name          string
	index         int
	outcomePrefix string // starts the reply subject of each delivery
	replyPrefix   string // is unique to this Handle; see HandleReply
	opensDraining bool
	isPaused      bool // see ledger.Options.PausedUntil
	env           *Env
	shard         *shard
	catalog       *history.Catalog // of the preload, until the shard has opened
	running       *ledger.Running[event]
	started       atomic.Bool                           // running is set
	opened        chan struct{}                         // closed once running is set or opening has failed
	replyBytes    atomic.Int64                          // see throttleReplies
	publishers    atomic.Pointer[map[uint32]wire.Usage] // see LargestPublishers
}

// NewHandle returns the handle of a shard that is not open yet. If draining is set, the shard
// neither accepts publishes nor dispatches.
func NewHandle(env *Env, name string, index int, draining bool) *Handle {
	o := &Handle{
		name: name, index: index, outcomePrefix: clientwire.SubjectOutcome + name + ".", opensDraining: draining,
		replyPrefix: nuid.Next() + "-", env: env, opened: make(chan struct{}),
	}
	o.shard = &shard{env: env, handle: o}
	return o
}

// Open replays the shard's ledger and starts its goroutine. Before Open has succeeded, only Name,
// OutcomeSubject and HandleOutcome may be called.
func (o *Handle) Open(ctx context.Context, options ledger.Options) (err error) {
	defer close(o.opened)
	o.isPaused = options.PausedUntil != nil
	if options.Preload != nil {
		o.catalog, _ = options.Preload.OwnerState.(*history.Catalog)
	}
	o.running, err = ledger.Open[event](ctx, options, o.shard)
	o.started.Store(err == nil)
	return err
}

// Stop commits pending records and closes the ledger. If clean is set, it records a clean stop, so
// that the next owner can rely on the counters of remote queues and continue the rate limits.
func (o *Handle) Stop(ctx context.Context, clean bool) error {
	if clean {
		hasBrokers := o.env.Brokers.HasBrokers()
		if hasBrokers {
			o.awaitConfirmations(ctx)
		}
		o.send(funcEvent(func(sh *shard) {
			sh.queues.Rates.Save()
			sh.issuer.Stop()
			if hasBrokers {
				sh.remote.Stores.MarkStarted(sh.hasStarted)
				sh.remote.Accounts.Stop()
			}
		}))
	}
	return o.running.Stop(ctx)
}

// awaitConfirmations waits until the remote brokers have confirmed the shard's publishes. A publisher resends a message
// that has no reply, and the next owner would store it again.
func (o *Handle) awaitConfirmations(ctx context.Context) {
	limit := confirmationTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2) // the final commit needs the rest
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		isPending, err := queryShard(ctx, o, func(sh *shard) bool {
			sh.queues.Draining, sh.queues.RefusesPublishes = true, true
			return !sh.remote.Outbox.IsIdle() || sh.remote.Stores.HasPendingPublishes()
		})
		if err != nil || !isPending || !mesh.Sleep(ctx, confirmationPoll) {
			return
		}
	}
}

// Name returns the name of the shard's ledger.
func (o *Handle) Name() string { return o.name }

// OutcomeSubject returns the wildcard subject whose messages must be passed to HandleOutcome.
func (o *Handle) OutcomeSubject() string { return o.outcomePrefix + "*" }

// send sends an event to the shard. It returns false if the shard is not open.
func (o *Handle) send(e event) bool { return o.started.Load() && o.running.Send(e) }

// queryShard runs f on the shard's goroutine and returns its result.
func queryShard[R any](ctx context.Context, o *Handle, f func(sh *shard) R) (R, error) {
	return callShard(ctx, o, func(sh *shard, done func(R, error)) { done(f(sh), nil) })
}

// HandleOutcome passes a worker's reply to the shard. It blocks until Open has returned.
func (o *Handle) HandleOutcome(m *nats.Msg) {
	<-o.opened
	if o.running != nil {
		o.running.Send(m)
		o.throttleReplies(m)
	}
}

// throttleReplies counts a worker's reply that was sent to the shard. After every maxReplyBytes, it
// blocks until the shard has processed them or is closed. The shard's event queue has no limit, so a
// flood of replies must back up in the NATS subscription, which has one.
func (o *Handle) throttleReplies(m *nats.Msg) {
	if o.replyBytes.Add(int64(m.Size())+replyOverhead) < maxReplyBytes {
		return
	}
	_ = o.Exec(context.Background(), func() { o.replyBytes.Store(0) }) // fails only if the shard is closed
}

// Compact compacts the log by rewriting the live records below the sequence target.
func (o *Handle) Compact(target uint64) { o.running.Compact(target) }

// Done returns a channel that is closed when the shard has closed.
func (o *Handle) Done() <-chan struct{} { return o.running.Done() }

// Err returns the reason that the shard closed.
func (o *Handle) Err() error { return o.running.Err() }

// CommitErr returns the reason that the shard cannot commit, or nil.
func (o *Handle) CommitErr() error { return o.running.CommitErr() }

// Submit passes a copy of r to the shard, which replies to the publisher. It fails if the shard is
// paused, overloaded, out of storage or closed, and the caller must then reply.
func (o *Handle) Submit(r *publish.Request) error {
	if o.isPaused {
		return pause.ErrPaused
	}
	if o.running.Full() {
		return errStorageFull
	}
	if !o.reserve(r.Route, r.Size) {
		return errShardOverloaded
	}
	if !o.running.Send(&staging.Publication{Request: *r}) {
		o.shard.admission.Unreserve(r.Size)
		return publish.ErrShardMoving
	}
	return nil
}

// reserve adds a publish of size bytes to the shard's backlog. It returns false instead if the shard is
// overloaded.
func (o *Handle) reserve(to *publish.Route, size int64) bool {
	excess := int64(o.running.Backlog()) + o.shard.admission.Reserve(size) - maxBacklogBytes
	if excess > backlogReserveBytes || excess > 0 && o.shard.stager.IsHolding(to) {
		o.shard.admission.Unreserve(size)
		return false
	}
	return true
}

// RecordRejection records the producer's sequence number of a publish that was refused with err, so
// that the producer's next publish does not appear to be out of order.
//
// The record waits behind the destination's held publishes, so an overloaded shard drops it to bound its
// memory. A publish that names the missing number as its predecessor is then refused with UNAVAILABLE.
func (o *Handle) RecordRejection(to *publish.Route, stamp clientwire.PublishStamp, err error) {
	if !o.isPaused && o.reserve(to, 0) {
		o.running.Send(&staging.Publication{Route: to, Stamp: stamp, Rejection: err})
	}
}

// StorageFull reports whether the shard cannot commit because its storage is full.
func (o *Handle) StorageFull() bool { return o.running.Full() }

// Drain stops the shard from accepting publishes, dispatching, and consuming from brokers.
func (o *Handle) Drain() { o.send(funcEvent((*shard).drain)) }

// StopDeliveries is like Drain, but the shard still accepts publishes.
func (o *Handle) StopDeliveries() { o.send(funcEvent((*shard).stopDeliveries)) }

// Wake makes the shard run its timers.
func (o *Handle) Wake() { o.send(funcEvent(func(*shard) {})) }

// ApplyPlacement moves the shard's queues to the brokers that p assigns to them. It does nothing if
// the shard is paused, or already uses a newer placement (mapping of queues to brokers).
func (o *Handle) ApplyPlacement(p *brokerpool.Placement) {
	if !o.isPaused {
		o.send(funcEvent(func(sh *shard) { sh.remote.ApplyPlacement(p) }))
	}
}

// Load returns the messages and bytes in the shard's ledger, including publishes that are being
// committed.
func (o *Handle) Load() (messages, bytes int64) {
	return o.shard.admission.Load()
}

// Usage returns the memory and storage that the shard uses.
func (o *Handle) Usage() wire.Usage { return o.shard.admission.Usage.Usage() }

// LargestRuns returns the largest groups of the shard's runs. Their number keeps a load report within a NATS message.
func (o *Handle) LargestRuns() []wire.RunLoad {
	const maxGroups = 32
	all := slices.Clone(o.shard.admission.Usage.Runs())
	slices.SortFunc(all, func(a, b wire.RunLoad) int {
		return cmp.Compare(o.env.Limits.QuotaRatio(b.Total()), o.env.Limits.QuotaRatio(a.Total()))
	})
	return all[:min(len(all), maxGroups)]
}

// LargestPublishers returns the usage of the shard's largest publishers, or nil on a mesh without
// authentication. If the shard is busy, it returns the previous result instead of delaying a load report.
func (o *Handle) LargestPublishers() map[uint32]wire.Usage {
	if !o.env.Limits.PerUser {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), publishersTimeout)
	defer cancel()
	_ = o.Exec(ctx, func() { o.publishers.Store(new(o.shard.ledger.LargestAccounts(o.shard.clock.Wall))) }) // on failure, the previous result applies
	if latest := o.publishers.Load(); latest != nil {
		return *latest
	}
	return nil
}

// MustDrain reports whether the shard has a delivery that a restart would repeat or, if all is set, any unsettled
// delivery. It returns false if the shard is closed or ctx has ended.
func (o *Handle) MustDrain(ctx context.Context, all bool) bool {
	must, err := queryShard(ctx, o, func(sh *shard) bool { return all && sh.tracker.UnsettledCount() > 0 || sh.tracker.WouldRepeat() })
	return must && err == nil
}

// SyncConsumers replaces w's consumers in the shard with those in subs. frameSubject receives
// batched deliveries, and is empty if the worker accepts none.
func (o *Handle) SyncConsumers(w *workers.Worker, frameSubject string, subs []wire.Subscription) {
	o.send(funcEvent(func(sh *shard) { sh.consumers.Sync(w, frameSubject, subs) }))
}

// SyncJobWorker replaces the set of functions for which a worker receives jobs.
func (o *Handle) SyncJobWorker(w workers.JobWorker) {
	o.send(funcEvent(func(sh *shard) { sh.jobs.SyncWorker(w) }))
}

// SyncRouteWorker replaces a worker's subscriptions to all executions.
func (o *Handle) SyncRouteWorker(w workers.RouteWorker) {
	o.send(funcEvent(func(sh *shard) { sh.queues.Routes.SyncWorker(w) }))
}

// RegistryLoaded records that all registered workers and all definitions have been passed to the shard.
func (o *Handle) RegistryLoaded() {
	o.send(funcEvent(func(sh *shard) { sh.queues.MarkRegistryLoaded() }))
}

// WorkerReconnected makes the shard look for deliveries to w that were lost with a connection.
func (o *Handle) WorkerReconnected(w *workers.Worker) {
	o.send(funcEvent(func(sh *shard) { sh.auditor.AuditAfterReconnect(w) }))
}

// WorkerLost fails the in-flight deliveries of a worker that has deregistered or timed out.
func (o *Handle) WorkerLost(w *workers.Worker) {
	o.send(funcEvent(func(sh *shard) { sh.tracker.HandleWorkerLost(w) }))
}

// ApplyDefinition applies the definition of a job queue. If d is nil, the queue keeps its jobs but
// delivers none.
func (o *Handle) ApplyDefinition(name string, d *protocol.QueueOptions) {
	o.send(funcEvent(func(sh *shard) { sh.jobs.ApplyDefinition(name, d) }))
}

// ApplyDeclarations replaces the stages and fences with those of a configuration revision.
func (o *Handle) ApplyDeclarations(all *wire.DefinitionsPage) {
	o.send(funcEvent(func(sh *shard) {
		sh.queues.Stages.Replace(all.Stages)
		sh.queues.Fences.Replace(all.Fenced, all.Revision)
	}))
}

// AwaitDefinitions returns once the shard has applied and committed the named queues and stages of a revision.
func (o *Handle) AwaitDefinitions(ctx context.Context, q wire.ConfigChanged) (protocol.Empty, error) {
	if err := o.env.Definitions.Await(ctx, o.index, q.Revision); err != nil {
		return protocol.Empty{}, err
	}
	return protocol.Empty{}, o.Commit(ctx, func() error { return o.shard.queues.Fences.CheckIdle() })
}

// SettingsChanged applies the current mesh settings to future deliveries.
func (o *Handle) SettingsChanged() {
	o.send(funcEvent(func(sh *shard) { sh.consumers.ApplySettings() }))
}

// SyncWorker applies a worker record from the registry. It replies once the shard has applied the
// record and persisted the worker's bindings.
func (o *Handle) SyncWorker(m *nats.Msg) {
	var changed wire.WorkerChanged
	if err := json.Unmarshal(m.Data, &changed); err != nil || changed.Worker.ID == "" {
		o.env.respond(m.Reply, protocol.Errorf(protocol.CodeInvalidArgs, "invalid worker record: %v", err))
		return
	}
	reply := m.Reply
	done := func(err error) { o.env.respond(reply, err) }
	queues := make(map[string]bool, len(changed.Worker.Subscriptions))
	for i := range changed.Worker.Subscriptions {
		queues[changed.Worker.Subscriptions[i].Queue] = true
	}
	if !o.env.Workers.Sync(o.index, &changed) || !o.send(funcEvent(func(sh *shard) { sh.bindings.Waiters.AfterBound(queues, done) })) {
		done(publish.ErrShardMoving)
	}
}

// Define applies a change to a named queue's definition and replies once the shard has
// applied it.
func (o *Handle) Define(ctx context.Context, q wire.ShardDefineRequest) (wire.ShardDefineReply, error) {
	if err := scope.CheckQueue(q.Queue); err != nil {
		return wire.ShardDefineReply{}, err
	}
	if q.Options != nil {
		if err := q.Options.Validate(protocol.KindWork); err != nil {
			return wire.ShardDefineReply{}, err
		}
	}
	var discarded int64
	if q.Purge && !q.Check {
		var err error
		if discarded, err = o.readJobsWithEnds(ctx, scope.JobsQueue(q.Queue)); err != nil {
			return wire.ShardDefineReply{}, err
		}
	}
	if !q.Check {
		o.env.Definitions.Apply(q.Queue, q.Options, q.Revision)
	}
	if q.DefinesOrder {
		o.send(funcEvent(func(sh *shard) { sh.queues.Drains.End(sh.queues.GetOrTemporary(scope.JobsQueue(q.Queue))) }))
	}
	if q.Options == nil {
		if err := o.awaitTransfer(ctx, scope.JobsQueue(q.Queue)); err != nil {
			return wire.ShardDefineReply{}, err
		}
	}
	reply, err := o.countOrPurgeJobs(ctx, &q)
	if reply.Discarded += discarded; err == nil {
		err = o.countOrPurgeRemoteJobs(ctx, &q, &reply)
	}
	if err == nil && q.Options == nil && !q.Check && q.Queue != protocol.DefaultQueue { // the default queue outlives its definition
		err = o.Exec(ctx, func() {
			o.shard.controls.Pauses.Forget(scope.JobsQueue(q.Queue))
			o.shard.jobEnds.Forget(scope.JobsQueue(q.Queue))
		})
	}
	return reply, err
}

// SetOptions applies the options of a route or an observer's queue. It returns once they are committed.
func (o *Handle) SetOptions(ctx context.Context, q wire.SetOptionsRequest) (protocol.Empty, error) {
	return protocol.Empty{}, o.Commit(ctx, func() error {
		o.shard.queues.SetOptions(q.Queue, q.Options)
		return nil
	})
}

// Revalidate reports which of a worker's deliveries are still assigned to it. The worker must
// belong to the requesting user.
func (o *Handle) Revalidate(ctx context.Context, r clientwire.RevalidateRequest) (clientwire.RevalidateReply, error) {
	var err error
	if r.WorkerID, err = access.WorkerID(mesh.UserOf(ctx), r.WorkerID); err != nil {
		return clientwire.RevalidateReply{}, err
	}
	return queryShard(ctx, o, func(sh *shard) clientwire.RevalidateReply { return sh.revalidator.Revalidate(r) })
}

// Kinds of asynchronous request. All replies, including "no responders", arrive on one
// subscription. Their subjects have the form <inbox>.<kind>.<shard>.<detail>, where
// the detail is the handle's replyPrefix and a request id.
const (
	replyKindActions     = "actions"
	replyKindDeadLetters = "dlq-exists"
	replyKindPermits     = "permits"
)

// HandleReply passes a reply to the component of the shard that sent the request. It ignores the
// replies to an earlier Handle of the shard, which used the same request ids.
func (o *Handle) HandleReply(kind, detail string, m *nats.Msg) {
	id, isOwn := strings.CutPrefix(detail, o.replyPrefix)
	switch requestID, err := strconv.ParseUint(id, 10, 64); {
	case !isOwn, err != nil:
	case kind == replyKindActions:
		o.send(funcEvent(func(sh *shard) { sh.decider.HandleReply(requestID, m) }))
	case kind == replyKindDeadLetters:
		o.send(funcEvent(func(sh *shard) { sh.blocks.HandleReply(requestID, m) }))
	case kind == replyKindPermits:
		o.handleGrant(m)
	}
}

// HandleReport passes a worker's in-flight report, or "no responders", to the shard.
func (o *Handle) HandleReport(r workers.Reply, m *nats.Msg) {
	o.send(funcEvent(func(sh *shard) {
		// The worker chooses the subject of its reply, so the time of the request may be forged.
		sh.recovery.HandleReport(r.Worker, min(r.Requested, sh.clock.Now), m)
	}))
	o.throttleReplies(m)
}

// Configure applies the mesh settings. It returns once the shard uses them and the mapping of
// queues to brokers that they refer to.
func (o *Handle) Configure(ctx context.Context, settings wire.Settings) (protocol.Empty, error) {
	o.env.Settings.Apply(&settings)
	if err := o.env.Brokers.Sync(ctx, settings.PlacementRevision); err != nil {
		return protocol.Empty{}, err
	}
	return callShard(ctx, o, func(sh *shard, done func(protocol.Empty, error)) {
		sh.remote.ApplyPlacement(o.env.Brokers.Current())
		sh.bindings.Waiters.AfterCommit(func(err error) { done(protocol.Empty{}, err) })
	})
}

// Validate checks that the broker of each subscription's queue supports the requested
// options and permits its consumption, and that its execution has room for the route and is the user's.
// If q.Effective is set, it returns the effective policies instead.
func (o *Handle) Validate(ctx context.Context, q wire.ValidateRequest) (wire.ValidateReply, error) {
	user, err := o.env.Users.Get(ctx, mesh.UserOf(ctx))
	if err != nil {
		return wire.ValidateReply{}, err
	}
	brokers := make(map[string]*brokerpool.Broker) // by queue
	reply, err := callShard(ctx, o, func(sh *shard, done func(wire.ValidateReply, error)) {
		var names []string
		for i := 0; i < len(q.Subscriptions) && !q.Effective; i++ {
			names = append(names, q.Subscriptions[i].Queue)
			if r := sh.queues.GetOrTemporary(q.Subscriptions[i].Queue).Remote(); r != nil {
				brokers[q.Subscriptions[i].Queue] = brokerpool.Of(r)
			}
		}
		reply, err := sh.inspector.Validate(q)
		done(reply, cmp.Or(err, sh.executions.Routes.Check(user, names)))
	})
	if err != nil {
		return reply, err
	}
	ctx, cancel := context.WithTimeout(ctx, accessTimeout)
	defer cancel()
	for name, b := range brokers {
		if err := b.CheckAccess(ctx, name); err != nil {
			return reply, err
		}
	}
	return reply, nil
}

// callResult is the value and error of an operation on the shard's goroutine.
type callResult[R any] struct {
	value R
	err   error
}

// callShard runs start on the shard's goroutine and waits until start, or a later event, calls
// done.
func callShard[R any](ctx context.Context, o *Handle, start func(sh *shard, done func(R, error))) (R, error) {
	var zero R
	results := make(chan callResult[R], 1)
	if !o.send(funcEvent(func(sh *shard) { start(sh, func(value R, err error) { results <- callResult[R]{value, err} }) })) {
		return zero, publish.ErrShardMoving
	}
	select {
	case r := <-results:
		return r.value, r.err
	case <-o.running.Done():
		return zero, publish.ErrShardMoving
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}
