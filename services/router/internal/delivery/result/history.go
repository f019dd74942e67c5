package result

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// A holding moves only if it has this many successes or bytes, because a small batch needs more memory than it frees.
const (
	minMovedResults = 16
	minMovedBytes   = 64 << 10
)

// moveExcess starts to move the oldest successes of the largest holding to the history, if the results exceed their room. Any
// other result stays in the ledger, because a later one can replace it.
func (t *Table) moveExcess() {
	size, isFull := t.exceededRoom()
	if !isFull || t.isMoving {
		return
	}
	var largest *holding
	for _, r := range t.byQueue {
		for _, h := range r.holdings {
			n := h.byExpiry.inOrder.Len()
			if (n >= minMovedResults || n > 0 && h.usage.Storage >= minMovedBytes) && (largest == nil || size(h.usage) > size(largest.usage)) {
				largest = h
			}
		}
	}
	if largest != nil {
		t.move(largest)
	}
}

func (t *Table) move(h *holding) {
	name := h.byExpiry.inOrder.Peek().Queue.Name
	m := &history.Move{Application: scope.ApplicationOf(name), Queue: name, Owner: h.owner}
	var taken []*ledger.Entry
	var last ledger.Key
	h.byExpiry.inOrder.Scan(func(e *ledger.Entry) bool {
		if h.has(e) {
			finished := e.FinishedAt().UnixMilli()
			if !m.Add(history.Entry{Key: string(e.ID[:]), Started: finished, Ended: finished, Expires: time.Unix(0, e.Due).UnixMilli() + 1}, nil, e) {
				return false
			}
			taken = append(taken, e)
		}
		last = e.Key
		return true
	})
	m.Release = func(i int) bool {
		isKept := h.has(taken[i])
		if isKept {
			t.evict(h.queue, taken[i]) // the horizon must cover its expiry, which the table does not see
		}
		return isKept
	}
	m.Done = func() {
		h.byExpiry.takeInOrder(last, h.has)
		t.isMoving = false
		t.moveExcess()
	}
	if t.isMoving = true; len(taken) == 0 {
		m.Done()
	} else {
		t.History.Move(m)
	}
}

// trim deletes the oldest results of the user that holds most, until those of a queue fit limit. A result in the history counts
// with its size on disk, and is deleted with its whole batch.
func (t *Table) trim(name string, r *queueResults, limit int64) {
	for {
		total, archived := r.bytes, t.History.SizesOf(name)
		for _, size := range archived {
			total += size
		}
		if total <= limit {
			return
		}
		largest := r.largestHolding(archived)
		owner, most := largest.owner, largest.usage.Storage+archived[largest.owner]
		for other, size := range archived {
			if size > most {
				owner, most = other, size
			}
		}
		if !t.History.DeleteOldest(name, owner) {
			t.deleteFirst(largest)
		}
	}
}

// Prune deletes the results in the ledger of t that belong to the applications and have finished before a time in Unix
// milliseconds. It returns their number. It must not be called on the shard's goroutine.
func Prune(ctx context.Context, exec shardhost.Executor, t *Table, applications wire.Applications, before int64) (n int64, _ error) {
	all := func(yield func(*ledger.Entry) bool) {
		for name, r := range t.byQueue {
			if !applications.HasQueue(name) {
				continue
			}
			for _, key := range r.byID {
				if !yield(t.Ledger.Result(key)) {
					return
				}
			}
		}
	}
	err := shardhost.Scan(ctx, exec, all, func(e *ledger.Entry) bool {
		if e.FinishedAt().UnixMilli() < before {
			t.evict(t.byQueue[e.Queue.Name], e)
			t.planSweep(t.Clock.Wall)
			n++
		}
		return true
	})
	return n, err
}

// findArchived returns the success of a message in the history.
func (t *Table) findArchived(name string, id protocol.MessageID) (_ history.Item, ok bool) {
	if len(t.History.SizesOf(name)) == 0 {
		return history.Item{}, false
	}
	return t.History.Find(name, string(id[:]))
}

// readArchived returns the status in an item of findArchived. It must not be called on the shard's goroutine.
func (t *Table) readArchived(ctx context.Context, item *history.Item) (s protocol.MessageStatus, _ error) {
	err := t.History.Read(ctx, []history.Item{*item}, func(_ int, v history.Value) error {
		for i := range v.Records {
			s = statusOf(v.Records[i].Message, &v.Records[i].Meta)
		}
		return nil
	})
	if err == nil && s.State == "" {
		err = protocol.Errorf(protocol.CodeNotFound, "message %s has succeeded, but its result was pruned, or storage damage has removed it", protocol.MessageID([]byte(item.Key)))
	}
	return s, err
}
