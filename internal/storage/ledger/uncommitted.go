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

// countsOf calls found with each of the batch's counter increments for a queue. It indexes each increment once, at the
// first call after its addition, so that staging needs no lookup by name.
func (b *batch) countsOf(queue string, found func(*counters)) {
	if b.lastDelta == nil {
		b.lastDelta = make(map[string]int)
	}
	for b.indexedDeltas < len(b.deltas) {
		d := &b.deltas[b.indexedDeltas]
		b.indexedDeltas++
		d.previous, b.lastDelta[d.queue] = b.lastDelta[d.queue], b.indexedDeltas
	}
	for n := b.lastDelta[queue]; n > 0; n = b.deltas[n-1].previous {
		found(&b.deltas[n-1].counts)
	}
}

// Unsettled returns the number of the queue's live messages, excluding those whose removal by
// Settle is not yet committed. Uncommitted already counts those removals.
func (l *Ledger) Unsettled(queue string) int64 {
	if q := l.queues[queue]; q != nil {
		return q.Live - int64(q.settling)
	}
	return 0
}

// AllCommitted reports whether every requested change and counter increment is in the log.
func (l *Ledger) AllCommitted() bool { return l.idle() }
