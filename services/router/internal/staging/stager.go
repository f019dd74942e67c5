// Package staging admits a shard's publishes, passes them to their stores and sends their receipts.
// A publish is staged from when it is passed to a store until that store confirms it. The package also
// holds the unique keys and once keys, which can suppress or replace a publish.
package staging

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
)

// Publication is the state of one publish from its submission until it is stored or refused.
type Publication struct {
	publish.Request

	targets        []*queue.Queue // queues that receive a topic publish; set when it is staged
	remainingParts []publishPart  // parts of a topic publish that are not stored yet
	filtered       []*queue.Queue // queues whose filters rejected it
	stagedAt       ledger.Key     // stores.Set.LastKey when it was staged; shows whether it preceded a migration
	segmentID      ledger.Key     // tag that orders it after messages from before a migration; usually 0
	receiptStore   broker.Store   // the first store that it was sent to; nil if none
	currentStore   broker.Store   // the store that is currently storing it
	durability     string         // the weakest level among its stores; empty if nothing was stored
	receiptOnly    bool           // see repeatReceipt
	isRepeat       bool           // it is known to store nothing, so it does not add to the depth of a remote queue
	isFollowUp     bool           // it is stored with an acknowledgment or a start request
	isSuccessor    bool           // see broker.Publish.IsSuccessor
}

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface { //nolint:interfacebloat // admission, keys and receipts share one fake
	Count(queueName string, c ledger.Counter, n uint64)
	Live() (messages, bytes int64)
	RetainedBytes() int64
	MaxPayload() int
	Meta(e *ledger.Entry) message.Meta
	SetReplacedBy(e *ledger.Entry, successor protocol.MessageID)
	Queue(name string) *ledger.Queue
	AccountUsage(owner uint32, now int64) wire.Usage
	CheckDedupShare(owner uint32) error
	PutMetadata(key string, value []byte, tag any) error
	Require(f format.Feature) error
	Usage(now int64) wire.Usage
}

// Shard connects a publish to the components that this package cannot import.
type Shard interface {
	// LeaseState returns the state of this router's lease on the shard.
	LeaseState() lease.State
	// CheckOpen returns an error if the execution of a publish is closed to it, or FORBIDDEN if its sender may not use it.
	CheckOpen(r *publish.Request) error
	// OnStaged is called after a publish to a queue was passed to its store.
	OnStaged(r *publish.Request)
	// DeleteQueue deletes the shard's state for a queue.
	DeleteQueue(name string) bool
}

// Executions is the part of execution.Table that this package uses.
type Executions interface {
	// NoteForeign records that a remote broker has a message of the queue for which the ledger has no record.
	NoteForeign(queueName string)
	// Feeds reports whether messages of one queue lead to messages in another, or the two are the same.
	Feeds(from, to string) bool
	// UserOf returns the user who is charged for an execution, or "".
	UserOf(execution string) string
}

// Pauses is the part of control.Pauses that this package uses.
type Pauses interface {
	// HasOwn reports whether a queue is paused other than through its execution.
	HasOwn(name string) bool
}

// Stager passes publishes to the stores of their queues and replies when they are stored.
type Stager struct {
	Clock *clock.Tick
	// Tracer is nil if tracing is disabled.
	Tracer     *tracing.Tracer
	Ledger     Ledger
	Replier    *publish.Replier
	Stores     *stores.Set
	Queues     *queue.Table
	Jobs       *queue.JobRouter
	Bindings   *topic.Bindings
	Keys       *UniqueKeys
	Once       *OnceKeys
	Executions Executions
	Admission  *Admission
	Receipts   *Receipts
	Shard      Shard
	Pauses     Pauses

	producers producerTable
	revocable map[ledger.DedupKey]*outboxPublish // see revocableOriginal
	shares    ledgerShares
	held      heldPublishes
	document  filter.Document // reused to parse payloads
	copies    []broker.Copy   // reused by resolveCopies
}

