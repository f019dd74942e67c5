package router

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// shardRef refers to one shard, whether this router or another one owns it.
type shardRef struct {
	name  string
	index int
	owned atomic.Pointer[shardHandle]

	forwarded forwardedPublishes
}

// shardHandle is a shard that this router owns, with its subscriptions.
type shardHandle struct {
	ref         *shardRef
	svc         *Service
	shard       *shard
	running     *ledger.Running[event]
	opened      chan struct{} // closed once running is set or opening has failed
	subs        []*mesh.Subscription
	publishSubs []*mesh.Subscription // the subset of subs that receives publishes
}

// Subject tokens of the requests to a shard's owner.
const (
	verbQueue      = "pub"   // followed by the execution and the route
	verbTopic      = "topic" // followed by the topic
	verbJob        = "job"   // followed by the named queue
	verbEnqueue    = "enqueue"
	verbData       = "data"
	verbSyncWorker = protocol.VerbSyncWorker
)

// subject returns the subject for sending verb to the shard's owner.
func (ref *shardRef) subject(verb string) string {
	return protocol.SubjectRouterShard + ref.name + "." + verb
}

// send sends an event to the shard. It returns false if this router does not own the shard.
func (ref *shardRef) send(e event) bool {
	if ref == nil {
		return false
	}
	o := ref.owned.Load()
	return o != nil && o.running.Send(e)
}

// shardRefs returns all shards of the mesh. It returns nil until the shard count, which the first
// router ever started fixes, is known.
func (s *Service) shardRefs() []*shardRef {
	if all := s.refs.Load(); all != nil {
		return *all
	}
	return nil
}

func (s *Service) shardInfo(context.Context, protocol.Empty) (protocol.ShardInfo, error) {
	return protocol.ShardInfo{Shards: len(s.shardRefs()), TimeMs: time.Now().UnixMilli()}, nil
}

// initShardRefs creates the references to n shards. Only the first call has an effect.
func (s *Service) initShardRefs(n int) {
	all := make([]*shardRef, n)
	for i := range all {
		all[i] = &shardRef{name: shardmap.Name(serviceName, i), index: i}
	}
	s.refs.CompareAndSwap(nil, &all)
}

// shardByName returns the named shard, or nil.
func (s *Service) shardByName(name string) *shardRef {
	for _, ref := range s.shardRefs() {
		if ref.name == name {
			return ref
		}
	}
	return nil
}

// eachShard runs f asynchronously on each shard that this router owns.
func (s *Service) eachShard(f func(sh *shard)) {
	for _, ref := range s.shardRefs() {
		ref.send(funcEvent(f))
	}
}

// openShard opens a shard whose lease this router has acquired.
func (s *Service) openShard(ctx context.Context, name string) (lease.Handle, error) {
	s.initShardRefs(s.leases.Total())
	ref := s.shardByName(name)
	if ref == nil {
		return nil, errors.New("unknown shard " + name)
	}
	s.storage.prime(ctx)
	o := &shardHandle{ref: ref, svc: s, shard: newShard(s, ref), opened: make(chan struct{})}
	if err := o.open(ctx); err != nil {
		return nil, err
	}
	ref.owned.Store(o)
	ref.send(funcEvent(func(sh *shard) { sh.applyPlacement(s.currentPlacement()) })) // the placement may have changed while the shard was opening
	s.definitions.attach(ref)
	s.workers.attach(ref)
	s.shardTasks.Go(o.awaitClose)
	return o, nil
}

