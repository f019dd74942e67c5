package ledger

import "github.com/waybill-mq/waybill/internal/storage/message"

// atomicReserve is the part of a frame that Atomically keeps free for the frame's header, a settlement and counters.
const atomicReserve = 8 << 10

// MaxAtomicSize returns the largest size that Atomically accepts.
func (l *Ledger) MaxAtomicSize() int { return 2*l.stage.maxBatch - atomicReserve }

// CheckAccept returns the encoded size of a message, or the error that Accept would return. It stages nothing.
func (l *Ledger) CheckAccept(m *message.Message, metas []message.Meta, dedup *DedupKey) (size int, err error) {
	if _, err := l.stage.acceptSize(m, m.Size(), metas); err != nil {
		return 0, err
	}
	if dedup != nil {
		if _, err := l.deduplicator.check(*dedup, true); err != nil {
			return 0, err
		}
	}
	const bodyPrefix = 5
	withoutBody := *m
	withoutBody.Body = nil
	l.stage.scratch = appendAccept(l.stage.scratch[:0], &withoutBody, metas, nil, dedup, 0)
	return len(l.stage.scratch) + bodyPrefix + len(m.Body), nil
}

// Atomically puts all records that stageAll stages into one commit. size is their encoded size, apart from one
// settlement. Within stageAll, Accept does not fail for a message that has just passed CheckAccept. Calls can be
// nested, and the size of the outermost one must then cover all.
func (l *Ledger) Atomically(size int, stageAll func()) {
	s := l.stage
	if s.pinned != nil {
		stageAll()
		return
	}
	b := s.batchFor(size)
	s.pinned = b
	stageAll()
	s.pinned, b.eager = nil, b.eager || !s.isLazy
	switch n := b.length(); {
	case n == 0:
		s.batches = s.batches[:len(s.batches)-1]
		for _, done := range b.waiters {
			l.AfterCommit(done)
		}
	case n > s.maxBatch:
		s.seal(b)
	}
	postponed := s.postponed
	s.postponed = nil
	for _, stage := range postponed {
		stage()
	}
}

// AfterAtomic calls stage at the end of the outermost call of Atomically, within which it must be called. Its records
// follow directly, but take no room in the atomic commit.
func (l *Ledger) AfterAtomic(stage func()) { l.stage.postponed = append(l.stage.postponed, stage) }

// Lazily lets the records that stageAll stages wait up to 50 ms for a commit that another record needs.
func (l *Ledger) Lazily(stageAll func()) {
	wasLazy := l.stage.isLazy
	l.stage.isLazy = true
	stageAll()
	l.stage.isLazy = wasLazy
}

// Flush commits the staged records without further delay.
func (l *Ledger) Flush() {
	if n := len(l.stage.batches); n > 0 {
		l.stage.batches[n-1].eager = true
	}
}

// AfterCommit commits the staged records without further delay, and then calls done. It calls done at once if all records
// are committed, and never if the ledger closes first. Unlike a commit, it does not prove that the ledger is still owned.
func (l *Ledger) AfterCommit(done func()) {
	switch n := len(l.stage.batches); {
	case n > 0:
		b := l.stage.batches[n-1]
		b.eager, b.waiters = true, append(b.waiters, done)
	case l.pending != nil && l.pending.batch != nil:
		l.pending.batch.waiters = append(l.pending.batch.waiters, done)
	default:
		done()
	}
}

// Backlog returns the size in bytes of the records that are queued for a commit or being committed.
func (l *Ledger) Backlog() int { return int(l.stage.backlog.Load()) }
