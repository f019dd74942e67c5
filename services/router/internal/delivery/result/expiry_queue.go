package result

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
)

// expiryQueue orders results by their expiry. They expire in the order of their keys unless result_ttl_ms was lowered,
// so most avoid the heap, whose removals are slow with a million entries.
type expiryQueue struct {
	inOrder ready.List // only successes, which can move to the history
	lastDue int64      // of inOrder
	early   ready.Heap
}

func newExpiryQueue() expiryQueue { return expiryQueue{early: ready.NewDueHeap()} }

// add inserts e, which must have the highest key so far.
func (q *expiryQueue) add(e *ledger.Entry) {
	if e.FinalState() != ledger.Acknowledged || q.inOrder.Len() > 0 && e.Due < q.lastDue {
		q.early.Add(e)
		return
	}
	q.inOrder.Push(e)
	q.lastDue = e.Due
}

// takeInOrder removes the results up to the key last from inOrder. Those for which keep returns true stay in the queue.
func (q *expiryQueue) takeInOrder(last ledger.Key, keep func(*ledger.Entry) bool) {
	for q.inOrder.Len() > 0 && q.inOrder.Peek().Key <= last {
		if e := q.inOrder.Pop(); keep(e) {
			q.early.Add(e)
		}
	}
}

// first returns the result that expires first, or nil.
func (q *expiryQueue) first() *ledger.Entry {
	e := q.inOrder.Peek()
	if early := q.early.First(); early != nil && (e == nil || early.Due < e.Due) {
		return early
	}
	return e
}

// pop removes and returns the result that expires first. The queue must not be empty.
func (q *expiryQueue) pop() *ledger.Entry {
	e := q.first()
	if e == q.early.First() {
		q.early.RemoveFirst()
	} else {
		q.inOrder.Pop()
	}
	return e
}
