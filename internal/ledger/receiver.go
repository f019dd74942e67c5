package ledger

import (
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// handoverID identifies an incoming handover.
type handoverID struct {
	sender string
	number uint64
}

// inboundBatch tracks a batch from another ledger until its items are committed and the reply is
// sent.
type inboundBatch struct {
	reply    func([]byte)
	pending  int
	refusals []refusal
}

// item is one message of an incoming batch.
type item struct {
	number  uint64
	message *message.Message
	meta    message.Meta
}

type decodedBatch struct {
	sender    string
	watermark uint64
	items     []item
}

// maxBacklog is the number of uncommitted bytes above which handovers are temporarily refused.
const maxBacklog = 64 << 20

// receive stages a batch of handovers. It replies once every item has been committed, refused or
// recognized as a duplicate.
func (l *Ledger) receive(raw []byte, reply func([]byte)) {
	o := &inboundBatch{reply: reply}
	if l.closing || l.closed || l.backlog.Load() > maxBacklog || !l.throttle.admit(len(raw)) {
		o.abandon()
		return
	}
	b, err := decodeBatch(raw)
	if err != nil {
		l.log.Warn("received malformed handover", "shard", l.name, "sender", b.sender, "error", err)
		o.refuse(0, protocol.Errorf(protocol.CodeInvalidArgs, "malformed handover: %v", err))
		o.sendReply()
		return
	}
	o.pending = 1 // prevents a reply until all items are staged
	for i := range b.items {
		l.receiveItem(&b, &b.items[i], o)
	}
	o.itemDone()
}

func (l *Ledger) receiveItem(b *decodedBatch, it *item, o *inboundBatch) {
	w := l.receivers[b.sender]
	if w != nil && w.has(it.number) {
		return // duplicate of a committed handover, which counts as accepted
	}
	key := handoverID{b.sender, it.number}
	if waiting, ok := l.inbound[key]; ok {
		o.pending++
		l.inbound[key] = append(waiting, o)
		return
	}
	low := b.watermark
	if w != nil {
		low = max(low, w.low)
	}
	if it.number >= low+MaxOutstanding {
		o.refuse(it.number, protocol.Errorf(protocol.CodeLimitExceeded, "handover %d is too far ahead of the oldest unfinished handover %d", it.number, low))
		return
	}
	it.message.History, it.meta.History = message.JoinHistories(it.message.History, it.meta.History), nil
	if err := l.owner.Incoming(it.message, &it.meta); err != nil {
		o.refuse(it.number, protocol.AsError(err))
		return
	}
	from := &origin{sender: b.sender, number: it.number, watermark: b.watermark}
	if err := l.accept(it.message, []message.Meta{it.meta}, from, nil, nil); err != nil {
		o.refuse(it.number, protocol.AsError(err))
		return
	}
	o.pending++
	l.inbound[key] = []*inboundBatch{o}
}

// onHandoverCommitted notifies the batches that are waiting for a handover.
func (l *Ledger) onHandoverCommitted(from *origin) {
	key := handoverID{from.sender, from.number}
	waiting := l.inbound[key]
	delete(l.inbound, key)
	for _, o := range waiting {
		o.itemDone()
	}
}

func (o *inboundBatch) refuse(number uint64, err *protocol.Error) {
	o.refusals = append(o.refusals, refusal{number: number, code: string(err.Code), text: err.Message})
}

// itemDone marks one pending item as finished and replies after the last one.
func (o *inboundBatch) itemDone() {
	o.pending--
	if o.pending == 0 {
		o.sendReply()
	}
}

func (o *inboundBatch) sendReply() {
	if o.reply != nil {
		o.reply(encodeHandoverReply(o.refusals))
		o.reply = nil
	}
}

// abandon refuses the whole batch. Items that are committed anyway are recognized as duplicates
// when the sender retries.
func (o *inboundBatch) abandon() {
	o.refuse(0, protocol.Errorf(protocol.CodeUnavailable, "ledger is closing or overloaded"))
	o.sendReply()
}

func decodeBatch(raw []byte) (b decodedBatch, err error) {
	items := 0
	for f := pbwire.NewReader(raw); f.Next(); {
		if f.Num == 4 {
			items++
		}
	}
	b.items = make([]item, 0, items)
	version := uint64(0)
	f := pbwire.NewReader(raw)
	for f.Next() {
		switch f.Num {
		case 1:
			version = f.Uint()
		case 2:
			b.sender = string(f.Slice())
		case 3:
			b.watermark = f.Uint()
		case 4:
			it, err := decodeItem(f.Slice())
			if err != nil {
				return b, err
			}
			b.items = append(b.items, it)
		}
	}
	if f.Err != nil {
		return b, f.Err
	}
	if version != batchVersion || b.sender == "" || b.watermark == 0 {
		return b, errBatch
	}
	return b, nil
}

var errBatch = protocol.Errorf(protocol.CodeInvalidArgs, "batch has an unsupported version or lacks a sender or watermark")

func decodeItem(raw []byte) (it item, err error) {
	f := pbwire.NewReader(raw)
	for f.Next() && err == nil {
		switch f.Num {
		case 1:
			it.number = f.Uint()
		case 2:
			it.message, err = message.Decode(f.Slice())
		case 3:
			it.meta, err = message.DecodeMeta(f.Slice(), message.NoIntern)
		}
	}
	switch {
	case err != nil:
		return it, err
	case f.Err != nil:
		return it, f.Err
	case it.number == 0 || it.message == nil:
		return it, errItem
	}
	return it, nil
}

var errItem = protocol.Errorf(protocol.CodeInvalidArgs, "batch item lacks a number or message")
