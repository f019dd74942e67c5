package router

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/tombstone"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// shardRemote is a shard's attachment to a remote broker.
type shardRemote struct {
	*brokerpool.Broker
	store       broker.RemoteStore
	ackTemplate ackTemplate
	caps        driver.Capabilities
	// checkingEmpty holds the queues that are being checked for deletion. pausedQueues holds those
	// whose consumption is paused for a drain check.
	checkingEmpty, pausedQueues map[string]bool
	pendingPublishes            int // sent but not confirmed
	// detaching is set when the placement no longer uses this connection. It is detached when it
	// has no unsettled messages, or at detachDeadline (clock.Clock).
	detaching      bool
	detachDeadline int64
}

// ackTemplate holds the pre-encoded, broker-specific parts of a publish receipt.
type ackTemplate struct {
	stream string // precedes the sequence number
	broker string // between the message id and the durability
}

var builtinAckTemplate = newAckTemplate(builtin.Name)

func newAckTemplate(name string) ackTemplate {
	return ackTemplate{
		stream: `{"stream":"WAYBILL_` + name + `","seq":`,
		broker: `","broker":"` + name + `","durability":"`,
	}
}

// attachRemotes opens a store on each broker of the placement that the shard is not attached to
// yet.
func (sh *shard) attachRemotes() {
	for _, b := range sh.placement.Connected {
		name := sh.placement.NameOf(b.ID)
		if r := sh.activeRemote(b.ID); r != nil && r.Broker == b {
			r.ackTemplate = newAckTemplate(name)
			continue
		}
		store := b.Attach(sh.ledger, sh)
		b.AttachedShards.Add(1)
		sh.remotes = append(sh.remotes, &shardRemote{
			Broker: b, store: store, ackTemplate: newAckTemplate(name), caps: b.Capabilities(),
			checkingEmpty: make(map[string]bool), pausedQueues: make(map[string]bool),
		})
	}
	for _, r := range sh.remotes {
		for name := range r.store.Queues() {
			sh.getOrCreateQueue(name)
		}
	}
}

// activeRemote returns the attachment to a broker, or nil if there is none or it is being detached.
func (sh *shard) activeRemote(id string) *shardRemote {
	for _, r := range sh.remotes {
		if r.ID == id && !r.detaching {
			return r
		}
	}
	return nil
}

func (sh *shard) closeRemotes() {
	for _, r := range sh.remotes {
		r.store.Close()
		r.AttachedShards.Add(-1)
	}
	sh.remotes = nil
}

// drain stops the shard from accepting publishes, dispatching, and consuming from brokers.
func (sh *shard) drain() {
	sh.draining = true
	for _, q := range sh.queues {
		q.updateDemand()
	}
}

// storeFor returns the store that the placement assigns to q.
func (sh *shard) storeFor(q *queue) broker.Store {
	if len(sh.remotes) == 0 {
		return sh.store
	}
	r := sh.activeRemote(sh.placement.Routing.BrokerForQueue(q.name))
	if r == nil || q.kind == scope.KindListener && !r.caps.TopicsOnly {
		return sh.store
	}
	return r.store
}

// isEphemeral reports whether the queue's broker drops messages when no consumer is connected.
func (q *queue) isEphemeral() bool {
	r := q.remote()
	return r != nil && r.caps.TopicsOnly
}

// isRemote reports whether e is stored on a remote broker.
func isRemote(e *broker.Entry) bool { return e.Key&broker.RemoteKey != 0 }

// isRemote reports whether the queue's publishes go to a remote broker.
func (q *queue) isRemote() bool { return q.shard != nil && q.store != broker.Store(q.shard.store) }

// storeOf returns the store that holds e.
func (sh *shard) storeOf(e *broker.Entry) broker.Store {
	if !isRemote(e) {
		return sh.store
	}
	if r := sh.remoteForEntry(e); r != nil {
		return r.store
	}
	return detachedStore{}
}

