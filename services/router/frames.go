package router

import (
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol/frame"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/token"
)

// maxFrameBytes limits a frame with several deliveries, because a worker retains the whole frame
// while it references any body in it.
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
	deliveries []*delivery
}

// add appends d to its worker's frame.
func (f *frameBatcher) add(sh *shard, d *delivery, m *broker.Message) {
	e, c := d.entry, d.consumer
	f.token = sh.signer.Append(f.token[:0], sh.tokenOf(e))
	item := frame.Delivery{
		Subscription: c.ID, Token: f.token, ID: e.ID, Attempt: e.Attempt, Generation: e.Generation,
		MaxRetries: c.maxAttempts, TimeoutMs: c.timeout / int64(time.Millisecond),
		Priority: m.Priority, Group: m.Group, Headers: m.Headers, Span: sh.startDeliverySpan(d, m), Body: m.Body, Unsampled: sh.isUnsampled(m),
		FIFO: d.queue.groups != nil,
	}
	fr := f.frameFor(sh, c.frameSubject, item.Size())
	fr.buf = frame.AppendDelivery(fr.buf, &item)
	fr.deliveries = append(fr.deliveries, d)
	d.frame = fr.number
}

// frameFor returns the open frame for subject, starting a new one if size more bytes do not fit.
func (f *frameBatcher) frameFor(sh *shard, subject string, size int) *openFrame {
	fr := f.open[subject]
	if fr != nil && len(fr.buf)+size <= maxFrameBytes {
		return fr
	}
	if f.open == nil {
		f.open = make(map[string]*openFrame)
	}
	fr = f.free.get()
	f.lastNumber++
	fr.subject, fr.number = subject, f.lastNumber
	fr.buf = frame.BeginDeliveries(fr.buf[:0], sh.ledger.Epoch())
	f.open[subject] = fr
	f.pending = append(f.pending, fr)
	return fr
}

// flush sends all open frames.
func (f *frameBatcher) flush(sh *shard) {
	for _, fr := range f.pending {
		f.send(sh, fr)
		clear(fr.deliveries)
		*fr = openFrame{buf: fr.buf, deliveries: fr.deliveries[:0]}
		if cap(fr.buf) <= 2*maxFrameBytes {
			f.free = append(f.free, fr)
		}
	}
	clear(f.pending)
	f.pending = f.pending[:0]
	clear(f.open)
}

// send sends a frame. If that fails, its deliveries are requeued, except that a single oversized
// delivery is rejected.
func (f *frameBatcher) send(sh *shard, fr *openFrame) {
	f.token = sh.signer.Append(append(f.token[:0], sh.outcomePrefix...), token.ForFrame(fr.number, sh.ledger.Epoch()))
	err := sh.env.conn.PublishMsg(&nats.Msg{Subject: fr.subject, Reply: string(f.token), Data: fr.buf})
	switch {
	case err == nil:
	case errors.Is(err, nats.ErrMaxPayload) && len(fr.deliveries) == 1:
		sh.rejectUnsendable(fr.deliveries[0], err)
	default:
		sh.env.log.Warn("failed to send delivery frame; retrying", "shard", sh.handle.name, "error", err)
		sh.stalledUntil = sh.now + int64(dispatchStallDelay)
		for _, d := range fr.deliveries {
			d.dropSpan()
			sh.requeue(d)
		}
	}
}

// handleNoResponders requeues the deliveries of a frame that had no subscriber.
func (f *frameBatcher) handleNoResponders(sh *shard, t token.Token) {
	if t != token.ForFrame(uint64(t.Key), sh.ledger.Epoch()) {
		return
	}
	var all []*delivery
	for _, list := range sh.deadlines {
		for d := list.first; d != nil; d = d.next {
			if d.frame == uint64(t.Key) && d.stage == stageRunning {
				all = append(all, d)
			}
		}
	}
	for _, d := range all {
		d.dropSpan()
		sh.backOffConsumer(d.consumer)
		sh.requeue(d)
	}
}