// Submit stages the publish, refuses it, or holds it for ReleaseHeld.
func (st *Stager) Submit(p *Publication) {
	mustFollow := !st.held.isEmpty() && st.held.has(p.Route)
	if mustFollow || !st.trySubmit(p) {
		st.held.add(p)
	}
}

// ReleaseHeld submits the held publishes that no longer have to wait, and reports whether there were any.
func (st *Stager) ReleaseHeld() bool {
	if st.shares.shouldYield() && !st.Queues.RefusesPublishes {
		return false
	}
	return st.held.release(st.trySubmit)
}

// IsHolding reports whether publishes to r's destination are held. It is safe for concurrent use.
func (st *Stager) IsHolding(r *publish.Route) bool { return st.held.has(r) }

// trySubmit stages or refuses p. It returns false instead if p must wait, because:
//
//   - A queue's migration to another broker is not committed. After a crash, the next owner would not
//     know in which order to drain the brokers.
//   - p's destination has used up its share of the ledger's next commit.
//   - The shard has just opened, and does not know yet how many delayed messages count toward the queue limits.
//   - p would overtake the messages in its queue's outbox.
//   - The shard has just opened, and does not know yet whether the holder of p's unique key is running.
func (st *Stager) trySubmit(p *Publication) bool {
	if st.Queues.UncommittedMigrations > 0 || !st.Queues.RefusesPublishes && (!st.shares.fits(p) || st.Queues.Delayed.IsLoading() || st.wouldOvertakeOutbox(p) || st.awaitsHolder(p)) {
		return false
	}
	st.Admission.Unreserve(p.Size)
	err := st.producers.admit(p.Stamp, p.Route, st.Clock.Wall)
	if err == nil {
		if err = st.stage(p); err != nil {
			st.producers.fail(p.Stamp, p.Route, err)
		}
	}
	if err != nil && p.Rejection == nil {
		st.Replier.Refuse(&p.Request, err)
	}
	return true
}

// addPending adds (sign 1) or removes (sign -1) p in the unconfirmed publishes of p.currentStore.
func (st *Stager) addPending(p *Publication, sign int) {
	if p.currentStore == st.Stores.Builtin {
		st.shares.add(p, int64(sign))
	} else if r := st.Stores.RemoteOfStore(p.currentStore); r != nil {
		r.PendingPublishes += sign
	}
}

// RefuseAll refuses the publishes that a closed shard has not stored: the held ones, and those in
// tags, which identifies the ledger records that were never written.
func (st *Stager) RefuseAll(tags []any) {
	for _, tag := range tags {
		switch p := tag.(type) {
		case *Publication:
			st.Replier.Refuse(&p.Request, publish.ErrShardMoving)
		case *outboxPublish:
			p.Finish(broker.Receipt{}, publish.ErrShardMoving)
		case keptPublish:
			st.Replier.Refuse(&p.Request, publish.ErrShardMoving)
		}
	}
	st.held.release(func(p *Publication) bool {
		if p.Rejection == nil {
			st.Replier.Refuse(&p.Request, publish.ErrShardMoving)
		}
		return true
	})
}

func (st *Stager) stage(p *Publication) error {
	switch {
	case p.Rejection != nil:
		return p.Rejection
	case st.Queues.RefusesPublishes:
		return publish.ErrDraining
	case len(st.Stores.Remotes) > 0 && st.Shard.LeaseState() != lease.Held:
		return publish.ErrNoLease // the log rejects a former owner's writes, but a remote broker does not
	}
	if p.Needs != "" {
		if err := st.Ledger.Require(p.Needs); err != nil {
			return err
		}
	}
	if p.Route.Topic != "" {
		return st.stageTopic(p)
	}
	if st.Queues.Lookup(p.Route.Queue) == nil && st.isInSlot(p) {
		return st.repeatReceipt(p)
	}
	if err := st.Shard.CheckOpen(&p.Request); protocol.CodeOf(err) == protocol.CodeForbidden {
		return err
	} else if err != nil {
		return st.stageRepeat(p, err)
	}
	if st.Queues.Fences.Blocks(p.Route.Queue) {
		return st.stageRepeat(p, queue.ErrFenced)
	}
	q := st.Queues.GetOrCreate(p.Route.Queue)
	if err := st.Jobs.EnsureDefined(q); err != nil {
		return err
	}
	if p.Definition != nil && q.Policy.FIFO && p.Definition.GroupField != q.Policy.GroupField {
		return st.stageRepeat(p, queue.ErrFenced) // the ordering has changed since the ingress read the job
	}
	return st.stageInQueue(p, q)
}