// remoteForEntry returns the remote broker that holds e, or nil.
func (sh *shard) remoteForEntry(e *broker.Entry) *shardRemote {
	if !isRemote(e) {
		return nil
	}
	for _, r := range sh.remotes {
		if r.store.Entry(e.Key) == e {
			return r
		}
	}
	return nil
}

// detachedStore is a no-op store for an entry that has been returned to its broker.
type detachedStore struct{}

func (detachedStore) Publish(broker.Publish) error               { return publish.ErrShardMoving }
func (detachedStore) IsDuplicate(broker.Publish) bool            { return false }
func (detachedStore) Demand(string, broker.Demand)               {}
func (detachedStore) Message(*broker.Entry) *broker.Message      { return nil }
func (detachedStore) Load([]*broker.Entry)                       {}
func (detachedStore) Meta(e *broker.Entry) broker.Meta           { return broker.Meta{Queue: e.Queue.Name} }
func (detachedStore) Settle(*broker.Entry, broker.Counter)       {}
func (detachedStore) SettleSync(*broker.Entry, broker.Counter)   {}
func (detachedStore) Return(*broker.Entry, broker.Meta) bool     { return false }
func (detachedStore) Retry(*broker.Entry, broker.Meta) bool      { return false }
func (detachedStore) DeadLetter(*broker.Entry, broker.Meta) bool { return false }

// entryByKey returns the live entry with key k, or nil.
func (sh *shard) entryByKey(k ledger.Key) *broker.Entry {
	if k&broker.RemoteKey == 0 {
		return sh.ledger.Entry(k)
	}
	for _, r := range sh.remotes {
		if e := r.store.Entry(k); e != nil {
			return e
		}
	}
	return nil
}

// entriesIn iterates over the live entries of the matching queues in all stores.
func (sh *shard) entriesIn(match func(q *ledger.Queue) bool) iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) {
		for e := range sh.ledger.EntriesIn(match) {
			if !yield(e) {
				return
			}
		}
		for _, r := range sh.remotes {
			for e := range r.store.Entries() {
				if match(e.Queue) && !yield(e) {
					return
				}
			}
		}
	}
}

// entriesOf iterates over the live entries of q in all stores.
func (sh *shard) entriesOf(q *queue) iter.Seq[*broker.Entry] {
	return sh.entriesIn(func(at *ledger.Queue) bool { return at.Name == q.name })
}

// remoteEntryCount returns the number of unsettled messages of q that the shard has received from
// remote brokers.
func (q *queue) remoteEntryCount() int {
	n := 0
	if q.shard == nil {
		return 0
	}
	for _, r := range q.shard.remotes {
		n += r.store.LiveCount(q.name)
	}
	return n
}

// isOnRemote reports whether a remote broker may hold messages of the queue.
func (sh *shard) isOnRemote(name string) bool {
	return slices.ContainsFunc(sh.remotes, func(r *shardRemote) bool { return r.store.HasQueue(name) })
}

// namedRemoteCounters returns a remote queue's counters by name. It includes uncommitted counts,
// because operations on remote messages do not wait for a ledger commit.
func (sh *shard) namedRemoteCounters(name string) map[string]uint64 {
	return ledger.PublicCounters(sh.counters(name))
}

func (sh *shard) counters(name string) *[ledger.NumCounters]uint64 {
	sum := sh.ledger.Uncommitted(name)
	if at := sh.ledger.Queue(name); at != nil {
		for i, n := range at.Counters {
			sum[i] += n
		}
	}
	if q := sh.queues[name]; q != nil && q.counts != nil {
		for i, n := range q.counts {
			sum[i] += n
		}
	}
	return &sum
}

// traceState returns e's span references and the time of its last failure.
func (sh *shard) traceState(e *broker.Entry) (spans string, lastFailure int64) {
	if !isRemote(e) {
		return sh.ledger.TraceState(e)
	}
	meta := sh.storeOf(e).Meta(e)
	return meta.Spans, meta.LastFailure
}

