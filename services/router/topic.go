package router

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// topic lists the queues that are bound to a topic. They are all in the same shard, so a publish is
// one ledger record regardless of their number. The slices are replaced, never modified, because
// pending publishes reference them.
type topic struct {
	queues []*queue
	copies []broker.Copy // parallel to queues; used if every queue receives the publish unmodified
}

// addToTopic adds q to its topic and binds it on its broker.
func (sh *shard) addToTopic(q *queue) {
	t := sh.topics[q.topic]
	if t == nil {
		t = &topic{}
		sh.topics[q.topic] = t
	}
	t.queues = append(slices.Clip(t.queues), q)
	t.copies = append(slices.Clip(t.copies), broker.Copy{Queue: q.name})
	sh.bindRemote(q)
	sh.scheduleUnbinds(q)
}

// removeFromTopic removes q from its topic's list of queues.
func (sh *shard) removeFromTopic(q *queue) {
	t := sh.topics[q.topic]
	i := slices.Index(t.queues, q)
	t.queues = slices.Delete(slices.Clone(t.queues), i, i+1)
	t.copies = slices.Delete(slices.Clone(t.copies), i, i+1)
	if len(t.queues) == 0 {
		delete(sh.topics, q.topic)
	}
}

// stageTopic stages a publish for each matching queue of its topic. If there is none, the publish
// succeeds immediately and nothing is stored.
func (sh *shard) stageTopic(p *publication) error {
	t := sh.topics[p.Route.Topic]
	pubSub := sh.pubSubRemote(p.Route.Topic)
	if t == nil && pubSub == nil {
		sh.missed.recordPublish(p.Route.Topic)
		sh.ackPublish(p, broker.Receipt{ID: p.Message.ID}, 0)
		return nil
	}
	if t == nil {
		return sh.publishToPubSub(p, pubSub)
	}
	copies := sh.resolveCopies(t, p)
	if len(p.targets) == 0 {
		sh.missed.recordPublish(p.Route.Topic)
		sh.countFiltered(p)
		sh.ackPublish(p, broker.Receipt{ID: p.Message.ID}, len(p.filtered))
		return nil
	}
	for _, q := range p.targets {
		if err := q.checkPublishSupport(p); err != nil {
			return err
		}
	}
	if err := sh.admitPublish(p, p.targets...); err != nil {
		return err
	}
	sh.applyPriorityField(p, p.targets...)
	p.stagedAt = sh.lastRemoteKey
	for _, q := range p.targets {
		p.segmentID = max(p.segmentID, q.segments.publishTag())
	}
	err := sh.publishTopic(p, copies)
	if err == nil {
		sh.addStagedTopic(p, 1)
	}
	return err
}

// publishToPubSub publishes p on a pub/sub broker for its external subscribers.
func (sh *shard) publishToPubSub(p *publication, r *shardRemote) error {
	if err := checkPublishSupport(r, p); err != nil {
		return err
	}
	p.receiptStore = r.store
	err := sh.storePart(p, publishPart{store: r.store})
	if err == nil {
		sh.addStagedTopic(p, 1)
	}
	return err
}

// addStagedTopic adds (sign 1) or removes (sign -1) a topic publish in the staged counts. Each
// queue counts a message and its bytes, but the shard counts the shared body only once.
func (sh *shard) addStagedTopic(p *publication, sign int64) {
	for _, q := range p.targets {
		q.staged += sign
		q.stagedBytes += sign * p.Size
	}
	n := sign * int64(len(p.targets))
	sh.liveEntries.Add(n)
	sh.liveBytes.Add(sign * p.Size)
	sh.stagedEntries += n
	sh.stagedBytes += sign * p.Size
}

// finishTopicPublish removes a stored or refused topic publish from the staged counts.
func (sh *shard) finishTopicPublish(p *publication) {
	sh.addStagedTopic(p, -1)
	for _, q := range p.targets {
		sh.onPublishFinished(p, q)
		q.unbindIfExpired()
	}
}

// onTopicStored acknowledges a topic publish whose parts are all stored.
func (sh *shard) onTopicStored(p *publication, r broker.Receipt) {
	sh.finishTopicPublish(p)
	if r.Duplicate {
		sh.ledger.Count("", ledger.Deduplicated, 1)
	} else {
		sh.missed.recordPublish(p.Route.Topic)
		sh.countFiltered(p)
	}
	sh.ackPublish(p, r, len(p.targets)+len(p.filtered))
}

// isDefunct reports whether q belongs to a departed listener or was deleted by an operator.
func (q *queue) isDefunct() bool {
	return q.binding == nil && (q.deleted || q.kind == scope.KindListener)
}

// handleOrphan disposes of an entry in a defunct queue. It discards a new message, and dead-letters
// a redriven one again with an explanation.
func (sh *shard) handleOrphan(e *broker.Entry, q *queue) {
	sh.scheduleQueueDelete(q)
	if e.Generation == 0 {
		sh.discard(e)
		return
	}
	meta := sh.storeOf(e).Meta(e)
	meta.Reason, meta.Error = protocol.ReasonListenerGone, "the listener is no longer connected: discard the message, or publish it again"
	meta.LastFailure, meta.FirstFailure, meta.Due = sh.wall, sh.wall, 0
	if sh.deadLetter(e, meta) {
		e.OwnerState = stateSettled
		return
	}
	e.OwnerState = stateOrphaned
	sh.orphans = append(sh.orphans, e)
}

// retryOrphans dead-letters the orphans that arrived before the DLQ shards were known.
func (sh *shard) retryOrphans() {
	if len(sh.orphans) == 0 || !sh.env.handoverTargets.Known() {
		return
	}
	orphans := sh.orphans
	sh.orphans = nil
	for _, e := range orphans {
		if e.OwnerState == stateOrphaned {
			sh.handleOrphan(e, sh.queueOf(e))
		}
	}
}