// stageInQueue applies the keys of p and the quotas, and passes p to the store of q.
func (st *Stager) stageInQueue(p *Publication, q *queue.Queue) error {
	switch isSuppressed, err := st.checkOnce(p); {
	case err != nil:
		st.DeleteIfUnused(q.Name)
		return err
	case isSuppressed:
		return nil
	}
	if p.Unique != nil && q.Capabilities().UniqueKeys {
		if kept, err := st.checkKey(p); kept || err != nil {
			return err
		}
	}
	if err := cmp.Or(st.checkSupport(p, q), st.Admission.admit(p, q), st.checkFirst(p, q)); err != nil {
		st.DeleteIfUnused(q.Name)
		return err
	}
	if p.OnceKey != "" {
		return st.storeWithOnceKey(p, q)
	}
	if err := st.store(p, q, st.prepare(p, q)); err != nil {
		return err
	}
	st.Shard.OnStaged(&p.Request)
	return nil
}

// checkSupport returns UNSUPPORTED if the broker of q cannot take p. It accepts a scheduled message while the type of q is
// unknown. If q then turns out to be FIFO, package tail gives the message its position.
func (st *Stager) checkSupport(p *Publication, q *queue.Queue) error {
	if err := q.Store().CheckSupport(p.requirements()); err != nil {
		return err
	}
	if p.Due > 0 && p.Late == nil && q.IsRemote() && st.Queues.Routes.WillBeFIFO(q) && !st.Admission.isRepeat(p) {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot schedule a message for the FIFO queue %s on broker %s, and nothing was stored: "+
			"publish it when it is due, use the queue type concurrent, or route the queue to builtin", q.Name, q.Remote().ID)
	}
	return nil
}

// checkFirst returns the error with which the store of a new queue would refuse p. It must precede prepare,
// whose consumers declare the queue on its broker. After a refusal, no execution would own that queue and delete it.
func (st *Stager) checkFirst(p *Publication, q *queue.Queue) error {
	checker, ok := publishStore(st.Stores, q, p.Due).(broker.FirstChecker)
	if !ok || q.IsInStore() || st.Admission.isRepeat(p) {
		return nil
	}
	return checker.CheckFirst(broker.Publish{Message: &p.Message, Queue: q.Name})
}

// isInSlot reports whether p's publish slot in the ledger holds p or a later message.
func (st *Stager) isInSlot(p *Publication) bool {
	return p.Slot.IsSlot() && st.Stores.Builtin.IsDuplicate(broker.Publish{Slot: p.Slot})
}

// repeatReceipt arranges for the original receipt of a resent publish whose queues do not exist. It must not create
// a queue: a resend is exempt from the quotas, and its slot does not prove that it names the original destination.
func (st *Stager) repeatReceipt(p *Publication) error {
	p.receiptOnly, p.currentStore, p.receiptStore = true, st.Stores.Builtin, st.Stores.Builtin
	err := p.currentStore.Publish(broker.Publish{Message: &p.Message, Queue: p.Route.Queue, Topic: p.Route.Topic, Slot: p.Slot, Refusal: errExpired, Tag: p})
	if err == nil {
		st.addPending(p, 1)
	}
	return err
}