// remotePrefetch is the number of extra messages to prefetch from a remote queue in which entries
// can be deferred or reordered.
const remotePrefetch = 256

// updateDemand sets the prefetch on each broker that has the queue. It requeues prefetched messages
// that cannot be delivered.
func (q *queue) updateDemand() {
	sh := q.shard
	if len(sh.remotes) == 0 {
		return
	}
	d := broker.Demand{Window: q.totalConcurrency(), FIFO: q.policy.fifo, MaxPriority: q.policy.maxPriority}
	switch {
	case d.Window == 0 || sh.draining:
		d.Window = 0
	case q.policy.Serial, q.policy.fifo: // constant, because changing the prefetch can reorder messages
		d.Window = q.fifoPrefetch()
	case len(q.filtering.get().filters) > 0, q.jobs != nil, q.policy.maxPriority > 0:
		d.Window += remotePrefetch
	}
	sh.watchIfMigrating(q)
	for _, r := range sh.remotes {
		switch {
		case r.detaching, q.holdsOnlyLaterSegments(r), r.pausedQueues[q.name]:
			r.store.Demand(q.name, broker.Demand{FIFO: d.FIFO, MaxPriority: d.MaxPriority})
		case broker.Store(r.store) == q.store || r.store.HasQueue(q.name):
			r.store.Demand(q.name, d)
		}
	}
	// Requeue only after consumption has stopped, or the messages would be redelivered behind later
	// ones.
	sh.requeueToBrokers(q, func(r *shardRemote) bool { return d.Window == 0 || r.detaching || q.holdsOnlyLaterSegments(r) })
}

// fifoPrefetch returns the prefetch of a remote FIFO queue.
func (q *queue) fifoPrefetch() int {
	if q.policy.Serial {
		return 1
	}
	return 2 * remotePrefetch
}

// requeueToBrokers returns q's prefetched messages that are not in flight to the matching brokers.
func (sh *shard) requeueToBrokers(q *queue, match func(r *shardRemote) bool) {
	for _, r := range sh.remotes {
		if !match(r) {
			continue
		}
		var requeued []*broker.Entry
		for e := range r.store.Entries() {
			if e.Queue.Name == q.name && e.OwnerState == nil {
				requeued = append(requeued, e)
			}
		}
		slices.SortFunc(requeued, func(a, b *broker.Entry) int { return int(a.Key) - int(b.Key) })
		for _, e := range requeued {
			q.remove(e)
			q.markFinished(e)
			r.store.Requeue(e)
		}
	}
}

// applyQueueOptions sets the group and initial delay of an entry received from a remote broker.
func (sh *shard) applyQueueOptions(q *queue, e *broker.Entry, m *broker.Message) {
	if field := q.policy.GroupField; field != "" {
		e.Group = message.GroupHash(sh.document.Input(m.Body).Member(field))
	}
	if q.policy.DelayMs == 0 || e.Attempt > 1 || e.Generation > 0 || !isScheduled(e) {
		return
	}
	due := m.PublishedAt + q.policy.DelayMs*int64(time.Millisecond)
	if q.policy.fifo {
		due = max(due, q.filtering.get().lastDue)
		q.filtering.edit().lastDue = due
	}
	e.Due = max(e.Due, due)
}

// mustDelayInPlace reports whether e is a remote FIFO entry, which must be delayed in the shard to
// keep its position.
func (sh *shard) mustDelayInPlace(e *broker.Entry) bool {
	return isRemote(e) && sh.queueOf(e).groups != nil
}

// maxDivertedGroups is the size at which shard.divertedUntil is cleared.
const maxDivertedGroups = 1 << 14