// open opens the ledger and subscribes to the shard's subjects. It subscribes to outcomes first, so
// that those arriving during the replay are not lost.
func (o *shardHandle) open(ctx context.Context) error {
	opened := sync.OnceFunc(func() { close(o.opened) })
	defer opened()
	err := o.subscribe("outcome-", o.shard.outcomePrefix+"*", o.handleOutcome)
	if err != nil {
		return err
	}
	o.running, err = ledger.Open[event](ctx, ledger.Options{
		Conn: o.svc.ledgerConn, Stream: shardmap.StreamName(serviceName), Name: o.ref.name, Owner: o.svc.opts.Instance,
		BodyCache: o.svc.bodies, Reporter: o.svc.loads, Throttle: o.svc.leases.Throttle(), AcceptLoss: o.svc.opts.AcceptLoss, Logger: o.svc.log,
	}, o.shard)
	opened()
	if err != nil {
		o.drainSubscriptions(ctx)
		return err
	}
	queues, topics := o.svc.newQueueIngress(o.ref.subject(verbQueue)+".", false), o.svc.newTopicIngress(o.ref.subject(verbTopic)+".", false)
	jobs := o.svc.newJobIngress(o.ref.subject(verbJob)+".", false)
	err = errors.Join(
		o.subscribeAsOwner("publish-", queues.prefix+">", queues.handlePublish),
		o.subscribeAsOwner("topic-", topics.prefix+">", topics.handlePublish),
		o.subscribeAsOwner("job-", jobs.prefix+">", jobs.handlePublish),
		o.subscribeAsOwner("enqueue-", o.ref.subject(verbEnqueue), o.svc.newEnqueueIngress(false).handleCall),
		o.subscribeAsOwner("data-", o.ref.subject(verbData), o.svc.newPublishCallIngress(false).handleCall),
		o.subscribeStamped("shard-queue-", protocol.SubjectPublishQueue, o.svc.newQueueIngress),
		o.subscribeStamped("shard-topic-", protocol.SubjectPublishTopic, o.svc.newTopicIngress),
		o.subscribeStamped("shard-job-", protocol.SubjectPublishJob, o.svc.newJobIngress),
		o.subscribe("follow-", o.ref.subject(verbSyncWorker), o.SyncWorker),
		serve(o, protocol.VerbConfigure, o.Configure),
		o.subscribe("owner-", o.ref.subject(verbOwner), o.handleOwnerProbe), // last, because a probe reply implies that the other subjects are served
	)
	if err != nil {
		o.drainSubscriptions(ctx)
		return errors.Join(err, o.running.Stop(ctx))
	}
	o.svc.failForwarded(o.ref)
	o.ref.forwarded.markOwned()
	err = errors.Join(
		serve(o, protocol.VerbClose, o.SetExecutionState),
		serve(o, protocol.VerbDeleteQueue, o.DeleteQueue),
		serve(o, protocol.VerbDefine, o.Define),
		serve(o, protocol.VerbValidate, o.Validate),
		serve(o, protocol.VerbAudit, o.Audit),
		serve(o, protocol.VerbAcceptLoss, o.AcceptLoss),
		serve(o, protocol.VerbEntry, o.EntryState),
		o.serveDeadLetterRequests(),
		serveRevalidation(o),
	)
	if err != nil {
		o.drainSubscriptions(ctx)
		return errors.Join(err, o.running.Stop(ctx))
	}
	return nil
}

// serve subscribes h to the shard's requests for verb.
func serve[Q, R any](o *shardHandle, verb string, h func(context.Context, Q) (R, error)) error {
	sub, err := mesh.Serve(o.svc.mesh, verb+"-"+o.ref.name, o.ref.subject(verb), h)
	if err == nil {
		o.subs = append(o.subs, sub)
	}
	return err
}

