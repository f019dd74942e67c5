// Package topic binds subscribers' queues to topics and unbinds them when their retention ends.
//
// An observer is a durable subscriber: its queue keeps receiving the topic after it disconnects, for good if it has a
// stable name and otherwise for a retention period. A listener is a non-durable subscriber: its queue is deleted when it
// disconnects.
package topic

import (
	"cmp"
	"encoding/json"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// binding records that a queue receives its topic. It is stored as ledger metadata, so it survives
// a failover.
type binding struct {
	// DetachedAt is when the queue lost its last consumer. It is zero while the queue has one.
	DetachedAt time.Time `json:"detached_at,omitzero"`
	// Until is when a queue without consumers stops receiving its topic. It is zero if the
	// retention is unlimited.
	Until time.Time `json:"until,omitzero"`
	// Ended is set once the retention has expired. The queue keeps its messages but receives no new
	// ones.
	Ended bool `json:"ended,omitempty"`
	// MissedBefore is the number of missed messages (published after the retention had expired)
	// that an earlier, deleted queue of the same name left in this queue's counter.
	MissedBefore uint64 `json:"missed_before,omitempty"`
	// Naming selects the default retention. If it is empty, the default is that of wire.NamingFunction.
	Naming wire.Naming `json:"naming,omitempty"`
	// User is the authenticated user of the latest consumer, if any.
	User string `json:"user,omitempty"`
	// Filters is empty unless the queue belongs to a consumer group.
	Filters memberFilters `json:"filters,omitempty"`
}

// bindingKeyPrefix, followed by a queue name, is the ledger metadata key of a binding.
const bindingKeyPrefix = "bind/"

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	stores.Metadata
	Count(queueName string, c ledger.Counter, n uint64)
	DeleteQueue(name string)
	Queue(name string) *ledger.Queue
	Queues() iter.Seq[*ledger.Queue]
}

// Shard applies the start and the end of a subscription to the other components.
type Shard interface {
	// OnBound is called when a queue starts to receive its topic.
	OnBound(q *queue.Queue)
	// DeleteQueue deletes the shard's state for a queue.
	DeleteQueue(name string) bool
}

// Workers is the part of workers.Cache that this package uses.
type Workers interface {
	// RefreshedSince reports whether the workers were read from the registry after t.
	RefreshedSince(t int64) bool
}

// Presence is the part of workers.Presence that this package uses.
type Presence interface {
	// LastReset returns when the workers last became able to reach this router.
	LastReset() int64
}

// Bindings holds a shard's topics, the bindings of their queues and the timers that end them.
type Bindings struct {
	Clock    *clock.Tick
	Log      *slog.Logger
	Ledger   Ledger
	Stores   *stores.Set
	Queues   *queue.Table
	Tracker  queue.Tracker
	Shard    Shard
	Workers  Workers
	Presence Presence

	// Waiters holds the requests that wait for bindings to be committed and confirmed.
	Waiters Waiters

	byQueue map[*queue.Queue]*binding
	byTopic map[string]*Topic
	missed  missedTracker
	// unconfirmed holds restored bindings for which no consumer has been reported since the shard
	// was opened at openedAt. They are treated as having no consumer once the registry has been
	// read and the workers have had time to reconnect.
	unconfirmed map[*queue.Queue]struct{}
	openedAt    int64
	// retained holds the queues that receive their topics without a consumer. nextExpiry is the
	// earliest end of their retention, in Unix nanoseconds.
	retained   map[*queue.Queue]struct{}
	nextExpiry int64
	// incomplete holds the groups that have both consumers and offline filters. Their filters are checked for expiry at
	// nextFilterCheck.
	incomplete      map[*queue.Queue]struct{}
	nextFilterCheck int64
	deleted         map[*queue.Queue]bool // by an operator
	// deleteScheduled holds the defunct queues and the earliest times of their deletion, which allow their
	// last counts to be committed.
	deleteScheduled map[*queue.Queue]int64
}