// divertArrivals arranges for the messages of e's group that are still on the broker to be
// dead-lettered when they arrive.
func (sh *shard) divertArrivals(q *queue, e *broker.Entry) {
	if !isRemote(e) {
		return
	}
	if sh.divertedUntil == nil || len(sh.divertedUntil) >= maxDivertedGroups {
		sh.divertedUntil = make(map[groupKey]int64)
	}
	sh.divertedUntil[groupKey{q.name, q.groupID(e)}] = sh.wall
}

// shouldDivert reports whether a remote entry was published before its group was diverted, and so
// must be dead-lettered.
func (sh *shard) shouldDivert(q *queue, e *broker.Entry, m *broker.Message) bool {
	if len(sh.divertedUntil) == 0 || !isRemote(e) || q.groups == nil || e.Generation > 0 {
		return false
	}
	return m.PublishedAt <= sh.divertedUntil[groupKey{q.name, q.groupID(e)}]
}

// publishStore returns the store for a publish. Scheduled messages always go to builtin.
func (q *queue) publishStore(due int64) broker.Store {
	if due > 0 {
		return q.shard.store
	}
	return q.store
}

// ackTemplateFor returns the template of the broker that stored p. If nothing was stored, it
// returns that of the topic's broker.
func (sh *shard) ackTemplateFor(p *publication) *ackTemplate {
	store := p.receiptStore
	if store == nil && len(sh.remotes) > 0 && p.Route.Topic != "" {
		if r := sh.activeRemote(sh.placement.Routing.BrokerForTopic(p.Route.Topic)); r != nil {
			return &r.ackTemplate
		}
	}
	for _, r := range sh.remotes {
		if broker.Store(r.store) == store {
			return &r.ackTemplate
		}
	}
	return &builtinAckTemplate
}

// pubSubRemote returns the topic's broker if it is a pure pub/sub broker, and nil otherwise. Such a
// broker receives every publish, because it may have external subscribers.
func (sh *shard) pubSubRemote(topic string) *shardRemote {
	if len(sh.remotes) == 0 {
		return nil
	}
	r := sh.activeRemote(sh.placement.Routing.BrokerForTopic(topic))
	if r == nil || !r.caps.TopicsOnly {
		return nil
	}
	return r
}

// publishPart holds the copies of a topic publish that go to one store.
type publishPart struct {
	store  broker.Store
	copies []broker.Copy
}

// publishTopic stores a publish in its topic's queues, one store at a time. Remote brokers come
// first and builtin last.
func (sh *shard) publishTopic(p *publication, copies []broker.Copy) error {
	if len(sh.remotes) == 0 {
		p.receiptStore = sh.store
		return sh.storePart(p, publishPart{sh.store, copies})
	}
	var builtinCopies []broker.Copy
	for i, q := range p.targets {
		at := q.publishStore(p.Due)
		if at == broker.Store(sh.store) {
			builtinCopies = append(builtinCopies, copies[i])
			continue
		}
		k := slices.IndexFunc(p.remainingParts, func(x publishPart) bool { return x.store == at })
		if k < 0 {
			k = len(p.remainingParts)
			p.remainingParts = append(p.remainingParts, publishPart{store: at})
		}
		p.remainingParts[k].copies = append(p.remainingParts[k].copies, copies[i])
	}
	if len(builtinCopies) > 0 {
		p.remainingParts = append(p.remainingParts, publishPart{sh.store, builtinCopies})
	}
	repeat := broker.Publish{Topic: p.Route.Topic, Dedup: p.Dedup}
	if at := sh.dedupStore(repeat, p.remainingParts[0].store); at != p.remainingParts[0].store {
		p.remainingParts = []publishPart{{at, copies}}
	}
	p.receiptStore = p.remainingParts[0].store
	return sh.publishNextPart(p)
}

func (sh *shard) publishNextPart(p *publication) error {
	next := p.remainingParts[0]
	p.remainingParts = p.remainingParts[1:]
	return sh.storePart(p, next)
}

