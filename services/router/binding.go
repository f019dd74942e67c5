package router

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// binding records that a queue receives its topic. It is stored as ledger metadata, so it survives
// a failover.
type binding struct {
	BoundAt time.Time `json:"bound_at"`
	// DetachedAt is when the queue lost its last consumer. It is zero while the queue has one.
	DetachedAt time.Time `json:"detached_at,omitzero"`
	// Until is when a queue without consumers stops receiving its topic. It is zero if the
	// retention is unlimited.
	Until time.Time `json:"until,omitzero"`
	// Ended is set once the retention has expired. The queue keeps its messages but receives no new
	// ones.
	Ended bool `json:"ended,omitempty"`
	// MissedBefore is the part of the missed counter that belongs to a deleted queue of the same name.
	MissedBefore uint64 `json:"missed_before,omitempty"`
}

// bindingKeyPrefix, followed by a queue name, is the ledger metadata key of a binding.
const bindingKeyPrefix = "bind/"

// bindingCommitTag is the commit tag of a binding's metadata entry.
type bindingCommitTag struct{}

// bindings holds a shard's state for managing topic bindings: retention timers, pending deletions
// and requests that wait for a binding.
type bindings struct {
	// unconfirmed holds restored bindings for which no consumer has been reported since the shard
	// was opened at openedAt. They lose their consumers once the registry has been read and the
	// workers have had time to reconnect.
	unconfirmed map[*queue]struct{}
	openedAt    int64

	// retained holds the queues that receive their topics without a consumer. nextExpiry is the
	// earliest end of their retention, in Unix nanoseconds.
	retained   map[*queue]struct{}
	nextExpiry int64

	pendingDeletes []pendingDelete

	// staged and committed count binding metadata entries, which commit in the order they are
	// staged.
	staged, committed uint64
	waiters           []bindingWaiter
	pendingBinds      map[remoteBinding]struct{} // binds that a remote broker has not confirmed yet
}

// pendingDelete is the queue of a departed listener or a deleted observer. It is deleted once it is
// empty.
type pendingDelete struct {
	queue     *queue
	notBefore int64 // clock.Clock; allows the queue's last counts to be committed
}

// queueDeleteDelay exceeds the time for which the ledger batches counter updates.
const queueDeleteDelay = int64(5 * time.Second)

// bindingWaiter is a request that completes when the binding metadata up to sequence is committed
// and the matching queues are bound on their brokers. It does not wait for an unavailable broker.
// If reportUnavailable is set, done receives that broker's error.
type bindingWaiter struct {
	sequence          uint64
	matches           func(q *queue) bool
	reportUnavailable bool
	done              func(err error)
}

// remoteBinding identifies a queue that is being bound on a remote broker.
type remoteBinding struct {
	queue  *queue
	remote *shardRemote
}

// restoreBindings loads the bindings that previous owners of the shard persisted.
func (sh *shard) restoreBindings() {
	b := &sh.bindings
	b.unconfirmed, b.openedAt = make(map[*queue]struct{}), sh.now
	b.retained = make(map[*queue]struct{})
	for key, value := range sh.ledger.AllMetadata() {
		name, found := strings.CutPrefix(key, bindingKeyPrefix)
		if !found {
			continue
		}
		q := sh.getOrCreateQueue(name)
		q.binding = new(binding)
		if err := json.Unmarshal(value, q.binding); err != nil {
			sh.env.log.Warn("failed to decode topic binding; the queue stays bound", "queue", name, "error", err)
		}
		if q.binding.Ended {
			sh.missed.add(q.topic, q.name)
			q.unbindIfExpired() // the previous owner may have stopped before unbinding
			continue
		}
		sh.addToTopic(q)
		switch {
		case q.binding.DetachedAt.IsZero(), q.isEphemeral():
			b.unconfirmed[q] = struct{}{}
		case q.retention() != protocol.RetentionForever:
			b.retain(q)
		}
	}
	for stored := range sh.ledger.Queues() {
		if n, ok := scope.ParseSubscriber(stored.Name); ok && n.Kind == scope.KindListener {
			if q := sh.getOrCreateQueue(stored.Name); q.isDefunct() {
				sh.scheduleQueueDelete(q)
			}
		}
	}
}

// onConsumerAttached binds q to its topic and cancels its retention timer.
func (sh *shard) onConsumerAttached(q *queue) {
	if q.topic == "" {
		return
	}
	delete(sh.bindings.unconfirmed, q)
	delete(sh.bindings.retained, q)
	missedBefore := q.missedBefore()
	q.deleted = false
	switch {
	case q.binding == nil || q.binding.Ended:
		q.binding = &binding{BoundAt: time.Unix(0, sh.wall).UTC(), MissedBefore: missedBefore}
		sh.missed.remove(q.topic, q.name)
		sh.addToTopic(q)
	case !q.binding.DetachedAt.IsZero():
		q.binding.DetachedAt, q.binding.Until = time.Time{}, time.Time{}
	default:
		return
	}
	sh.persistBinding(q)
}

