package queue

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// transfer is the state of a queue while some of its remote entries are being committed to the ledger.
type transfer struct {
	inFlight  map[*broker.Entry]bool // the entries that were in flight when it began
	postponed []func()
}

// StageTransfer moves e from the remote broker r into the ledger's next commit, and counts the move unless key
// shows that it is a repetition. adopt must pass the message to ledger.Ledger.Adopt with key, and call
// settle after the commit. If the router crashes in between, the broker redelivers the message, and
// SettleIfTransferred recognizes it by key for protocol.DedupWindow.
//
// It returns false without an error if e is superseded or already leaving its broker.
func (tb *Table) StageTransfer(r *stores.Remote, e *broker.Entry, key ledger.DedupKey, adopt func(settle func()) error) (staged bool, err error) {
	repeated := tb.Ledger.IsDuplicate(key)
	staged = !r.Store.IsSuperseded(e) && r.Store.Transfer(e, func(settle func()) bool {
		err = adopt(settle)
		return err == nil
	})
	if staged && !repeated {
		tb.CountWith(e, ledger.HandoversSent) // Adopt counts the message as received
		tb.CountWith(e, ledger.Moved)
	}
	return staged, err
}

// SettleIfTransferred reports whether e, which has just arrived from r, was already transferred with key. If so,
// it settles e once that transfer is committed.
func (tb *Table) SettleIfTransferred(r *stores.Remote, e *broker.Entry, key ledger.DedupKey) bool {
	if !tb.Ledger.IsDuplicate(key) || !r.Store.Transfer(e, func(settle func()) bool { return stores.AfterCommit(tb.Ledger, settle) == nil }) {
		return false
	}
	MarkSettled(e)
	return true
}

// BeginTransfer stops q's deliveries while the given remote entries are committed to the ledger. No
// later message can therefore overtake them. q must have no other hold.
func (bl *Backlog) BeginTransfer(q *Queue, entries []*broker.Entry) {
	t := &transfer{inFlight: make(map[*broker.Entry]bool)}
	q.hold, bl.Queues.transfers[q] = HoldTransfer, t
	for _, e := range slices.Backward(entries) { // removal from the end of a list leaves no holes
		if StateOf(e) == StateInFlight {
			t.inFlight[e] = true
		} else {
			bl.Unlink(e)
			MarkSettled(e)
		}
	}
}

// Replace gives the ledger entry to the position of the remote entry from, which has the same message.
// If the message is in flight, its delivery must already refer to the ledger entry.
func (bl *Backlog) Replace(from, to *broker.Entry) {
	q := bl.Queues.Of(to)
	q.Refusals().reassign(from, to)
	if StateOf(from) != StateSettled { // its delivery was requeued during the transfer
		bl.Unlink(from)
	}
	if g := q.groups[q.GroupID(from)]; g != nil {
		g.clearOutstanding(from)
	}
	switch {
	case StateOf(to) == StateInFlight:
		q.MarkOutstanding(to)
	case to.Due > bl.Clock.Wall:
		q.MarkOutstanding(to)
		bl.Pause(to)
	default:
		q.Add(to)
	}
}

// EndTransfer resumes q's deliveries and runs the functions that were passed to AfterTransfer.
func (tb *Table) EndTransfer(q *Queue) {
	t := tb.transfers[q]
	delete(tb.transfers, q)
	q.hold = HoldNone
	tb.MarkDispatchable(q)
	for _, f := range t.postponed {
		f()
	}
}

// AfterTransfer schedules f for the end of q's transfer. q.Hold must be HoldTransfer.
func (tb *Table) AfterTransfer(q *Queue, f func()) {
	t := tb.transfers[q]
	t.postponed = append(t.postponed, f)
}

// IsTransferring reports whether e is a remote entry that was in flight when its transfer began. It
// cannot be settled on its broker anymore, and not yet in the ledger.
func (tb *Table) IsTransferring(e *broker.Entry) bool {
	if len(tb.transfers) == 0 {
		return false
	}
	t := tb.transfers[CachedQueue(e)]
	return t != nil && t.inFlight[e]
}
