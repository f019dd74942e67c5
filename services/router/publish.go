package router

import (
	"cmp"
	"encoding/json"
	"strconv"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// maxBacklogBytes is the number of uncommitted bytes at which a shard refuses publishes.
const maxBacklogBytes = 64 << 20

// publicationOverhead approximates the memory of a publication, excluding its body.
const publicationOverhead = 512

var (
	errShardOverloaded = protocol.Errorf(protocol.CodeUnavailable, "the queue's shard is overloaded with %d MiB of pending writes: publish again later", maxBacklogBytes>>20)
	errStorageFull     = protocol.Errorf(protocol.CodeUnavailable, "NATS storage is full: free disk space, restart NATS if it does not recover, and publish again")
)

// publication is the state of one publish from its submission until it is stored or refused.
type publication struct {
	publish.Request

	targets        []*queue      // queues that receive a topic publish; set when it is staged
	remainingParts []publishPart // parts of a topic publish that are not stored yet
	filtered       []*queue      // queues whose filters rejected it
	stagedAt       ledger.Key    // shard.lastRemoteKey when it was staged; comparable to segment.Since
	segmentID      ledger.Key    // see segments.publishTag
	receiptStore   broker.Store  // the first store that it was sent to; nil if none
	currentStore   broker.Store  // the store that is currently storing it
	durability     string        // of the weakest confirmed copy; empty if nothing was stored
}

// apply stages the publish, or refuses it.
func (p *publication) apply(sh *shard) {
	if sh.migrations.holdPublish(p) {
		return
	}
	sh.queuedBytes.Add(-p.Size - publicationOverhead)
	err := sh.producers.admit(p.Stamp, p.Route, sh.wall)
	if err == nil {
		if err = sh.stagePublish(p); err != nil {
			sh.producers.fail(p.Stamp, p.Route, err)
		}
	}
	if err != nil && p.Rejection == nil {
		sh.env.replier.Refuse(&p.Request, err)
	}
}

func (sh *shard) stagePublish(p *publication) error {
	switch {
	case p.Rejection != nil:
		return p.Rejection
	case sh.draining:
		return publish.ErrDraining
	case len(sh.remotes) > 0 && sh.env.leases.LeaseState(sh.handle.name) != lease.Held:
		return publish.ErrNoLease // the log rejects a former owner's writes, but a remote broker does not
	}
	if p.Route.Topic != "" {
		return sh.stageTopic(p)
	}
	if err := sh.tombstones.CheckOpen(p.Route.Queue); err != nil {
		return err
	}
	q := sh.queueForRoute(p.Route)
	if err := sh.ensureDefined(q); err != nil {
		return err
	}
	if err := cmp.Or(q.checkPublishSupport(p), sh.admitPublish(p, q)); err != nil {
		if q.ledger == nil && q.jobs == nil && q.segments == nil && q.options == &noOptions && !sh.isOnRemote(q.name) {
			sh.DeleteQueue(q.name) // refused publishes to new queues must not use up memory
		}
		return err
	}
	sh.applyPriorityField(p, q)
	p.stagedAt, p.segmentID = sh.lastRemoteKey, q.segments.publishTag()
	out := broker.Publish{Message: &p.Message, Queue: q.name, Due: p.Due, Spans: p.spanRef(sh.env.tracer), Dedup: p.Dedup, Segment: p.segmentID, Tag: p}
	p.receiptStore = sh.dedupStore(out, q.publishStore(p.Due))
	p.currentStore = p.receiptStore
	if err := p.receiptStore.Publish(out); err != nil {
		return err
	}
	sh.addStaged(q, 1, p.Size)
	sh.addPendingPublishes(p.currentStore, 1)
	return nil
}

// addStaged adjusts the counts of uncommitted publishes, which count toward the limits.
func (sh *shard) addStaged(q *queue, messages, bytes int64) {
	q.staged += messages
	q.stagedBytes += bytes
	sh.liveEntries.Add(messages)
	sh.liveBytes.Add(bytes)
	sh.stagedEntries += messages
	sh.stagedBytes += bytes
}

// Stored acknowledges a publish that a store has confirmed.
func (sh *shard) Stored(tag any, r broker.Receipt) {
	p, ok := tag.(*publication)
	if !ok {
		return
	}
	p.recordDurability(sh)
	sh.addPendingPublishes(p.currentStore, -1)
	if p.Route.Topic != "" {
		sh.onPartStored(p, r)
		return
	}
	q := sh.queueForRoute(p.Route)
	sh.addStaged(q, -1, -p.Size)
	sh.onPublishFinished(p, q)
	if r.Duplicate {
		sh.count(q, ledger.Deduplicated)
	}
	sh.ackPublish(p, r, len(q.consumers))
}

// Rejected replies with an error to a publish that a store did not accept.
func (sh *shard) Rejected(tag any, err error) {
	p, ok := tag.(*publication)
	if !ok {
		return
	}
	sh.addPendingPublishes(p.currentStore, -1)
	if p.Route.Topic != "" {
		sh.finishTopicPublish(p)
	} else {
		q := sh.queueForRoute(p.Route)
		sh.addStaged(q, -1, -p.Size)
		sh.onPublishFinished(p, q)
	}
	sh.producers.fail(p.Stamp, p.Route, err)
	sh.env.replier.Refuse(&p.Request, err)
}

// ackPublish sends the receipt of a publish.
func (sh *shard) ackPublish(p *publication, r broker.Receipt, listeners int) {
	if p.Span != nil {
		tracing.EndPublish(p.Span, uuid.UUID(r.ID).String(), nil)
	}
	if p.Reply == "" {
		return
	}
	if p.IsCall {
		sh.replyToCall(p, uuid.UUID(r.ID))
		return
	}
	sh.ackBuffer = sh.ackTemplateFor(p).appendAck(sh.ackBuffer[:0], r, cmp.Or(p.durability, protocol.DurabilityNone), listeners)
	if err := sh.env.conn.Publish(p.Reply, sh.ackBuffer); err != nil {
		sh.env.log.Debug("failed to send publish receipt", "error", err)
	}
}

// appendAck appends a protocol.PublishAck as JSON. It avoids encoding/json because it runs for
// every message.
func (w *ackTemplate) appendAck(b []byte, r broker.Receipt, durability string, listeners int) []byte {
	b = append(b, w.stream...)
	b = strconv.AppendUint(b, r.Seq, 10)
	if r.Duplicate {
		b = append(b, `,"duplicate":true`...)
	}
	b = append(b, `,"message_id":"`...)
	b = append(b, uuid.UUID(r.ID).String()...)
	b = append(b, w.broker...)
	b = append(b, durability...)
	b = append(b, `","listeners":`...)
	b = strconv.AppendInt(b, int64(listeners), 10)
	return append(b, '}')
}

// replyToCall replies to a call whose message has been stored.
func (sh *shard) replyToCall(p *publication, id uuid.UUID) {
	body, err := []byte("null"), error(nil)
	if p.Route.NamedQueue != "" {
		body, err = p.encodeEnqueueReply(id)
	}
	if err == nil {
		err = sh.env.conn.Publish(p.Reply, body)
	}
	if err != nil {
		sh.env.log.Debug("failed to reply to call", "error", err)
	}
}

// encodeEnqueueReply returns the reply to an enqueue call.
func (p *publication) encodeEnqueueReply(id uuid.UUID) ([]byte, error) {
	return json.Marshal(protocol.EnqueueReply{ReceiptID: cmp.Or(p.ReceiptID, id.String())})
}

// ensureDefined returns an error if q is a named queue without a definition. It checks the
// definition cache, because an update may not have reached the shard yet.
func (sh *shard) ensureDefined(q *queue) error {
	if q.jobs == nil || q.jobs.definition != nil {
		return nil
	}
	config, err := sh.env.definitions.Get(q.jobs.name)
	if err == nil {
		sh.applyDefinition(q.jobs.name, config)
	}
	return err
}
