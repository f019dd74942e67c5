package topic

import (
	"cmp"
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// retention returns how long the queue keeps receiving its topic without a subscriber.
func (b *Bindings) retention(q *queue.Queue) protocol.Retention {
	switch {
	case q.IsEphemeral():
		return "0s"
	case q.Options.Retention != "":
		return q.Options.Retention
	case b.isKeptByName(q), q.IsRemote() && (b.byQueue[q].Naming != wire.NamingGenerated || q.BrokerDefaults().KeepsGeneratedObservers):
		return protocol.RetentionForever
	default:
		settings := b.Queues.Settings.Current()
		return protocol.Retention(settings.SubscriberRetention().String())
	}
}

// isKeptByName reports whether q has a stable name, and no operator has chosen a retention for all subscribers. It compares the
// setting's value, because a configuration that `config show` has printed sets every key to its default.
func (b *Bindings) isKeptByName(q *queue.Queue) bool {
	return b.byQueue[q].Naming == wire.NamingStable && b.Queues.Settings.Current().SubscriberRetentionMs == wire.DefaultSubscriberRetentionMs
}

// identify returns the Naming and the authenticated user of a queue that has consumers. One member with a stable name
// suffices for a group.
func identify(q *queue.Queue) (naming wire.Naming, user string) {
	for _, c := range q.Consumers {
		if naming != wire.NamingStable {
			naming = cmp.Or(c.Naming, wire.NamingOf(q.Name))
		}
		user, _ = clientwire.SplitWorker(c.Worker.ID)
	}
	if user == protocol.LocalUser {
		user = ""
	}
	return naming, user
}

// now returns the time of day of the current tick.
func (b *Bindings) now() time.Time { return time.Unix(0, b.Clock.Wall).UTC() }

// reportAbsence passes to q whether it stores messages for a subscriber or group member that is offline.
func (b *Bindings) reportAbsence(q *queue.Queue) {
	x := b.byQueue[q]
	a := queue.Absence{Since: x.DetachedAt, Account: cmp.Or(x.User, q.Name)}
	for _, f := range x.Filters.offline() {
		if a.Filters = append(a.Filters, f.Filter); x.DetachedAt.IsZero() {
			a.Since = f.OfflineSince // the last one is the oldest
		}
	}
	if x.Ended || a.Since.IsZero() {
		a = queue.Absence{}
	}
	q.SetAbsence(a)
}

// Expire ends the retention of a subscriber without consumers, or else forgets the filters of its offline members.
func (b *Bindings) Expire(name string) (wire.ObserverExpireReply, error) {
	q := b.Queues.Lookup(name)
	x, reply := b.byQueue[q], wire.ObserverExpireReply{Queue: name}
	if x == nil || q.Kind() == scope.KindListener {
		return reply, protocol.Errorf(protocol.CodeNotFound, "no observer or group has the queue %.300s", name)
	}
	if _, unconfirmed := b.unconfirmed[q]; unconfirmed || !b.Queues.RegistryLoaded {
		return reply, protocol.Errorf(protocol.CodeUnavailable, "cannot expire %s yet: its workers may be reconnecting after a failover; repeat the request in a minute", name)
	}
	switch reply.Receiving = len(q.Consumers) > 0; {
	case reply.Receiving:
		reply.Filters = len(x.Filters.offline())
		x.Filters = x.Filters[:len(x.Filters)-reply.Filters]
		b.syncFilters(q)
		b.persist(q)
	case !x.Ended:
		b.endRetention(q)
	}
	return reply, nil
}

// startRetention starts the period in which q receives its topic without a consumer.
func (b *Bindings) startRetention(q *queue.Queue) {
	b.byQueue[q].DetachedAt, b.byQueue[q].Naming = b.now(), cmp.Or(b.byQueue[q].Naming, wire.NamingOf(q.Name))
	b.reportAbsence(q)
	b.restartRetention(q)
	if b.byQueue[q].Until.Equal(b.byQueue[q].DetachedAt) { // the retention is zero
		b.endRetention(q)
	}
}

// restartRetention restarts the retention period of a queue without consumers, using the retention
// of its current broker.
func (b *Bindings) restartRetention(q *queue.Queue) {
	if b.byQueue[q].DetachedAt.IsZero() {
		return
	}
	delete(b.retained, q)
	b.byQueue[q].Until = time.Time{}
	if period, limited := b.retention(q).Duration(); limited {
		b.byQueue[q].Until = b.now().Add(period)
		b.retain(q)
	}
	b.persist(q)
}

// retain tracks q until its retention expires.
func (b *Bindings) retain(q *queue.Queue) {
	b.retained[q] = struct{}{}
	b.nextExpiry = min(b.nextExpiry, b.byQueue[q].Until.UnixNano()) // expireRetentions recomputes the minimum
}

// expireRetentions ends the retentions that have expired. After a failover or a NATS outage,
// subscribers first get a grace period to reconnect.
func (b *Bindings) expireRetentions() {
	if len(b.retained) == 0 || b.Clock.Wall < b.nextExpiry {
		return
	}
	unavailable := max(b.openedAt, b.Presence.LastReset())
	if !b.Workers.RefreshedSince(unavailable) {
		return
	}
	settings := b.Queues.Settings.Current()
	b.nextExpiry = math.MaxInt64
	for q := range b.retained {
		period, _ := b.retention(q).Duration()
		graceEnd := b.Clock.Wall - (b.Clock.Now - unavailable) + int64(min(period, settings.ObserverGrace()))
		until := max(b.byQueue[q].Until.UnixNano(), graceEnd)
		if until > b.Clock.Wall {
			b.nextExpiry = min(b.nextExpiry, until)
			continue
		}
		b.endRetention(q)
	}
}

// endRetention removes q from its topic. The queue keeps its messages.
func (b *Bindings) endRetention(q *queue.Queue) {
	delete(b.retained, q)
	b.byQueue[q].Ended = true
	b.reportAbsence(q)
	b.removeFromTopic(q)
	b.missed.add(q.Topic(), q.Name)
	b.UnbindIfExpired(q)
	b.persist(q)
}

// UnbindIfExpired removes the broker's topic binding of a queue whose retention has expired. It
// does nothing while publishes addressed to the queue are unconfirmed, because the broker still has
// to route them.
func (b *Bindings) UnbindIfExpired(q *queue.Queue) {
	if r := q.Remote(); r != nil && q.Staged() == 0 && b.byQueue[q] != nil && b.byQueue[q].Ended {
		r.Store.Unbind(q.Name, q.Topic())
	}
}

// missedBefore returns the number of topic messages that an earlier, deleted queue of the same name
// missed. The ledger keeps a deleted queue's counters for queueDeleteDelay, so a queue recreated
// within that time inherits them.
func (b *Bindings) missedBefore(q *queue.Queue) uint64 {
	switch {
	case b.byQueue[q] != nil:
		return b.byQueue[q].MissedBefore
	case b.deleted[q]:
		return b.Queues.Counters(q.Name)[ledger.Missed]
	default:
		return 0
	}
}

// RecordPublish counts an accepted publish as missed by the topic's expired queues.
func (b *Bindings) RecordPublish(name string) { b.missed.recordPublish(name) }
