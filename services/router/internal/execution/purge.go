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

// purgeCursor is the progress of a purge in one queue.
type purgeCursor struct {
	queue string
	after ledger.Key
}

// purge discards the next batch of a cancelled execution's messages in the shard, and reports whether it has visited
// all of them.
func (t *Table) purge(r *run) (isDone bool) {
	for _, name := range r.queues {
		if t.Queues.Remote.DiscardOutbox(t.Queues.Lookup(name)) == shardhost.StepSize {
			return false
		}
	}
	if len(r.unpurged) == 0 {
		for _, name := range r.queues {
			if q := t.Queues.Lookup(name); q != nil && t.held(name) > q.Staged()+q.InHandover()+int64(q.Deciding()) {
				r.unpurged = append(r.unpurged, purgeCursor{queue: name})
			}
		}
	}
	var delivered []*broker.Entry
	for visited := 0; visited < shardhost.StepSize && len(r.unpurged) > 0; {
		entries := t.takePurgeTurn(r)
		for _, e := range entries {
			if _, isDelivered := delivery.DeliveryOf(e); isDelivered {
				delivered = append(delivered, e)
			} else {
				t.Shard.Cancel(e, r.cancelledBy)
			}
		}
		visited += len(entries)
		t.checks.work += len(entries)
	}
	t.cancelNewestFirst(delivered, r.cancelledBy)
	return len(r.unpurged) == 0
}

// cancelNewestFirst cancels messages in the reverse order of their deliveries. A prefetched delivery would otherwise
// start in the slot that the cancellation of an earlier one has freed.
func (t *Table) cancelNewestFirst(delivered []*broker.Entry, actor string) {
	slices.SortFunc(delivered, func(a, b *broker.Entry) int {
		x, _ := delivery.DeliveryOf(a)
		y, _ := delivery.DeliveryOf(b)
		return cmp.Or(cmp.Compare(y.Started, x.Started), cmp.Compare(b.Key, a.Key))
	})
	for _, e := range delivered {
		t.Shard.Cancel(e, actor)
	}
}

// takePurgeTurn returns the next messages of the queue whose turn it is.
func (t *Table) takePurgeTurn(r *run) []*broker.Entry {
	cursor := r.unpurged[0]
	r.unpurged = r.unpurged[1:]
	var entries []*broker.Entry
	for e := range t.Ledger.EntriesOf(cursor.queue, cursor.after) {
		if entries = append(entries, e); len(entries) == purgeTurn {
			r.unpurged = append(r.unpurged, purgeCursor{cursor.queue, e.Key})
			break
		}
	}
	return append(entries, t.Stores.RemoteEntriesOf(cursor.queue)...)
}