// stageRepeat arranges for the original receipt if p repeats a stored publish, and otherwise returns refusal.
func (st *Stager) stageRepeat(p *Publication, refusal error) error {
	if !st.Admission.isRepeat(p) {
		return refusal
	}
	p.Unique, p.isRepeat = nil, true
	q := st.Queues.GetOrCreate(p.Route.Queue)
	out := st.prepare(p, q)
	out.Refusal = refusal
	return st.store(p, q, out)
}

// DeleteIfUnused deletes a queue that exists only because of a refused publish, which must not use up memory.
func (st *Stager) DeleteIfUnused(name string) {
	q := st.Queues.Lookup(name)
	if q != nil && !q.IsInStore() && q.Jobs == nil && !st.Pauses.HasOwn(name) && !st.Queues.RemoteFor(q).IsMigrating(q) && !q.HasOptions() {
		st.Shard.DeleteQueue(name)
	}
}

// prepare applies q's options to p, selects its store, and returns the request for that store.
func (st *Stager) prepare(p *Publication, q *queue.Queue) broker.Publish {
	st.Queues.Routes.ServeNewQueues() // before the publish declares the queue on a remote broker
	st.applyOptions(p, q)
	st.applyPriorityField(p, q)
	p.stagedAt, p.segmentID = st.Stores.LastKey(), st.segmentOf(p, q)
	out := broker.Publish{Message: &p.Message, Queue: q.Name, Due: p.Due, Spans: p.spanRef(st.Tracer), Dedup: p.Dedup, Slot: p.Slot, Segment: p.segmentID, Tag: p}
	if p.Unique != nil {
		out.UniqueKey, out.IsSuccessor = &p.Unique.Key, p.isSuccessor
	}
	p.currentStore = st.Stores.DedupStore(out, publishStore(st.Stores, q, p.Due))
	return out
}

// segmentOf returns the broker.Publish.Segment of p for the given queues.
func (st *Stager) segmentOf(p *Publication, queues ...*queue.Queue) (tag ledger.Key) {
	for _, q := range queues {
		if p.Due > 0 && q.IsRemote() && q.MayBeFIFO() {
			return broker.TailSegment
		}
		tag = max(tag, st.Queues.RemoteFor(q).PublishTag(q))
	}
	return tag
}

// store passes out, the result of prepare, to p's store.
func (st *Stager) store(p *Publication, q *queue.Queue, out broker.Publish) error {
	p.receiptStore = p.currentStore
	if first := st.revocableOriginal(&out); first != nil {
		p.Message.Body, first.repeats = nil, append(first.repeats, p)
		return nil
	}
	if st.usesOutbox(p, q, &out) {
		return st.storeInOutbox(p, q, out)
	}
	if err := p.receiptStore.Publish(out); err != nil {
		return err
	}
	if st.isOversized(p) {
		st.Executions.NoteForeign(q.Name)
	}
	if p.Unique != nil {
		st.Keys.Reserve(q.Name, p.Unique.Key, p.Message.ID)
	}
	st.Admission.addStaged(p, 1, q)
	st.addPending(p, 1)
	return nil
}

// publishStore returns the store for a publish. Scheduled messages always go to builtin.
func publishStore(set *stores.Set, q *queue.Queue, due int64) broker.Store {
	if due > 0 {
		return set.Builtin
	}
	return q.Store()
}

// requirements returns the fields of p that decide which features its broker needs.
func (p *Publication) requirements() broker.Publish {
	out := broker.Publish{Topic: p.Route.Topic, Due: p.Due, Dedup: p.Dedup, Slot: p.Slot}
	if p.Unique != nil {
		out.UniqueKey = &p.Unique.Key
	}
	return out
}

// hasPriorities reports whether q is a remote queue with priorities. It also checks the broker's
// queue, because the subscriber that requested priorities may not be registered.
func (st *Stager) hasPriorities(q *queue.Queue) bool {
	r := q.Remote()
	if r == nil {
		return false
	}
	declared, _ := r.Store.MaxPriority(q.Name)
	return q.Policy.MaxPriority > 0 || declared > 0
}

