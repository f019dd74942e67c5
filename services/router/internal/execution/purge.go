package execution

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
)

// purgeTurn is the number of messages after which a purge continues with the next queue. The oldest messages of each
// queue, which are usually the running ones, are therefore cancelled first.
const purgeTurn = 256

// purge discards the messages that the shard has of a cancelled or expired execution.
type purge struct {
	actor   string // who has cancelled the execution, if that is known
	cursors []purgeCursor
}

// beginPurge returns the purge of r, which it creates if needed.
func (r *run) beginPurge() *purge {
	if r.purge == nil {
		r.purge = new(purge)
	}
	return r.purge
}

// purgeCursor is the progress of a purge in one queue.
type purgeCursor struct {
	queue string
	after ledger.Key
}

// step discards the next batch of r's messages, and reports whether it has visited all of them.
func (p *purge) step(t *Table, r *run) (isDone bool) {
	for _, name := range r.queues {
		if t.Queues.Remote.DiscardOutbox(t.Queues.Lookup(name)) == shardhost.StepSize {
			return false
		}
	}
	if len(p.cursors) == 0 {
		for _, name := range r.queues {
			if q := t.Queues.Lookup(name); q != nil && t.counter.held(name) > q.Staged()+q.InHandover()+int64(q.Deciding()) {
				p.cursors = append(p.cursors, purgeCursor{queue: name})
			}
		}
	}
	var delivered []*broker.Entry
	for visited := 0; visited < shardhost.StepSize && len(p.cursors) > 0; {
		entries := p.takeTurn(&t.Env)
		for _, e := range entries {
			if _, isDelivered := delivery.DeliveryOf(e); isDelivered {
				delivered = append(delivered, e)
			} else {
				t.Shard.Cancel(e, p.actor)
			}
		}
		visited += len(entries)
		t.checks.work += len(entries)
	}
	p.cancelNewestFirst(t.Shard, delivered)
	return len(p.cursors) == 0
}

// cancelNewestFirst cancels messages in the reverse order of their deliveries. A prefetched delivery would otherwise
// start in the slot that the cancellation of an earlier one has freed.
func (p *purge) cancelNewestFirst(shard Shard, delivered []*broker.Entry) {
	slices.SortFunc(delivered, func(a, b *broker.Entry) int {
		x, _ := delivery.DeliveryOf(a)
		y, _ := delivery.DeliveryOf(b)
		return cmp.Or(cmp.Compare(y.Started, x.Started), cmp.Compare(b.Key, a.Key))
	})
	for _, e := range delivered {
		shard.Cancel(e, p.actor)
	}
}

// takeTurn returns the next messages of the queue whose turn it is.
func (p *purge) takeTurn(env *Env) []*broker.Entry {
	cursor := p.cursors[0]
	p.cursors = p.cursors[1:]
	var entries []*broker.Entry
	for e := range env.Ledger.EntriesOf(cursor.queue, cursor.after) {
		if entries = append(entries, e); len(entries) == purgeTurn {
			p.cursors = append(p.cursors, purgeCursor{cursor.queue, e.Key})
			break
		}
	}
	return append(entries, env.Stores.RemoteEntriesOf(cursor.queue)...)
}
