package ledger

// Uncommitted returns the counter increments for a queue that are not yet committed to
// Queue.Counters. It gives current counts for a queue on an external broker: such a queue's
// messages are not written to the ledger, so there is no commit to wait for.
func (l *Ledger) Uncommitted(queue string) (sum [NumCounters]uint64) {
	add := func(c *counters) {
		for i, n := range c {
			sum[i] += n
		}
	}
	if c := l.stage.counts[queue]; c != nil {
		add(c)
	}
	for _, b := range l.stage.batches {
		b.countsOf(queue, add)
	}
	if l.pending != nil && l.pending.batch != nil {
		l.pending.batch.countsOf(queue, add)
	}
	return sum
}

// countsOf calls found with each of the batch's counter increments for a queue. A sealed batch,
// which is closed for its commit, holds the increments as records instead of deltas.
func (b *batch) countsOf(queue string, found func(*counters)) {
	if !b.sealed {
		for i := range b.deltas {
			if b.deltas[i].queue == queue {
				found(&b.deltas[i].counts)
			}
		}
		return
	}
	for i := range b.records {
		if r := &b.records[i]; r.kind == kindCounts && r.name == queue {
			found(r.counts)
		}
	}
}

// Unsettled returns the number of the queue's live messages, excluding those whose removal by
// Settle is not yet committed. Uncommitted already counts those removals.
func (l *Ledger) Unsettled(queue string) int64 {
	q := l.queues[queue]
	if q == nil || q.Live == 0 {
		return 0
	}
	n := q.Live
	for _, b := range l.stage.batches {
		n -= b.settlements(q)
	}
	if l.pending != nil && l.pending.batch != nil {
		n -= l.pending.batch.settlements(q)
	}
	return n
}

func (b *batch) settlements(q *Queue) (n int64) {
	for i := range b.settled {
		for _, e := range b.settled[i].entries {
			if e.Queue == q {
				n++
			}
		}
	}
	return n
}

// AllCommitted reports whether every requested change and counter increment is in the log.
func (l *Ledger) AllCommitted() bool { return l.idle() }