func (sh *shard) storePart(p *publication, x publishPart) error {
	p.currentStore = x.store
	err := x.store.Publish(broker.Publish{
		Message: &p.Message, Topic: p.Route.Topic, To: x.copies, Due: p.Due, Spans: p.spanRef(sh.env.tracer), Dedup: p.Dedup, Segment: p.segmentID, Tag: p,
	})
	if err == nil {
		sh.addPendingPublishes(x.store, 1)
	}
	return err
}

// onPartStored stores the next part of p, or acknowledges p after the last part.
func (sh *shard) onPartStored(p *publication, r broker.Receipt) {
	if len(p.remainingParts) == 0 {
		sh.onTopicStored(p, r)
		return
	}
	if err := sh.publishNextPart(p); err != nil {
		p.currentStore = nil
		sh.Rejected(p, err)
	}
}

// bindRemote binds q to its topic on its remote broker. Waiters are notified when the broker
// confirms.
func (sh *shard) bindRemote(q *queue) {
	r := sh.remoteForStore(q.store)
	if r == nil {
		return
	}
	key := remoteBinding{q, r}
	if sh.bindings.pendingBinds == nil {
		sh.bindings.pendingBinds = make(map[remoteBinding]struct{})
	}
	sh.bindings.pendingBinds[key] = struct{}{}
	r.store.Bind(q.name, q.topic, func() { sh.bindings.finishBinds(func(x remoteBinding) bool { return x == key }) })
}

func (sh *shard) unbindRemote(q *queue) {
	for _, r := range sh.remotes {
		r.store.Unbind(q.name, q.topic)
	}
}

// purgeRemotes deletes an execution's queues from all remote brokers.
func (sh *shard) purgeRemotes(execution string) {
	for _, r := range sh.remotes {
		var all []string
		for name := range r.store.Queues() {
			if tombstone.ExecutionOf(name) == execution {
				all = append(all, name)
			}
		}
		for _, name := range all {
			sh.deleteRemoteQueue(name)
		}
	}
}

// deleteRemoteQueue deletes a queue and its messages from all remote brokers.
func (sh *shard) deleteRemoteQueue(name string) {
	remote := false
	for _, r := range sh.remotes {
		remote = remote || r.store.HasQueue(name)
		r.store.DeleteQueue(name)
	}
	if remote {
		sh.accounts.close(name, "queue purged or deleted")
	}
}

// cleanUpRemoteQueue reports whether a remote broker still has the queue. If so, it starts a
// background check that deletes the queue if it is empty.
func (sh *shard) cleanUpRemoteQueue(name string) bool {
	remote := false
	for _, r := range sh.remotes {
		if !r.store.HasQueue(name) {
			continue
		}
		remote = true
		if !r.checkingEmpty[name] {
			r.checkingEmpty[name] = true
			sh.removeIfEmpty(r, name)
		}
	}
	return remote
}

// keyEpochShift is the bit position of the shard's epoch in a remote entry's key. Including the
// epoch makes keys unique across owners.
const keyEpochShift = 40

// NextKey allocates the key for an entry received from a remote broker.
func (sh *shard) NextKey() ledger.Key {
	sh.lastRemoteKey++
	return sh.lastRemoteKey
}

func (sh *shard) removeIfEmpty(r *shardRemote, name string) {
	sh.queryDepth(r, name, func(depth driver.Depth, err error) {
		delete(r.checkingEmpty, name)
		if err == nil && depth.Ready+depth.Delayed+depth.Dead == 0 && r.store.LiveCount(name)+r.store.InTransit(name) == 0 && sh.accounts.outstanding(name) == 0 {
			r.store.DeleteQueue(name)
			if !sh.isOnRemote(name) {
				sh.accounts.close(name, "empty queue deleted")
			}
		}
	})
}

// queryDepth queries a queue's depth in the background and calls done on the shard's goroutine.
func (sh *shard) queryDepth(r *shardRemote, name string, done func(driver.Depth, error)) {
	delays := r.delaysOf(name)
	sh.env.shardTasks.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), brokerpool.QueryTimeout)
		defer cancel()
		depth, err := r.Depth(ctx, name, delays)
		sh.Post(func() { done(depth, err) })
	})
}