// applyOptions applies the options of a route or named queue that change a message: its delay, and the payload fields
// that replace the publisher's group and priority. The ingress has already read the fields of a job.
func (st *Stager) applyOptions(p *Publication, q *queue.Queue) {
	p.Due = max(p.Due, q.InitialDue())
	o := q.Policy
	if q.Jobs != nil || o.GroupField == "" && o.PriorityField == "" {
		return
	}
	payload := st.document.Input(p.Message.Body)
	if group := payload.Member(o.GroupField); o.GroupField != "" && group != "" && len(group) <= protocol.MaxGroup {
		p.Message.Group = group
	}
	if priority := payload.Member(o.PriorityField); o.PriorityField != "" && priority != "" {
		p.Message.Priority = publish.ParsePriority(priority)
	}
}

// applyPriorityField sets the priority of a publish that has none from a field of its payload. It
// does so only if a target queue has priorities and its broker is configured with a priority field.
func (st *Stager) applyPriorityField(p *Publication, queues ...*queue.Queue) {
	for _, q := range queues {
		if p.Message.Priority > 0 {
			return
		}
		if q.Jobs != nil || !st.hasPriorities(q) {
			continue
		}
		if field := q.Defaults().PriorityField; field != "" {
			p.Message.Priority = publish.ParsePriority(st.document.Input(p.Message.Body).Member(field))
		}
	}
}

// OnStored acknowledges a publish that a store has confirmed.
func (st *Stager) OnStored(tag any, r broker.Receipt) {
	p, ok := tag.(*Publication)
	if !ok {
		return
	}
	st.Receipts.recordDurability(p)
	st.addPending(p, -1)
	if p.receiptOnly {
		st.Receipts.ack(p, r, 0)
		return
	}
	if p.Route.Topic != "" {
		st.onPartStored(p, r)
		return
	}
	q := st.Queues.GetOrCreate(p.Route.Queue)
	st.Admission.addStaged(p, -1, q)
	st.Queues.RemoteFor(q).OnPublishFinished(q, p.stagedAt)
	if r.Duplicate && p.Due == 0 && commitsFirst(q) { // the ledger holds the keys of the broker's messages
		p.currentStore, p.receiptStore = q.Store(), q.Store()
		st.Receipts.recordDurability(p)
	}
	st.acknowledge(p, q, r)
}

// acknowledge sends the receipt of a publish to q.
func (st *Stager) acknowledge(p *Publication, q *queue.Queue, r broker.Receipt) {
	if r.Duplicate && !q.HasEnded() {
		st.Queues.Count(q, ledger.Deduplicated)
	}
	st.Receipts.ack(p, r, q.ConsumerCount())
}

// OnRejected replies with an error to a publish that a store did not accept.
func (st *Stager) OnRejected(tag any, err error) {
	p, ok := tag.(*Publication)
	if !ok {
		return
	}
	st.addPending(p, -1)
	if p.Route.Topic != "" {
		err = namingOffline(err, p.targets)
		st.Admission.retract(p, p.targets...)
		st.finishTopicPublish(p)
	} else {
		q := st.Queues.GetOrCreate(p.Route.Queue)
		st.Admission.retract(p, q)
		st.Admission.addStaged(p, -1, q)
		st.Queues.RemoteFor(q).OnPublishFinished(q, p.stagedAt)
	}
	st.producers.fail(p.Stamp, p.Route, err)
	st.Replier.Refuse(&p.Request, err)
}

// spanRef returns the span reference to store with a message that may be delayed before its first
// attempt, so that the delay can be traced. It returns "" if the message is not sampled or cannot
// be delayed.
func (p *Publication) spanRef(t *tracing.Tracer) string {
	if t == nil || p.Due == 0 && len(p.targets) == 0 || !tracing.Sampled(p.Message.Headers) {
		return "" // topic publishes need a reference, because a subscriber may request an initial delay
	}
	return tracing.Ref(tracing.Parent(p.Message.Headers))
}