// Restore loads the bindings that previous owners of the shard persisted.
func (b *Bindings) Restore() {
	b.unconfirmed, b.openedAt = make(map[*queue.Queue]struct{}), b.Clock.Now
	b.retained, b.incomplete = make(map[*queue.Queue]struct{}), make(map[*queue.Queue]struct{})
	b.byQueue, b.byTopic = make(map[*queue.Queue]*binding), make(map[string]*Topic)
	b.deleted, b.deleteScheduled = make(map[*queue.Queue]bool), make(map[*queue.Queue]int64)
	b.missed = newMissedTracker(b.Log, func(name string, n uint64) { b.Ledger.Count(name, ledger.Missed, n) })
	for name, value := range stores.WithPrefix(b.Ledger, bindingKeyPrefix) {
		q := b.Queues.GetOrCreate(name)
		b.byQueue[q] = new(binding)
		if err := json.Unmarshal(value, b.byQueue[q]); err != nil {
			b.Log.Warn("failed to decode topic binding; the queue stays bound", "queue", name, "error", err)
		}
		if b.byQueue[q].Ended {
			b.missed.add(q.Topic(), q.Name)
			b.UnbindIfExpired(q) // the previous owner may have stopped before unbinding
			continue
		}
		b.addToTopic(q)
		b.reportAbsence(q)
		switch {
		case b.byQueue[q].DetachedAt.IsZero(), q.IsEphemeral():
			b.unconfirmed[q] = struct{}{}
		case !b.byQueue[q].Until.IsZero() && q.Options.Retention != protocol.RetentionForever:
			b.retain(q)
		}
	}
	for stored := range b.Ledger.Queues() {
		if n, ok := scope.ParseSubscriber(stored.Name); ok && n.Kind == scope.KindListener {
			if q := b.Queues.GetOrCreate(stored.Name); b.IsDefunct(q) {
				b.scheduleQueueDelete(q)
			}
		}
	}
}

// IsBound reports whether q has a binding, even one whose retention has expired.
func (b *Bindings) IsBound(q *queue.Queue) bool { return b.byQueue[q] != nil }

// OnConsumerAttached binds q to its topic and cancels its retention timer.
func (b *Bindings) OnConsumerAttached(q *queue.Queue) {
	if q.Topic() == "" {
		return
	}
	delete(b.unconfirmed, q)
	delete(b.retained, q)
	missedBefore := b.missedBefore(q)
	delete(b.deleted, q)
	before := cmp.Or(b.byQueue[q], &binding{Ended: true})
	x := &binding{MissedBefore: missedBefore, Filters: before.Filters}
	if q.Kind() != scope.KindListener {
		x.Naming, x.User = identify(q)
	}
	if !before.DetachedAt.IsZero() { // the other members get a whole retention period to return
		x.Filters = x.Filters.offlineSince(b.now())
	}
	b.byQueue[q] = x
	if before.Ended {
		b.missed.remove(q.Topic(), q.Name)
		b.addToTopic(q)
	}
	if b.syncFilters(q) || before.Ended || !before.DetachedAt.IsZero() || x.Naming != before.Naming || x.User != before.User {
		b.persist(q)
	}
}

// OnConsumerDetached updates the binding of q if q has lost its last consumer. A listener's queue
// is deleted. An observer's queue keeps receiving its topic for the current retention period,
// unless its broker stores no messages.
func (b *Bindings) OnConsumerDetached(q *queue.Queue) {
	if b.byQueue[q] == nil {
		return
	}
	if b.syncFilters(q) {
		b.persist(q)
	}
	if len(q.Consumers) > 0 {
		return
	}
	delete(b.unconfirmed, q)
	switch {
	case q.Kind() == scope.KindListener:
		b.unbind(q)
		for e := range b.Stores.EntriesOf(q.Name) {
			b.Tracker.Discard(e)
		}
		b.scheduleQueueDelete(q)
	case q.IsEphemeral():
		b.leaveTopic(q)
	case b.byQueue[q].DetachedAt.IsZero():
		b.startRetention(q)
	}
}

// OnMigrated binds q on its new broker and restarts its retention. If that broker stores no messages and q
// is known to have no consumer, q leaves its topic instead.
func (b *Bindings) OnMigrated(q *queue.Queue) {
	if x := b.byQueue[q]; x == nil || x.Ended {
		return
	}
	if _, unconfirmed := b.unconfirmed[q]; !unconfirmed && q.IsEphemeral() && len(q.Consumers) == 0 {
		b.leaveTopic(q)
		return
	}
	b.bindRemote(q)
	b.restartRetention(q)
}

// leaveTopic removes q from its topic. The binding is kept as expired while q may still have
// messages on a previous broker.
func (b *Bindings) leaveTopic(q *queue.Queue) {
	if slices.ContainsFunc(b.Stores.Remotes, q.IsPreviousBroker) || q.Stored != nil && q.Stored.Live > 0 {
		b.endRetention(q)
		return
	}
	b.unbind(q)
}

