package staging

import (
	"cmp"
	"encoding/json"
	"log/slog"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Receipts sends publishers the receipts that confirm that their messages were stored.
type Receipts struct {
	Log       *slog.Logger
	Stores    *stores.Set
	Latencies *latency.Recorder
	Conn      shardenv.Conn
	Builtin   shardenv.Builtin
	// Wake makes the shard run another turn, in which it must call Flush.
	Wake func()

	buffer []byte
	frames receiptFrames
	stored []storedPublish // see ObserveLatencies
}

// storedPublish is a publish whose latency has not been recorded yet.
type storedPublish struct {
	histogram   *latency.Histogram
	arrived     int64 // Unix nanoseconds
	traceparent string
}

// ObserveLatencies records the latencies of the publishes that were stored since its last call. The shard's
// clock is out of date when a commit completes, so the shard calls this in the tick that follows. now is in
// Unix nanoseconds.
func (rc *Receipts) ObserveLatencies(now int64) {
	for _, p := range rc.stored {
		p.histogram.Observe(time.Duration(now-p.arrived), now, p.traceparent)
	}
	clear(rc.stored)
	rc.stored = rc.stored[:0]
}

// ack sends the receipt of a publish.
func (rc *Receipts) ack(p *Publication, r broker.Receipt, listeners int) {
	if p.Span != nil {
		tracing.EndPublish(p.Span, uuid.UUID(r.ID).String(), nil)
	}
	if p.receiptStore != nil && !r.Duplicate {
		rc.stored = append(rc.stored, storedPublish{&p.Route.Latencies(rc.Latencies, &p.Message).Publish, p.Message.PublishedAt, latency.Traceparent(p.Message.Headers)})
	}
	if p.Reply == "" {
		return
	}
	if p.IsCall {
		rc.replyToCall(p, uuid.UUID(r.ID))
		return
	}
	rc.buffer = rc.ackTemplateFor(p).AppendAck(rc.buffer[:0], r, cmp.Or(p.durability, protocol.DurabilityNone), listeners)
	if p.Unique != nil {
		rc.buffer = appendUniqueResult(rc.buffer, p.Unique)
	}
	if !p.InFrame {
		if rc.frames.has(p.Stamp.Producer) {
			rc.Flush() // keeps the producer's receipts in order
		}
		rc.send(p.Reply, rc.buffer)
		return
	}
	if rc.frames.isEmpty() {
		rc.Wake() // the current turn may already have called Flush
	}
	rc.frames.add(p, rc.buffer, rc.send)
}

// Flush sends the receipts that were collected in frames.
func (rc *Receipts) Flush() {
	if !rc.frames.isEmpty() {
		rc.frames.flush(rc.send)
	}
}

func (rc *Receipts) send(subject string, data []byte) {
	if err := rc.Conn.Publish(subject, data); err != nil {
		rc.Log.Debug("failed to send publish receipt", "error", err)
	}
}

// replyToCall replies to a call whose message has been stored.
func (rc *Receipts) replyToCall(p *Publication, id uuid.UUID) {
	body, err := []byte("null"), error(nil)
	if p.Route.NamedQueue != "" {
		body, err = json.Marshal(wire.EnqueueReply{ReceiptID: cmp.Or(p.ReceiptID, id.String())})
	}
	if err == nil {
		err = rc.Conn.Publish(p.Reply, body)
	}
	if err != nil {
		rc.Log.Debug("failed to reply to call", "error", err)
	}
}

// ackTemplateFor returns the pre-encoded receipt of the broker that stored p. If nothing was
// stored, it returns that of the topic's broker.
func (rc *Receipts) ackTemplateFor(p *Publication) *stores.AckTemplate {
	r := rc.Stores.RemoteOfStore(p.receiptStore)
	if p.receiptStore == nil && p.Route.Topic != "" {
		r = rc.Stores.TopicRemote(p.Route.Topic)
	}
	if r != nil {
		return &r.AckTemplate
	}
	return &stores.BuiltinAckTemplate
}

// durabilityLevels lists the receipt values from weakest to strongest.
var durabilityLevels = []string{
	protocol.DurabilityNone, protocol.DurabilityMemory, protocol.DurabilityInterval,
	protocol.DurabilityReplicated, protocol.DurabilityFsync,
}

// weaker returns the weaker of two durability levels, or b if a is empty.
func weaker(a, b string) string {
	if a == "" || a == b || slices.Index(durabilityLevels, b) < slices.Index(durabilityLevels, a) {
		return b
	}
	return a
}

// recordDurability updates p.durability after p.currentStore has confirmed the publish. The receipt reports the weakest
// store that can come to hold the message. Spilling, retries and dead letters move a message from a remote broker into
// the ledger, and a scheduled message can move to its queue's broker when it is due.
func (rc *Receipts) recordDurability(p *Publication) {
	r := rc.Stores.RemoteOfStore(p.currentStore)
	switch {
	case p.currentStore == rc.Stores.Builtin && (p.Due == 0 || p.receiptOnly):
		rc.limitDurability(p, nil, "")
	case p.currentStore != rc.Stores.Builtin && r == nil: // the broker was detached meanwhile, so nothing can be promised
		p.durability = protocol.DurabilityNone
	case p.Route.Topic == "":
		if r == nil {
			r = rc.Stores.RemoteOfStore(rc.Stores.ForQueue(p.Route.Queue, ""))
		}
		rc.limitDurability(p, r, p.Route.Queue)
	default:
		for _, q := range p.targets {
			rc.limitDurability(p, cmp.Or(r, q.Remote()), q.Name)
		}
	}
}

// limitDurability lowers p.durability to that of the ledger and, unless r is nil, to that of a queue on r.
func (rc *Receipts) limitDurability(p *Publication, r *stores.Remote, queueName string) {
	p.durability = weaker(p.durability, rc.Builtin.Durability(""))
	if r != nil {
		p.durability = weaker(p.durability, r.Durability(queueName))
	}
}
