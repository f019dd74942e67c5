package outbox

import (
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Purge is an operator's purge of the messages that a queue had at its beginning. Until its end, none of them is written
// again. A queue has one Purge at a time, whose methods must be called on the shard's goroutine.
type Purge struct {
	outbox *Outbox
	queue  *queue.Queue
	until  ledger.Key
}

// BeginPurge starts a purge of q. The caller must call End.
func (o *Outbox) BeginPurge(q *queue.Queue) *Purge {
	if o.purging == nil {
		o.purging = make(map[string]ledger.Key)
	}
	o.purging[q.Name] = o.newest
	return &Purge{o, q, o.newest}
}

// End ends the purge.
func (p *Purge) End() { delete(p.outbox.purging, p.queue.Name) }

func (o *Outbox) isBeingPurged(k *kept) bool { return k.record.Key <= o.purging[k.record.Queue.Name] }

// DiscardUnconfirmed is like Outbox.Discard for the purged messages.
func (p *Purge) DiscardUnconfirmed() (n int64, isDone bool) {
	return p.outbox.Discard(p.queue, p.until)
}

// DiscardMissing must be called once the brokers have no purged message that is ready. It discards at most
// shardhost.StepSize of the kept messages that are neither delayed nor in the shard, and returns their number. If the brokers
// have delayed messages, it releases each one that may be among them.
func (p *Purge) DiscardMissing(hasDelayed bool) (n int64) {
	o := p.outbox
	o.Kept.visit(p.queue.Name, func(k *kept) bool {
		switch {
		case !o.isBeingPurged(k):
			return false
		case o.isLive(k), o.isDelayed(k):
		case k.mayBeDelayed && hasDelayed:
			o.Kept.forget(k)
		default:
			o.Ledger.Atomically(recordRoom, func() {
				o.cancelItem(p.queue, k.record)
				o.Ledger.CountWith(k.record.Queue, ledger.Discarded)
			})
			n++
		}
		return n < shardhost.StepSize
	})
	return n
}