// onConsumerDetached updates the binding of q if q has lost its last consumer. A listener's queue
// is deleted. An observer's queue keeps receiving its topic for the current retention period,
// unless its broker stores no messages.
func (sh *shard) onConsumerDetached(q *queue) {
	if q.binding == nil || len(q.consumers) > 0 {
		return
	}
	delete(sh.bindings.unconfirmed, q)
	switch {
	case q.kind == scope.KindListener:
		sh.unbind(q)
		for e := range sh.entriesOf(q) {
			sh.discard(e)
		}
		sh.scheduleQueueDelete(q)
	case q.isEphemeral():
		sh.leaveTopic(q)
	case q.binding.DetachedAt.IsZero():
		sh.startRetention(q)
	}
}

// leaveTopicIfUnconsumed removes q from its topic if q is on a broker that stores no messages and
// is known to have no consumer. It reports whether q was removed.
func (sh *shard) leaveTopicIfUnconsumed(q *queue) bool {
	_, unconfirmed := sh.bindings.unconfirmed[q]
	shouldLeave := !unconfirmed && q.isEphemeral() && len(q.consumers) == 0
	if shouldLeave {
		sh.leaveTopic(q)
	}
	return shouldLeave
}

// leaveTopic removes q from its topic. The binding is kept as expired while q may still have
// messages on a previous broker.
func (sh *shard) leaveTopic(q *queue) {
	mayHold := func(r *shardRemote) bool { return sh.isPreviousBroker(q, r) }
	if slices.ContainsFunc(sh.remotes, mayHold) || q.ledger != nil && q.ledger.Live > 0 {
		sh.endRetention(q)
		return
	}
	sh.unbind(q)
}

// unbind removes q from its topic and deletes its binding.
func (sh *shard) unbind(q *queue) {
	delete(sh.bindings.unconfirmed, q)
	delete(sh.bindings.retained, q)
	if !q.binding.Ended {
		sh.removeFromTopic(q)
	}
	sh.missed.remove(q.topic, q.name)
	q.binding = nil
	sh.unbindRemote(q)
	sh.persistBinding(q)
}

// startRetention starts the period in which q receives its topic without a consumer.
func (sh *shard) startRetention(q *queue) {
	q.binding.DetachedAt = time.Unix(0, sh.wall).UTC()
	sh.restartRetention(q)
	if q.binding.Until.Equal(q.binding.DetachedAt) { // the retention is zero
		sh.endRetention(q)
	}
}

// endRetention removes q from its topic. The queue keeps its messages.
func (sh *shard) endRetention(q *queue) {
	delete(sh.bindings.retained, q)
	q.binding.Ended = true
	sh.removeFromTopic(q)
	sh.missed.add(q.topic, q.name)
	q.unbindIfExpired()
	sh.persistBinding(q)
}

// retain tracks q until its retention expires.
func (b *bindings) retain(q *queue) {
	b.retained[q] = struct{}{}
	b.nextExpiry = min(b.nextExpiry, q.binding.Until.UnixNano()) // expireRetentions recomputes the minimum
}

// expireRetentions ends the retentions that have expired. After a failover or a NATS outage,
// observers first get a grace period to reconnect.
func (b *bindings) expireRetentions(sh *shard) {
	if len(b.retained) == 0 || sh.wall < b.nextExpiry {
		return
	}
	unavailable := max(b.openedAt, sh.env.presence.LastReset())
	if !sh.env.workers.RefreshedSince(unavailable) {
		return
	}
	settings := sh.env.settings.Current()
	b.nextExpiry = math.MaxInt64
	for q := range b.retained {
		period, _ := q.retention().Duration()
		graceEnd := sh.wall - (sh.now - unavailable) + int64(min(period, settings.ObserverGrace()))
		until := max(q.binding.Until.UnixNano(), graceEnd)
		if until > sh.wall {
			b.nextExpiry = min(b.nextExpiry, until)
			continue
		}
		sh.endRetention(q)
	}
}

func (sh *shard) persistBinding(q *queue) {
	var value []byte // nil deletes the entry
	if q.binding != nil {
		var err error
		if value, err = json.Marshal(q.binding); err != nil {
			sh.env.log.Error("failed to encode topic binding", "queue", q.name, "error", err)
			return
		}
	}
	sh.bindings.staged++
	if err := sh.ledger.PutMetadata(bindingKeyPrefix+q.name, value, bindingCommitTag{}); err != nil {
		sh.bindings.committed++ // the entry will never commit, so waiters must not wait for it
		sh.env.log.Error("failed to persist topic binding", "queue", q.name, "error", err)
	}
}

