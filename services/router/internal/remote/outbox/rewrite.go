package outbox

import (
	"math"
	"math/rand/v2"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// maxGapDoublings limits the pause before a FIFO group is written again to 64 times retryDelay.
const maxGapDoublings = 6

// Absence describes a time at which the brokers of a queue had no ready message.
type Absence struct {
	At         int64 // a clock.Clock value
	HasDelayed bool  // they have reported delayed messages, then or later
}

// visitMissing calls f for the kept messages that were expected before a, and have not reached the shard since.
func (o *Outbox) visitMissing(queueName string, a Absence, f func(k *kept)) {
	o.Kept.visit(queueName, func(k *kept) bool {
		if k.expectedAt < a.At && !o.isBeingPurged(k) && (!k.mayBeDelayed || !a.HasDelayed) && !o.isLive(k) {
			f(k)
		}
		return true
	})
}

// isLive reports whether the shard has the latest delivery of k, even if its broker has requeued it.
func (o *Outbox) isLive(k *kept) bool { return k.arrivedAs != 0 && o.Stores.Entry(k.arrivedAs) != nil }

// FindMissing reports whether RewriteMissing would write a message, and the most rewrites that one of those has had.
func (o *Outbox) FindMissing(queueName string, a Absence) (isMissing bool, rewrites int) {
	o.visitMissing(queueName, a, func(k *kept) { isMissing, rewrites = true, max(rewrites, int(k.rewrites)) })
	return isMissing, rewrites
}

// RewriteMissing writes the kept messages of a queue again that were expected before a and have not reached the shard since.
// It returns their number.
func (o *Outbox) RewriteMissing(queueName string, a Absence) (n int) {
	o.visitMissing(queueName, a, func(k *kept) {
		o.rewrite(k)
		n++
	})
	return n
}

// rewrite makes the broker get another copy of k, in order with the queue's other writes. The copy has a number of its own,
// because the store drops one that it has settled recently.
func (o *Outbox) rewrite(k *kept) {
	k.copy = broker.MinImportCopy + rand.Uint32N(1<<30) //nolint:gosec // not a secret
	k.rewrites, k.mayBeDelayed = min(k.rewrites, math.MaxUint16-1)+1, false
	if k.write == nil {
		o.lineOf(k.record).addRewrite(k)
	}
}

func (l *line) addRewrite(k *kept) {
	l.add(&outgoing{record: k.record, stagedAt: l.Stores.LastKey(), kept: k, isRewrite: true})
	l.mustRewind = true
}

// SettleIfAhead must be called for each message m that a remote broker has delivered as the entry e of q. If m has overtaken
// a message of its FIFO group, which is usually lost, SettleIfAhead settles e without an effect and returns true. The
// group is then written again in order. Holding e back instead would fill the prefetch window in front of those copies.
func (o *Outbox) SettleIfAhead(q *queue.Queue, e *broker.Entry, m *message.Message) bool {
	k := o.Kept.find(q.Name, m.Number)
	if k == nil {
		return false
	}
	r := o.Stores.RemoteOf(e)
	missing := o.missingPredecessor(q, k)
	if missing == nil || !r.Store.Transfer(e, func(settle func()) bool { return stores.AfterCommit(o.Ledger, settle) == nil }) {
		k.arrivedAs, k.expectedAt, k.mayBeDelayed = e.Key, o.Clock.Now, false
		return false
	}
	queue.MarkSettled(e)
	if id, _ := r.Store.CopyID(e); k.rewrites == 0 || id.Copy == k.copy { // otherwise a later copy follows
		o.rewriteGroup(q, missing)
	}
	return true
}

// missingPredecessor returns the message that must be delivered before k if the shard does not have it, or nil. Package
// migrate orders the messages of a queue that is on several brokers.
func (o *Outbox) missingPredecessor(q *queue.Queue, k *kept) *kept {
	if !q.IsFIFO() || !q.IsRemote() || !o.keeps(q.Remote()) || o.Segments.HasPending(q) {
		return nil
	}
	p := k.predecessor(q)
	for p != nil && o.isDelayed(p) {
		p = p.predecessor(q)
	}
	if p == nil || o.holds(p) || o.isBeingPurged(p) {
		return nil
	}
	return p
}

// isDelayed reports whether k is known to wait for a retry on its broker, outside the order of its group.
func (o *Outbox) isDelayed(k *kept) bool { return k.expectedAt > o.Clock.Now }

// holds reports whether the latest delivery of k is unsettled in the shard.
func (o *Outbox) holds(k *kept) bool {
	return slices.ContainsFunc(o.Stores.Remotes, func(r *stores.Remote) bool { return r.Store.Holds(k.arrivedAs) })
}

// rewriteGroup writes the messages of missing's group again, except those that the shard has. It pauses first if missing was
// lost before, because a policy of the broker may drop it each time.
func (o *Outbox) rewriteGroup(q *queue.Queue, missing *kept) {
	first, losses, n := missing, missing.rewrites, 0
	for first.predecessor(q) != nil {
		first = first.predecessor(q)
	}
	for k := first; k != nil; k = k.successor(q) {
		if !o.holds(k) && !o.isDelayed(k) && !o.isBeingPurged(k) {
			o.rewrite(k)
			n++
		}
	}
	if losses > 0 {
		o.lineOf(missing.record).pause(retryDelay << min(losses-1, maxGapDoublings))
	}
	o.Queues.Log.Warn("a message of a FIFO group is missing from the broker; writing the group again", "queue", q.Name, "messages", n)
}
