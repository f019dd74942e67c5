// Package spill moves messages from a remote broker into the shard's ledger, where they keep their
// position in their queue. A Transferrer moves given messages. A Spiller uses it for the blocked messages
// that fill a prefetch window (docs/design/remote-brokers.md#spilling-blocked-messages).
package spill

import (
	"fmt"
	"strconv"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	Adopt(m *message.Message, meta message.Meta, dedup *ledger.DedupKey, tag any) error
	IsDedupNearlyFull() bool
	IsDuplicate(h ledger.DedupKey) bool
}

// Transferrer moves received messages from remote brokers into the ledger. A message keeps its id, attempt,
// priority, group, due time and history, and a running delivery continues.
//
// The broker's copy is settled after the commit. If the router crashes in between, SettleIfTransferred
// recognizes the redelivery for protocol.DedupWindow. A transferred message must therefore not be written
// back to the same broker with the same driver.CopyID during that time.
type Transferrer struct {
	Ledger  Ledger
	Stores  *stores.Set
	Queues  *queue.Table
	Backlog *queue.Backlog
	Tracker *delivery.Tracker
	// OnAdopted is called for each new ledger entry once it has joined its queue.
	OnAdopted func(e *broker.Entry)
}

// Transfer is the ledger tag of one message. Its commit must be passed to Transferrer.Committed.
type Transfer struct {
	entry  *broker.Entry
	settle func() // settles the broker's copy
	batch  *batch
}

// batch is the state of one call of Transferrer.Start.
type batch struct {
	queue       *queue.Queue
	segment     ledger.Key
	uncommitted int
}

var errDedupFull = protocol.Errorf(protocol.CodeLimitExceeded, "the shard has too many recent deduplication ids; they expire after %v", protocol.DedupWindow)

// IsMovable reports whether a remote entry can be transferred. It cannot while its outcome is being
// recorded, while it waits for its initial delay, or if it was kept because it is too large for the ledger.
func IsMovable(e *broker.Entry) bool {
	state := queue.StateOf(e)
	return state == queue.StateReady || state == queue.StatePaused && !queue.IsScheduled(e) && e.Due != broker.DueKept ||
		state == queue.StateInFlight && !delivery.IsRecording(e)
}

// Start begins the transfer of movable remote entries of q, which must have no hold. entries must be in key
// order. In a FIFO queue, they must include all earlier remote entries of their groups, because ledger
// entries are delivered first.
//
// Start returns the number of entries that are being transferred, and the first error. An entry that cannot
// be stored stays on its broker, with the rest of its FIFO group. If n is positive, q has queue.HoldTransfer
// until the transfer is complete.
//
// The ledger entries are tagged with the migration segment, unless it is 0. With broker.TailSegment, they are tagged
// with the time at which they became ready, and need not include earlier entries.
func (tr *Transferrer) Start(q *queue.Queue, entries []*broker.Entry, segment ledger.Key) (n int, err error) {
	if segment != broker.TailSegment && tr.Ledger.IsDedupNearlyFull() {
		return 0, errDedupFull
	}
	b := &batch{queue: q, segment: segment}
	staged := make([]*broker.Entry, 0, len(entries))
	failedGroups := make(map[uint64]bool)
	for _, e := range entries {
		if q.IsFIFO() && failedGroups[q.GroupID(e)] {
			continue
		}
		if tr.Stores.Of(e).IsSuperseded(e) && tr.Tracker.Discard(e) {
			continue
		}
		ok, stageErr := tr.stage(b, e)
		if ok {
			staged = append(staged, e)
			continue
		}
		failedGroups[q.GroupID(e)] = true
		if err == nil && stageErr != nil {
			err = fmt.Errorf("message %s: %w", e.ID, stageErr)
		}
	}
	if b.uncommitted = len(staged); len(staged) > 0 {
		tr.Backlog.BeginTransfer(q, staged)
	}
	return len(staged), err
}

// stage adds a copy of e to the ledger's next commit. It returns false without an error if e cannot be
// transferred now.
func (tr *Transferrer) stage(b *batch, e *broker.Entry) (staged bool, err error) {
	r := tr.Stores.RemoteOf(e)
	m, meta := r.Store.Message(e), r.Store.Meta(e)
	if e.Group != message.GroupHash(m.Group) { // taken from a payload field
		meta.Group = e.Group
	}
	if b.segment == broker.TailSegment {
		meta.SetSegment(uint64(tr.Stores.ReadySince(e, m)))
	} else {
		meta.SetSegment(uint64(b.segment))
	}
	key, own := dedupKey(r, e)
	repeated := tr.Ledger.IsDuplicate(key)
	if repeated && queue.StateOf(e) == queue.StateInFlight {
		return false, nil // no new entry could take over its delivery
	}
	staged, err = tr.Queues.StageTransfer(r, e, key, func(settle func()) error {
		return tr.Ledger.Adopt(m, meta, &key, &Transfer{entry: e, settle: settle, batch: b})
	})
	if staged && !repeated && !own {
		tr.Queues.CountWith(e, ledger.Surplus) // an external message was never counted as published
	}
	return staged, err
}

// Committed replaces a remote entry with its committed copy, and settles it on its broker.
func (tr *Transferrer) Committed(t *Transfer, c *ledger.Commit) {
	if c.Duplicate {
		tr.Tracker.Drop(t.entry)
		t.settle()
	} else {
		e := c.Entries[0]
		tr.Tracker.Reassign(t.entry, e)
		tr.Backlog.Replace(t.entry, e)
		t.settle()
		tr.OnAdopted(e)
	}
	t.batch.uncommitted--
	if t.batch.uncommitted == 0 {
		tr.Queues.EndTransfer(t.batch.queue)
	}
}

// SettleIfTransferred settles a newly received entry of q and returns true if its message was already
// transferred.
func (tr *Transferrer) SettleIfTransferred(q *queue.Queue, e *broker.Entry) bool {
	if q.Hold() != queue.HoldTransfer && (q.Stored == nil || q.Stored.Counters.Get(ledger.HandoversReceived) == 0) {
		return false // avoids hashing the messages of most queues
	}
	r := tr.Stores.RemoteOf(e)
	if r == nil {
		return false
	}
	key, _ := dedupKey(r, e)
	return tr.Queues.SettleIfTransferred(r, e, key)
}

// dedupKey returns the deduplication key of the broker's copy of e, and whether Waybill wrote that copy. The
// NUL prefix separates the key from publishers' ids.
func dedupKey(r *stores.Remote, e *broker.Entry) (key ledger.DedupKey, own bool) {
	id, own := r.Store.CopyID(e)
	text := fmt.Sprintf("\x00spill %s %x %d %d", r.ID, id.ID[:], id.Generation, id.Copy)
	if m := r.Store.Message(e); m != nil && m.Number != 0 {
		text += " " + strconv.FormatUint(m.Number, 10)
	}
	return ledger.NewDedupKey(e.Queue.Name, text), own
}
