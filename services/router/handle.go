package router

import (
	"context"
	"encoding/json"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// shardHandle gives other goroutines access to a shard. It is safe for concurrent use.
type shardHandle struct {
	name    string
	index   int
	env     *shardEnv
	shard   *shard
	running *ledger.Running[event]
	started atomic.Bool   // running is set
	opened  chan struct{} // closed once running is set or opening has failed
}

// newShardHandle returns the handle of a shard that is not open yet. If draining is set, the shard
// neither accepts publishes nor dispatches.
func newShardHandle(env *shardEnv, name string, index int, draining bool) *shardHandle {
	o := &shardHandle{name: name, index: index, env: env, opened: make(chan struct{})}
	o.shard = newShard(o, draining)
	return o
}

// Open replays the shard's ledger and starts its goroutine. Before Open has succeeded, only Name,
// OutcomeSubject and HandleOutcome may be called.
func (o *shardHandle) Open(ctx context.Context, options ledger.Options) (err error) {
	defer close(o.opened)
	o.running, err = ledger.Open[event](ctx, options, o.shard)
	o.started.Store(err == nil)
	return err
}

// Stop commits staged records and closes the ledger. If clean is set, the next owner can rely on the
// counters of remote queues.
func (o *shardHandle) Stop(ctx context.Context, clean bool) error {
	if clean {
		o.send(funcEvent(func(sh *shard) { sh.accounts.stopping = true }))
	}
	return o.running.Stop(ctx)
}

// Name returns the name of the shard's ledger.
func (o *shardHandle) Name() string { return o.name }

// OutcomeSubject returns the wildcard subject whose messages must be passed to HandleOutcome.
func (o *shardHandle) OutcomeSubject() string { return o.shard.outcomePrefix + "*" }

// send sends an event to the shard. It returns false if the shard is not open.
func (o *shardHandle) send(e event) bool { return o.started.Load() && o.running.Send(e) }

// queryShard runs f on the shard's goroutine and returns its result.
func queryShard[R any](ctx context.Context, o *shardHandle, f func(sh *shard) R) (R, error) {
	var zero R
	results := make(chan R, 1)
	if !o.running.Send(funcEvent(func(sh *shard) { results <- f(sh) })) {
		return zero, publish.ErrShardMoving
	}
	select {
	case r := <-results:
		return r, nil
	case <-o.running.Done():
		return zero, publish.ErrShardMoving
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}

// HandleOutcome passes a worker's reply to the shard. It blocks until Open has returned.
func (o *shardHandle) HandleOutcome(m *nats.Msg) {
	<-o.opened
	if o.running != nil {
		o.running.Send((*outcomeEvent)(m))
	}
}

// Compact compacts the log by rewriting the live records below the sequence target.
func (o *shardHandle) Compact(target uint64) { o.running.Compact(target) }

// Done returns a channel that is closed when the shard has closed.
func (o *shardHandle) Done() <-chan struct{} { return o.running.Done() }

// Err returns the reason that the shard closed.
func (o *shardHandle) Err() error { return o.running.Err() }

// CommitErr returns the reason that the shard cannot commit, or nil.
func (o *shardHandle) CommitErr() error { return o.running.CommitErr() }

// Submit implements ingress.Shard. It fails if the shard is overloaded, out of storage or closed.
func (o *shardHandle) Submit(r *publish.Request) error {
	if o.running.Full() {
		return errStorageFull
	}
	size := r.Size + publicationOverhead
	if int64(o.running.Backlog())+o.shard.queuedBytes.Add(size) > maxBacklogBytes {
		o.shard.queuedBytes.Add(-size)
		return errShardOverloaded
	}
	if !o.running.Send(&publication{Request: *r}) {
		o.shard.queuedBytes.Add(-size)
		return publish.ErrShardMoving
	}
	return nil
}

// RecordRejection implements ingress.Shard.
func (o *shardHandle) RecordRejection(to *publish.Route, stamp protocol.PublishStamp, err error) {
	o.shard.queuedBytes.Add(publicationOverhead)
	o.running.Send(&publication{Request: publish.Request{Route: to, Stamp: stamp, Rejection: err}})
}

// StorageFull implements ingress.Shard.
func (o *shardHandle) StorageFull() bool { return o.running.Full() }

// Drain stops the shard from accepting publishes, dispatching, and consuming from brokers.
func (o *shardHandle) Drain() { o.send(funcEvent((*shard).drain)) }

// Wake makes the shard run its timers.
func (o *shardHandle) Wake() { o.send(funcEvent(func(*shard) {})) }

// ApplyPlacement moves the shard's queues to the brokers of p, unless it has a newer placement.
func (o *shardHandle) ApplyPlacement(p *brokerpool.Placement) {
	o.send(funcEvent(func(sh *shard) { sh.applyPlacement(p) }))
}

// Load returns the messages and bytes in the shard's ledger, including staged publishes.
func (o *shardHandle) Load() (messages, bytes int64) {
	return o.shard.liveEntries.Load(), o.shard.liveBytes.Load()
}

// Usage returns the memory and storage that the shard uses.
func (o *shardHandle) Usage() protocol.Usage { return o.shard.usage.Usage() }

// Unsettled returns the number of in-flight deliveries plus the failed ones whose retry action is not
// committed.
func (o *shardHandle) Unsettled() int64 { return o.shard.inFlight.Load() + o.shard.unrecorded.Load() }

// SyncConsumers implements workers.Shard.
func (o *shardHandle) SyncConsumers(w *workers.Worker, frameSubject string, subs []protocol.Subscription) {
	o.send(funcEvent(func(sh *shard) { sh.syncConsumers(w, frameSubject, subs) }))
}

// SyncJobWorker implements workers.Shard.
func (o *shardHandle) SyncJobWorker(w workers.JobWorker) {
	o.send(funcEvent(func(sh *shard) { sh.syncJobWorker(w) }))
}

// WorkersLoaded implements workers.Shard.
func (o *shardHandle) WorkersLoaded() { o.send(funcEvent((*shard).onWorkersLoaded)) }

// WorkerLost implements workers.Shard.
func (o *shardHandle) WorkerLost(w *workers.Worker) {
	o.send(funcEvent(func(sh *shard) { sh.handleWorkerLost(w) }))
}

// ApplyDefinition implements workers.Shard.
func (o *shardHandle) ApplyDefinition(name string, d *protocol.QueueDefinition) {
	o.send(funcEvent(func(sh *shard) { sh.applyDefinition(name, d) }))
}

// SettingsChanged implements workers.Shard.
func (o *shardHandle) SettingsChanged() { o.send(funcEvent((*shard).applySettings)) }

// SyncWorker applies a worker record from the registry. It replies once the shard has applied the
// record and persisted the worker's bindings.
func (o *shardHandle) SyncWorker(m *nats.Msg) {
	var changed protocol.WorkerChanged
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
	waiter := bindingWaiter{matches: func(q *queue) bool { return queues[q.name] }, reportUnavailable: true, done: done}
	if !o.env.workers.Sync(o.index, &changed) || !o.send(funcEvent(func(sh *shard) { sh.bindings.addWaiter(waiter) })) {
		done(publish.ErrShardMoving)
	}
}

// Define applies a change to a named queue's definition and replies once the shard has
// applied it.
func (o *shardHandle) Define(ctx context.Context, q protocol.ShardDefineRequest) (protocol.ShardDefineReply, error) {
	if err := scope.CheckQueue(q.Queue); err != nil {
		return protocol.ShardDefineReply{}, err
	}
	if q.Config != nil {
		if err := q.Config.Validate(); err != nil {
			return protocol.ShardDefineReply{}, err
		}
	}
	if !q.Check {
		o.env.definitions.Apply(q.Queue, q.Config, q.Revision)
	}
	reply, err := queryShard(ctx, o, func(sh *shard) protocol.ShardDefineReply { return sh.countOrPurgeJobs(&q) })
	if err == nil {
		err = o.countOrPurgeRemoteJobs(ctx, &q, &reply)
	}
	return reply, err
}

// Revalidate reports which of a worker's deliveries are still assigned to it.
func (o *shardHandle) Revalidate(ctx context.Context, r protocol.RevalidateRequest) (protocol.RevalidateReply, error) {
	return queryShard(ctx, o, func(sh *shard) protocol.RevalidateReply { return revalidate(sh, r) })
}
