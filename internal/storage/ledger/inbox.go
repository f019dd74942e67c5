package ledger

import (
	"log/slog"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// inbox receives handovers, which are numbered message transfers from other ledgers. It stages them
// (queues them for the next commit) and replies to the sender once they are committed.
type inbox struct {
	state    *state
	stage    *stage
	owner    Hooks
	throttle *Throttle
	log      *slog.Logger

	waiting map[handoverID][]*inboundBatch // batches waiting for each staged handover
}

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

// maxBacklog is the number of uncommitted bytes above which handovers are temporarily refused.
const maxBacklog = 64 << 20

// receive stages a batch of handovers. It replies once every item has been committed, refused or
// recognized as a duplicate. A closing ledger refuses the whole batch.
func (in *inbox) receive(raw []byte, closing bool, reply func([]byte)) {
	o := &inboundBatch{reply: reply}
	if closing || in.stage.backlog.Load() > maxBacklog || !in.throttle.admit(len(raw)) {
		o.abandon()
		return
	}
	b, err := decodeBatch(raw)
	if err != nil {
		in.log.Warn("received malformed message transfer from another shard", "sender", b.sender, "error", err)
		o.refuse(0, protocol.Errorf(protocol.CodeInvalidArgs, "malformed message transfer between shards: %v", err))
		o.sendReply()
		return
	}
	o.pending = 1 // prevents a reply until all items are staged
	for i := range b.items {
		in.receiveItem(&b, &b.items[i], o)
	}
	o.itemDone()
}

func (in *inbox) receiveItem(b *decodedBatch, it *item, o *inboundBatch) {
	w := in.state.receivers[b.sender]
	if w != nil && w.has(it.number) {
		return // duplicate of a committed handover, which counts as accepted
	}
	key := handoverID{b.sender, it.number}
	if waiting, ok := in.waiting[key]; ok {
		o.pending++
		in.waiting[key] = append(waiting, o)
		return
	}
	low := b.watermark
	if w != nil {
		low = max(low, w.low)
	}
	if it.number >= low+MaxOutstanding {
		o.refuse(it.number, protocol.Errorf(protocol.CodeLimitExceeded, "message transfer %d is too far ahead of the sender's oldest unfinished transfer %d", it.number, low))
		return
	}
	it.message.History, it.meta.History = message.JoinHistories(it.message.History, it.meta.History), nil
	if err := in.owner.Incoming(it.message, &it.meta); err != nil {
		o.refuse(it.number, protocol.AsError(err))
		return
	}
	from := &origin{sender: b.sender, number: it.number, watermark: b.watermark}
	if err := in.stage.accept(it.message, []message.Meta{it.meta}, from, nil, nil); err != nil {
		o.refuse(it.number, protocol.AsError(err))
		return
	}
	o.pending++
	in.waiting[key] = []*inboundBatch{o}
}

// committed notifies the batches that are waiting for the commit of the handover identified by
// from.
func (in *inbox) committed(from *origin) {
	key := handoverID{from.sender, from.number}
	waiting := in.waiting[key]
	delete(in.waiting, key)
	for _, o := range waiting {
		o.itemDone()
	}
}

// abandon refuses the batches that are still waiting for a commit.
func (in *inbox) abandon() {
	for _, batches := range in.waiting {
		for _, o := range batches {
			o.abandon()
		}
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
	o.refuse(0, protocol.Errorf(protocol.CodeUnavailable, "the receiving shard's ledger is closing or overloaded"))
	o.sendReply()
}