// unbind removes q from its topic and deletes its binding.
func (b *Bindings) unbind(q *queue.Queue) {
	delete(b.unconfirmed, q)
	delete(b.retained, q)
	if !b.byQueue[q].Ended {
		b.removeFromTopic(q)
	}
	b.missed.remove(q.Topic(), q.Name)
	delete(b.byQueue, q)
	q.SetAbsence(queue.Absence{})
	b.Stores.Unbind(q.Name, q.Topic())
	b.persist(q)
}

func (b *Bindings) persist(q *queue.Queue) {
	b.Waiters.staged++
	if err := stores.PutJSON(b.Ledger, bindingKeyPrefix+q.Name, b.byQueue[q], &b.Waiters); err != nil {
		b.Waiters.committed++ // the entry will never commit, so waiters must not wait for it
		b.Log.Error("failed to persist topic binding", "queue", q.Name, "error", err)
	}
}

// bindRemote binds q to its topic on its remote broker. Waiters are notified when the broker
// confirms.
func (b *Bindings) bindRemote(q *queue.Queue) {
	r := b.Stores.RemoteOfStore(q.Store())
	if r == nil {
		return
	}
	key := remoteBinding{q, r}
	if b.Waiters.pendingBinds == nil {
		b.Waiters.pendingBinds = make(map[remoteBinding]struct{})
	}
	b.Waiters.pendingBinds[key] = struct{}{}
	r.Store.Bind(q.Name, q.Topic(), func() { b.Waiters.finishBinds(func(x remoteBinding) bool { return x == key }) })
}

// Tick expires unconfirmed bindings and retentions, deletes queues whose subscribers are gone for
// good, and counts the messages that expired queues have missed.
func (b *Bindings) Tick() {
	b.expireUnconfirmed()
	b.expireRetentions()
	b.expireFilters()
	b.Waiters.notifyWaiters() // a broker may have become unavailable
	maps.DeleteFunc(b.deleteScheduled, b.tryDeleteQueue)
	b.missed.tick(b.Clock.Now)
}

// expireUnconfirmed detaches the restored bindings whose consumers have not reconnected in time.
// Observers get the configured grace period.
func (b *Bindings) expireUnconfirmed() {
	if len(b.unconfirmed) == 0 || b.Clock.Now < b.openedAt+workers.Timeout || !b.Workers.RefreshedSince(b.openedAt) {
		return
	}
	settings := b.Queues.Settings.Current()
	inGracePeriod := b.Clock.Now < b.openedAt+int64(settings.ObserverGrace())
	for q := range b.unconfirmed {
		if q.Kind() == scope.KindListener || !inGracePeriod {
			b.OnConsumerDetached(q)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (b *Bindings) NextDeadline() int64 {
	next := clock.Never
	if len(b.unconfirmed) > 0 {
		next = max(b.openedAt+workers.Timeout, b.Clock.Now+int64(time.Second))
	}
	if len(b.retained) > 0 {
		wait := b.nextExpiry - b.Clock.Wall
		if wait <= 0 { // expired, but the registry has not been read yet
			wait = int64(100 * time.Millisecond)
		}
		next = min(next, b.Clock.Now+wait)
	}
	if len(b.incomplete) > 0 {
		next = min(next, b.nextFilterCheck)
	}
	if len(b.Waiters.waiting) > 0 && len(b.Waiters.pendingBinds) > 0 {
		next = min(next, b.Clock.Now+int64(time.Second))
	}
	for _, notBefore := range b.deleteScheduled {
		next = min(next, max(notBefore, b.Clock.Now+int64(time.Second)))
	}
	return min(next, b.missed.nextDeadline())
}

// Describe adds q's binding to info. It excludes from the missed counter the messages that an
// earlier, deleted queue of the same name missed.
func (b *Bindings) Describe(q *queue.Queue, info *wire.QueueInfo) {
	if x := b.byQueue[q]; x != nil {
		info.DetachedAt, info.Receiving = x.DetachedAt, !x.Ended
		if q.Kind() != scope.KindListener {
			info.Retention, info.RetentionDefault = b.retention(q), q.Options.Retention == "" && (q.IsEphemeral() || !b.isKeptByName(q))
		}
		if len(q.Consumers) > 0 {
			info.OfflineFilters = x.Filters.offline()
		}
		if info.Receiving {
			info.RetainedUntil = x.Until
		}
	}
	if n := info.Counters[wire.CountMissed]; n > 0 {
		info.Counters[wire.CountMissed] = n - min(n, b.missedBefore(q))
	}
}