// queryShard runs f on the shard's goroutine and returns its result.
func queryShard[R any](ctx context.Context, o *shardHandle, f func(sh *shard) R) (R, error) {
	var zero R
	results := make(chan R, 1)
	if !o.running.Send(funcEvent(func(sh *shard) { results <- f(sh) })) {
		return zero, Qpublish_ErrShardMoving
	}
	select {
	case r := <-results:
		return r, nil
	case <-o.running.Done():
		return zero, Qpublish_ErrShardMoving
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}

func (o *shardHandle) handleOutcome(m *nats.Msg) {
	<-o.opened
	if o.running != nil {
		o.running.Send((*outcomeEvent)(m))
	}
}

// subscribe subscribes to one of the shard's subjects. It uses no queue group, because a shard has
// one owner and NATS reports "no responders" only to a plain subscription.
func (o *shardHandle) subscribe(name, subject string, h nats.MsgHandler) error {
	sub, err := o.svc.mesh.Raw(name+o.ref.name, subject, "", h)
	if err == nil {
		o.subs = append(o.subs, sub)
	}
	return err
}

// subscribeAsOwner subscribes to publishes addressed to the shard's owner. Without the
// lease it drops them and does not reply: the new owner may have received and
// stored the same publishes, so "not stored" could be false.
func (o *shardHandle) subscribeAsOwner(name, subject string, h nats.MsgHandler) error {
	var gate leaseGate
	err := o.subscribe(name, subject, func(m *nats.Msg) {
		if o.awaitLease(&gate) {
			h(m)
		} else {
			o.svc.refused.Add(1)
		}
	})
	if err == nil {
		o.publishSubs = append(o.publishSubs, o.subs[len(o.subs)-1])
	}
	return err
}

// subscribeStamped serves the shard subject that corresponds to a plain publish subject.
func (o *shardHandle) subscribeStamped(name, plain string, newIngress func(prefix string, canForward bool) *ingress) error {
	in := newIngress(protocol.ShardSubject(o.ref.index, plain), false)
	return o.subscribeAsOwner(name, in.prefix+">", func(m *nats.Msg) { in.handleStampedPublish(o, m) })
}

// awaitLease reports whether this router may reply to a publish for the shard. Full
// storage also blocks lease renewal, and the producer needs to see that error.
func (o *shardHandle) awaitLease(gate *leaseGate) bool {
	return o.running.Full() || gate.wait(func() lease.State { return o.svc.leases.LeaseState(o.ref.name) })
}

// drainPublishes ends the publish subscriptions while the ledger is still open, so
// that buffered publishes get a reply and none also reaches the next owner.
func (o *shardHandle) drainPublishes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	if err := mesh.DrainAll(ctx, o.publishSubs); err != nil {
		o.svc.log.Debug("failed to drain publish subscriptions", "shard", o.ref.name, "error", err)
	}
}

// awaitClose waits until the ledger has closed, for any reason, and then removes the shard from the
// router.
func (o *shardHandle) awaitClose() {
	<-o.running.Done()
	o.ref.owned.CompareAndSwap(o, nil)
	o.svc.workers.detach(o.ref)
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	o.drainSubscriptions(ctx)
}

func (o *shardHandle) drainSubscriptions(ctx context.Context) {
	for _, sub := range o.subs {
		if err := sub.Drain(ctx); err != nil {
			o.svc.log.Debug("failed to drain shard subscription", "shard", o.ref.name, "error", err)
		}
	}
}

// Stop commits staged records and releases the shard. In-flight deliveries continue, and the next
// owner receives their outcomes. Stop flushes the connection, so all deliveries are sent before the
// next owner requests in-flight reports.
func (o *shardHandle) Stop(ctx context.Context) error {
	o.drainPublishes(ctx)
	if o.svc.hasBrokers() && o.svc.ledgerConn.IsConnected() {
		o.running.Send(funcEvent(func(sh *shard) { sh.accounts.stopping = true }))
	}
	err := o.running.Stop(ctx)
	if !o.svc.conn.IsConnected() {
		return err
	}
	return errors.Join(err, o.svc.mesh.Flush(ctx))
}

// Compact compacts the log by rewriting the live records below the sequence target.
func (o *shardHandle) Compact(target uint64) { o.running.Compact(target) }

// Done returns a channel that is closed when the shard has closed.
func (o *shardHandle) Done() <-chan struct{} { return o.running.Done() }

// Err returns the reason that the shard closed.
func (o *shardHandle) Err() error { return o.running.Err() }

// CommitErr returns the reason that the shard cannot commit, or nil.
func (o *shardHandle) CommitErr() error { return o.running.CommitErr() }
