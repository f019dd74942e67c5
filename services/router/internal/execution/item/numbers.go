package item

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// numbers issues the message.Message.Number values of a shard's executions, and recognizes those that were issued.
//
// Each owner of the shard starts a range at a random number for each execution. A restore, a resharding or the reuse of an
// execution's id therefore repeats no number. A range is stored as a ledger.RecordNumbers, whose ID starts with the first
// number and whose Value is the last.
type numbers struct {
	ledger *ledger.Ledger
	ranges map[string][]*numberRange // by execution; that of this owner is last
}

// numberRange holds the numbers that one owner has issued for one execution.
type numberRange struct {
	first, last uint64
	persisted   uint64        // the last number in a staged record; each later one still has a record of its own
	record      *ledger.Entry // the newest committed record, or nil
	isOwn       bool
}

// maxRangeLength is far more than one owner can issue, and far less than the likely distance between two ranges.
const maxRangeLength = 1 << 40

func firstNumberOf(e *ledger.Entry) uint64 { return binary.BigEndian.Uint64(e.ID[:]) }

// open loads the stored ranges. After storage damage it deletes them, because a missing record no longer proves that its
// item has ended.
func (ns *numbers) open(l *ledger.Ledger) {
	ns.ledger, ns.ranges = l, make(map[string][]*numberRange)
	for e := range l.Records() {
		switch {
		case e.RecordKind() != ledger.RecordNumbers:
		case l.HasAcceptedLoss():
			l.DeleteRecord(e)
		default:
			ns.committed(e)
		}
	}
}

// rangeOf returns the range that a number has or would have come from, or nil.
func (ns *numbers) rangeOf(queueName string, number uint64) *numberRange {
	for _, r := range slices.Backward(ns.ranges[scope.ExecutionOf(queueName)]) {
		if number-r.first < maxRangeLength {
			return r
		}
	}
	return nil
}

// restore notes a number for which an earlier owner has stored a record.
func (ns *numbers) restore(queueName string, number uint64) {
	if r := ns.rangeOf(queueName, number); r != nil {
		r.last = max(r.last, number)
	}
}

// issue returns a new number. Unless the ledger keeps its message as an entry, the caller must stage its record before any
// call of persist.
func (ns *numbers) issue(queueName string, owner uint32) uint64 {
	id := scope.ExecutionOf(queueName)
	all := ns.ranges[id]
	if len(all) == 0 || !all[len(all)-1].isOwn {
		first := ns.pickFirst(queueName)
		all = append(all, &numberRange{first: first, last: first, isOwn: true})
		ns.ranges[id] = all
		ns.persist(queueName, first, owner) // no message has that number
	}
	r := all[len(all)-1]
	r.last++
	return r.last
}

// pickFirst returns the start of a range that overlaps no known one.
func (ns *numbers) pickFirst(queueName string) uint64 {
	for {
		first := 1 + rand.Uint64N(1<<62) //nolint:gosec // item numbers are not secret
		if ns.rangeOf(queueName, first) == nil && ns.rangeOf(queueName, first+maxRangeLength) == nil {
			return first
		}
	}
}

// persist stages that a number was issued. It is needed only once the number has no record, so one write covers many.
func (ns *numbers) persist(queueName string, number uint64, owner uint32) {
	r := ns.rangeOf(queueName, number)
	if r == nil || number <= r.persisted {
		return
	}
	var content message.Message
	binary.BigEndian.PutUint64(content.ID[:], r.first)
	if ns.ledger.StoreRecord(ledger.Record{Kind: ledger.RecordNumbers, Queue: queueName, Owner: owner, Value: int64(r.last)}, &content) == nil {
		r.persisted = r.last
	}
}

// committed applies the record e, and deletes the one that it replaces.
func (ns *numbers) committed(e *ledger.Entry) {
	r := ns.rangeOf(e.Queue.Name, firstNumberOf(e))
	if id := scope.ExecutionOf(e.Queue.Name); r == nil {
		r = &numberRange{first: firstNumberOf(e)}
		ns.ranges[id] = append(ns.ranges[id], r)
	}
	replaced := r.record
	r.record, r.last, r.persisted = e, max(r.last, uint64(e.Due)), max(r.persisted, uint64(e.Due))
	if replaced != nil {
		ns.ledger.DeleteRecord(replaced)
	}
}

// forget drops the ranges of an execution whose records, among them e, are being deleted.
func (ns *numbers) forget(e *ledger.Entry) {
	if r := ns.rangeOf(e.Queue.Name, firstNumberOf(e)); r != nil && r.record == e {
		delete(ns.ranges, scope.ExecutionOf(e.Queue.Name))
	}
}

// wasIssued reports whether the ledger knows that the queue's execution has issued a number.
func (ns *numbers) wasIssued(queueName string, number uint64) bool {
	r := ns.rangeOf(queueName, number)
	return r != nil && number <= r.last
}
