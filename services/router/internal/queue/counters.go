package queue

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// counterDeltas holds a pending increment for each of a queue's message counters, such as published
// or acknowledged. The counters are stored in the ledger, the shard's durable log.
type counterDeltas [ledger.NumCounters]uint64

// Count increments a counter of q. FlushCounts passes the increments to the ledger once per tick.
func (tb *Table) Count(q *Queue, c ledger.Counter) {
	if q.counts == nil {
		if len(tb.dirtyCounters) == len(tb.deltas) {
			tb.deltas = append(tb.deltas, new(counterDeltas))
		}
		q.counts = tb.deltas[len(tb.dirtyCounters)]
		tb.dirtyCounters = append(tb.dirtyCounters, q)
	}
	q.counts[c]++
}

// CountWith increments a counter of e's queue atomically with the record that the caller has just
// added to the ledger: both are written in the same commit.
func (tb *Table) CountWith(e *broker.Entry, c ledger.Counter) { tb.Ledger.CountWith(e.Queue, c) }

// FlushCounts passes the pending increments to the ledger.
func (tb *Table) FlushCounts() {
	for _, q := range tb.dirtyCounters {
		tb.Ledger.CountAll(q.Name, (*[ledger.NumCounters]uint64)(q.counts))
		*q.counts = counterDeltas{}
		q.counts = nil
	}
	clear(tb.dirtyCounters)
	tb.dirtyCounters = tb.dirtyCounters[:0]
}

// Counters returns a queue's counters. It includes increments that are not committed yet, because
// an operation on a message of a remote broker completes without waiting for a ledger commit.
func (tb *Table) Counters(name string) *[ledger.NumCounters]uint64 {
	sum := tb.sumCounters(name) // Counters is then inlined, which keeps sum on the caller's stack
	return &sum
}

func (tb *Table) sumCounters(name string) [ledger.NumCounters]uint64 {
	sum := tb.Ledger.Uncommitted(name)
	if at := tb.Ledger.Queue(name); at != nil {
		for i, n := range at.Counters.All() {
			sum[i] += n
		}
	}
	if q := tb.Lookup(name); q != nil && q.counts != nil {
		for i, n := range q.counts {
			sum[i] += n
		}
	}
	return sum
}