// tick expires unconfirmed bindings and retentions, and deletes defunct queues.
func (b *bindings) tick(sh *shard) {
	b.expireUnconfirmed(sh)
	b.expireRetentions(sh)
	b.notifyWaiters() // a broker may have become unavailable
	kept := b.pendingDeletes[:0]
	for _, x := range b.pendingDeletes {
		if !sh.tryDeleteQueue(x) {
			kept = append(kept, x)
		}
	}
	clear(b.pendingDeletes[len(kept):])
	b.pendingDeletes = kept
}

// expireUnconfirmed detaches the restored bindings whose consumers have not reconnected in time.
// Observers get the configured grace period.
func (b *bindings) expireUnconfirmed(sh *shard) {
	if len(b.unconfirmed) == 0 || sh.now < b.openedAt+workers.Timeout || !sh.env.workers.RefreshedSince(b.openedAt) {
		return
	}
	settings := sh.env.settings.Current()
	inGracePeriod := sh.now < b.openedAt+int64(settings.ObserverGrace())
	for q := range b.unconfirmed {
		if q.kind == scope.KindListener || !inGracePeriod {
			sh.onConsumerDetached(q)
		}
	}
}

func (b *bindings) nextDeadline(sh *shard) int64 {
	next := sh.now + int64(idleInterval)
	if len(b.unconfirmed) > 0 {
		next = max(b.openedAt+workers.Timeout, sh.now+int64(time.Second))
	}
	if len(b.retained) > 0 {
		wait := b.nextExpiry - sh.wall
		if wait <= 0 { // expired, but the registry has not been read yet
			wait = int64(100 * time.Millisecond)
		}
		next = min(next, sh.now+wait)
	}
	if len(b.waiters) > 0 && len(b.pendingBinds) > 0 {
		next = min(next, sh.now+int64(time.Second))
	}
	for _, x := range b.pendingDeletes {
		next = min(next, max(x.notBefore, sh.now+int64(time.Second)))
	}
	return next
}

func (sh *shard) scheduleQueueDelete(q *queue) {
	if q.deleteScheduled {
		return
	}
	q.deleteScheduled = true
	sh.bindings.pendingDeletes = append(sh.bindings.pendingDeletes, pendingDelete{queue: q, notBefore: sh.now + queueDeleteDelay})
}

// tryDeleteQueue deletes a defunct queue if it is empty. The ledger adds the queue's counters to
// its aggregate counters. It reports whether x needs no further attempt.
func (sh *shard) tryDeleteQueue(x pendingDelete) bool {
	q := x.queue
	if !q.isDefunct() {
		q.deleteScheduled = false
		return true // the queue has a subscriber again
	}
	if sh.now < x.notBefore || q.ledger != nil && q.ledger.Live > 0 || !sh.DeleteQueue(q.name) {
		return false
	}
	sh.ledger.DeleteQueue(q.name)
	return true
}

// afterCommit calls done once all binding changes staged so far are committed and bound on the
// available brokers.
func (b *bindings) afterCommit(done func(err error)) {
	b.addWaiter(bindingWaiter{matches: func(*queue) bool { return true }, done: done})
}

// addWaiter completes w once all binding changes staged so far are committed and the queues that w
// matches are bound.
func (b *bindings) addWaiter(w bindingWaiter) {
	w.sequence = b.staged
	b.waiters = append(b.waiters, w)
	b.notifyWaiters()
}

// onCommitted records the commit of one binding metadata entry.
func (b *bindings) onCommitted() {
	b.committed++
	b.notifyWaiters()
}

// finishBinds removes the matching pending binds, because they were confirmed or their broker was
// detached.
func (b *bindings) finishBinds(match func(remoteBinding) bool) {
	maps.DeleteFunc(b.pendingBinds, func(x remoteBinding, _ struct{}) bool { return match(x) })
	b.notifyWaiters()
}

func (b *bindings) notifyWaiters() {
	var ready []func()
	kept := b.waiters[:0]
	for _, w := range b.waiters {
		pending, unavailable := b.bindStatus(&w)
		if w.sequence > b.committed || pending {
			kept = append(kept, w)
			continue
		}
		if !w.reportUnavailable {
			unavailable = nil
		}
		ready = append(ready, func() { w.done(unavailable) })
	}
	clear(b.waiters[len(kept):])
	b.waiters = kept
	for _, done := range ready {
		done()
	}
}

// bindStatus reports whether a queue that w matches is being bound on an available broker. It also
// returns the error of an unavailable broker with a pending bind, if there is one.
func (b *bindings) bindStatus(w *bindingWaiter) (pending bool, unavailable error) {
	for x := range b.pendingBinds {
		if !w.matches(x.queue) {
			continue
		}
		err := x.remote.QueryError()
		pending = pending || err == nil
		unavailable = cmp.Or(unavailable, err)
	}
	return pending, unavailable
}

// failWaiters fails all waiters because the shard has closed.
func (b *bindings) failWaiters() {
	for _, w := range b.waiters {
		w.done(publish.ErrShardMoving)
	}
	b.waiters = nil
}
