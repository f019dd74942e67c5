package delivery

import (
	"errors"
	"maps"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// maxFrameBytes limits the size of a frame (a batch of deliveries in one NATS message), because a
// worker keeps the whole frame in memory while it references any body in it. A single delivery may
// exceed the limit.
const maxFrameBytes = 32 << 10

// frameBatcher collects the deliveries of one dispatch round into frames, one or a few per worker.
// All frames are sent at the end of the round.
type frameBatcher struct {
	open       map[string]*openFrame // by subject
	pending    []*openFrame
	free       freeList[openFrame]
	lastNumber uint64 // number of the newest frame
	token      []byte
}

// openFrame is a frame that has not been sent yet.
type openFrame struct {
	subject    string
	number     uint64
	buf        []byte
	deliveries []*Delivery
}

// addToFrame appends d to its worker's frame.
func (sn *Sender) addToFrame(d *Delivery, m *broker.Message) {
	e, c := d.Entry, d.Consumer
	sn.frames.token = sn.Tracker.signer.Append(sn.frames.token[:0], d.token)
	headers := sn.Traces.start(d, m)
	d.requestsStart = sn.Tracker.losses.needsStartReport(d)
	membership := d.Queue.Membership(e)
	item := frame.Delivery{
		Subscription: c.ID, Token: sn.frames.token, ID: e.ID, Attempt: e.Attempt, Generation: e.Generation,
		MaxRetries: c.MaxAttempts, TimeoutMs: c.Timeout / int64(time.Millisecond),
		Priority: m.Priority, Group: m.Group, Headers: headers, Body: m.Body, Unsampled: sn.isUnsampled(headers),
		FIFO: d.Queue.IsFIFO(), Traced: d.SpanContext().IsValid(), KeepsResult: d.Queue.KeepsResults() || membership.NeedsResult(),
		Concurrency: c.DefaultConcurrency(), ReportStart: d.requestsStart, Prefetched: d.isPrefetched, StartsTrace: d.startsTrace,
	}
	if membership.Join != 0 && !d.Queue.KeepsResults() {
		item.JoinRoute = sn.JoinRoute(d.Queue.Name, membership.Join)
	}
	if c.ServesAllExecutions() {
		item.Execution = c.Execution
	}
	if item.PayloadLimit = sn.PayloadLimit; len(sn.Stores.Remotes) == 0 {
		item.PayloadLimit = min(sn.PayloadLimit, sn.BuiltinPayloadLimit)
	}
	if membership.Consumes != 0 && headers[clientwire.HeaderResults] != nil {
		if page := sn.JoinResults(d.Queue.Name, membership.Consumes, maxFrameBytes-item.Size()); page != "" {
			item.Headers = maps.Clone(headers)
			item.Headers[clientwire.HeaderResultsPage] = []string{page}
		}
	}
	fr := sn.frameFor(c.FrameSubject, item.Size())
	fr.buf = frame.AppendDelivery(fr.buf, &item)
	fr.deliveries = append(fr.deliveries, d)
	d.frame = fr.number
}

// frameFor returns the open frame for subject, starting a new one if size more bytes do not fit.
func (sn *Sender) frameFor(subject string, size int) *openFrame {
	fr := sn.frames.open[subject]
	if fr != nil && len(fr.buf)+size <= maxFrameBytes {
		return fr
	}
	if sn.frames.open == nil {
		sn.frames.open = make(map[string]*openFrame)
	}
	fr = sn.frames.free.Get()
	sn.frames.lastNumber++
	fr.subject, fr.number = subject, sn.frames.lastNumber
	fr.buf = frame.BeginDeliveries(fr.buf[:0], sn.Ledger.WorkerEpoch())
	sn.frames.open[subject] = fr
	sn.frames.pending = append(sn.frames.pending, fr)
	return fr
}

// Flush sends all open frames.
func (sn *Sender) Flush() {
	sn.unflushed = 0
	for _, fr := range sn.frames.pending {
		sn.sendFrame(fr)
		clear(fr.deliveries)
		*fr = openFrame{buf: fr.buf, deliveries: fr.deliveries[:0]}
		if cap(fr.buf) <= 2*maxFrameBytes {
			sn.frames.free = append(sn.frames.free, fr)
		}
	}
	clear(sn.frames.pending)
	sn.frames.pending = sn.frames.pending[:0]
	clear(sn.frames.open)
}

// sendFrame sends a frame. If that fails, its deliveries are requeued, except that a single oversized
// delivery is rejected.
func (sn *Sender) sendFrame(fr *openFrame) {
	sn.frames.token = sn.Tracker.signer.Append(append(sn.frames.token[:0], sn.OutcomePrefix...), frameToken(fr.number, sn.Ledger.WorkerEpoch()))
	sn.buffer.msg = nats.Msg{Subject: fr.subject, Reply: string(sn.frames.token), Data: fr.buf}
	err := sn.Conn.PublishMsg(&sn.buffer.msg)
	switch {
	case err == nil:
	case errors.Is(err, nats.ErrMaxPayload) && len(fr.deliveries) == 1:
		sn.rejectUnsendable(fr.deliveries[0], err)
	default:
		sn.Log.Warn("failed to send delivery frame; retrying", "shard", sn.ShardName, "error", err)
		sn.Stall()
		for _, d := range fr.deliveries {
			d.dropSpan()
			sn.Tracker.requeue(d)
		}
	}
}