func (r *shardRemote) delaysOf(name string) []int64 {
	for queue, delays := range r.store.Queues() {
		if queue == name {
			return delays
		}
	}
	return nil
}

// checkRemoteBlock starts a search for a blocking dead letter on the remote brokers. It returns
// false if the queue is not remote, in which case the caller must query the DLQ service. The group
// is unblocked if the dead letter is gone and cannot be among the broker's ready messages after a
// redrive.
func (sh *shard) checkRemoteBlock(name groupKey, x *groupBlock) bool {
	if !sh.isOnRemote(name.queue) {
		return false
	}
	if x.checking {
		return true
	}
	x.checking = true
	step := x.version
	var queues []brokerpool.Queue
	if q := sh.queues[name.queue]; q != nil && q.remoteEntryCount() < q.fifoPrefetch() {
		queues = sh.remoteQueues(func(queue string) bool { return queue == name.queue })
	}
	sh.env.shardTasks.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), brokerpool.QueryTimeout)
		defer cancel()
		present := false
		for _, r := range sh.env.brokers.Current().Connected {
			found, err := r.BrowseDeadLetters(ctx, name.queue, 1, x.deadLetterID)
			present = present || err != nil || len(found) > 0
		}
		for i := 0; i < len(queues) && !present; i++ {
			depth, err := queues[i].AdjustedDepth(ctx)
			present = err != nil || depth.Ready > 0
		}
		sh.Post(func() {
			x.checking = false
			if sh.blocks.byGroup[name] == x && x.version == step && !present {
				sh.blocks.remove(sh, name)
			}
		})
	})
	return true
}

// remoteQueues returns snapshots of the shard's matching remote queues.
func (sh *shard) remoteQueues(match func(queue string) bool) (all []brokerpool.Queue) {
	for _, r := range sh.remotes {
		for queue, delays := range r.store.Queues() {
			if match(queue) {
				q := sh.queues[queue]
				all = append(all, brokerpool.Queue{
					Broker: r.Broker, QueueName: queue, Delays: delays, Live: int64(r.store.LiveCount(queue)), InTransit: int64(r.store.InTransit(queue)),
					ExecutionClosed: sh.tombstones.CheckOpen(queue) != nil, Consumed: q != nil && q.totalConcurrency() > 0 && !sh.draining,
				})
			}
		}
	}
	return all
}

// errBrokerUnavailable wraps the error of a broker that cannot be queried.
var errBrokerUnavailable = errors.New("broker unavailable")

// remoteQueueDepth is a remote queue with its depth.
type remoteQueueDepth struct {
	brokerpool.Queue
	driver.Depth
}

// maxDepthAttempts limits the attempts to obtain a stable depth.
const maxDepthAttempts = 5

// stableDepths returns the depths of the matching remote queues, and fails if a broker is
// unavailable. A message requeued during the query would be counted twice and one received would be
// missed, so it retries if the shard's count changes.
func (o *shardHandle) stableDepths(ctx context.Context, match func(queue string) bool) (all []remoteQueueDepth, err error) {
	list := func(sh *shard) []brokerpool.Queue { return sh.remoteQueues(match) }
	before, err := queryShard(ctx, o, list)
	for range maxDepthAttempts {
		all = all[:0]
		for i := 0; i < len(before) && err == nil; i++ {
			at := remoteQueueDepth{Queue: before[i]}
			if !at.Capabilities().TopicsOnly { // pub/sub brokers store no messages
				at.Depth, err = at.DepthWithTimeout(ctx)
			}
			if protocol.CodeOf(err) == protocol.CodeUnavailable {
				err = fmt.Errorf("%w: %w", errBrokerUnavailable, err)
			}
			all = append(all, at)
		}
		if err != nil {
			return nil, err
		}
		var after []brokerpool.Queue
		if after, err = queryShard(ctx, o, list); err != nil || sumLive(after) == sumLive(before) {
			break
		}
		before = after
	}
	return all, err
}

// sumLive returns the number of unsettled messages that the shard has received from the given
// queues.
func sumLive(remote []brokerpool.Queue) (n int64) {
	for i := range remote {
		n += remote[i].Live
	}
	return n
}

// addRemoteLiveCount adds an execution's remote messages to reply. A message in transit may be
// counted twice, which only delays finalizing the execution.
func (o *shardHandle) addRemoteLiveCount(ctx context.Context, execution string, reply *protocol.CloseReply) error {
	if !o.env.brokers.HasBrokers() {
		return nil
	}
	remote, err := o.stableDepths(ctx, func(queue string) bool { return tombstone.ExecutionOf(queue) == execution })
	if errors.Is(err, errBrokerUnavailable) {
		reply.Live, reply.PartialReason = reply.Live+1, protocol.AsError(err).Message
		return nil
	}
	if err != nil {
		return err
	}
	for i := range remote {
		reply.Live += remote[i].Live + remote[i].Ready + remote[i].Delayed + remote[i].Dead
	}
	n, err := outstanding(ctx, o, remote)
	reply.Live += n
	return err
}

// countOrPurgeRemoteJobs adds a named queue's remote jobs to reply, and deletes the remote queue if
// q requests a purge.
func (o *shardHandle) countOrPurgeRemoteJobs(ctx context.Context, q *protocol.ShardDefineRequest, reply *protocol.ShardDefineReply) error {
	if !o.env.brokers.HasBrokers() {
		return nil
	}
	name := scope.JobsQueue(q.Queue)
	remote, err := o.stableDepths(ctx, func(queue string) bool { return queue == name })
	if err != nil {
		return err
	}
	purge := q.Purge && !q.Check
	for i := range remote {
		if purge {
			reply.Discarded += remote[i].Live + remote[i].Ready + remote[i].Delayed
		} else {
			reply.Jobs += remote[i].Live + remote[i].Ready // the caller counts delayed jobs separately
		}
	}
	if !purge || len(remote) == 0 {
		n, err := outstanding(ctx, o, remote)
		reply.Jobs += n
		return err
	}
	_, err = queryShard(ctx, o, func(sh *shard) bool { return sh.purgeRemoteQueue(name) })
	return err
}

// purgeRemoteQueue discards a queue's remote messages and deletes the remote queue.
func (sh *shard) purgeRemoteQueue(name string) bool {
	for _, r := range sh.remotes {
		for e := range r.store.Entries() {
			if e.Queue.Name == name {
				sh.discard(e)
			}
		}
	}
	sh.deleteRemoteQueue(name)
	return true
}

// remoteWithoutDLQ returns the broker of the queue or topic if it has no DLQ, and nil otherwise.
func (sh *shard) remoteWithoutDLQ(queue, topic string) *shardRemote {
	if len(sh.remotes) == 0 || queue == "" && topic == "" {
		return nil
	}
	id := sh.placement.Routing.BrokerForTopic(topic)
	if queue != "" {
		id = sh.placement.Routing.BrokerForQueue(queue)
	}
	if r := sh.activeRemote(id); r != nil && !r.caps.DeadLetters {
		return r
	}
	return nil
}

// liveHistories returns the histories of the received remote entries with the given id.
func (sh *shard) liveHistories(id protocol.MessageID) (all []*ledger.EntryHistory) {
	for _, r := range sh.remotes {
		s := r.store
		for e := range s.Entries() {
			if m := s.Message(e); e.ID == id && m != nil {
				all = append(all, &ledger.EntryHistory{Ledger: sh.handle.name, Key: e.Key, Message: m, Meta: s.Meta(e)})
			}
		}
	}
	return all
}
