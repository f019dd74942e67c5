package driverutil

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	// maxCacheBytes limits the dead letters that the scans of one driver keep in memory together.
	maxCacheBytes = 64 << 20
	// minCacheBytes is available to each scan, even if others have used maxCacheBytes.
	minCacheBytes = 4 << 20
	// deliveryOverhead is the approximate memory use of a delivery in addition to its contents.
	deliveryOverhead = 1 << 10
)

// scan is an open dead-letter queue. It first reads the whole queue into an index that is sorted by
// position, and caches as many dead letters as fit. Visits of a queue that fits in the cache need no
// further reads. A visit of a larger queue reopens the reader when it reaches a dead letter that
// was evicted. The broker's order is close to the order of positions, so that second pass serves
// the rest of a series.
type scan struct {
	owner   *DeadLetters
	queue   string
	closed  chan struct{}
	expires time.Time // zero until a page has ended before the end of the queue

	reader DeadLetterReader // nil after closeReader
	opened time.Time        // when reader was opened
	held   int64            // dead letters that reader has read and not settled
	unread int64            // dead letters that reader had not read when the queue was locked

	index   []*entry // sorted by position
	arrived []*entry // read, but not yet in index
	indexed bool     // false while index may lack dead letters that a visit must see

	cache      []*entry
	cacheBytes int64
}

// entry is a dead letter in the index of a scan.
type entry struct {
	at       driver.Position  // Kept and End are 0
	delivery *driver.Delivery // nil unless cached
	size     int64            // of delivery
	read     bool             // by the current reader
	removed  bool
}

// seek returns the offset of the first entry of the index that is not before at.
func (s *scan) seek(at driver.Position) int {
	i, _ := slices.BinarySearchFunc(s.index, at, func(e *entry, at driver.Position) int { return e.at.Compare(at) })
	return i
}

// open starts a pass over the queue.
func (s *scan) open(ctx context.Context) error {
	r, err := s.owner.Open(s.queue, noID)
	if err != nil {
		return err
	}
	if _, err := r.Unread(ctx); err != nil {
		return errors.Join(err, r.Close(ctx))
	}
	s.reader, s.opened = r, time.Now()
	return nil
}

// closeReader ends the current pass. It empties the cache, because only the reader that received a
// delivery can settle it.
func (s *scan) closeReader(ctx context.Context) error {
	r := s.reader
	if r == nil {
		return nil
	}
	for _, e := range s.cache {
		s.evict(e)
	}
	for _, e := range s.index {
		e.read = false
	}
	s.reader, s.held, s.arrived, s.cache = nil, 0, nil, nil
	return closeDeadLetters(ctx, r)
}

// scanVisit is the state of one visit of a scan.
type scanVisit struct {
	*scan

	page     driver.Page
	changes  changeBatch
	deadline time.Time // zero if the visit is not paged
}

func (v *scanVisit) isOverdue() bool { return !v.deadline.IsZero() && time.Now().After(v.deadline) }

func (v *scanVisit) resetDeadline() {
	if v.page.Budget > 0 {
		v.deadline = time.Now().Add(v.page.Budget)
	}
}

// indexMargin is how long before its deadline a visit without a page stops extending the index and fails
// with errStillIndexing. A timeout would close the scan, and its other users would have to start again.
const indexMargin = time.Second

var errStillIndexing = errors.New("the index of the dead letters is incomplete")

func (s *scan) visit(ctx context.Context, visit *driver.Visit) (result driver.VisitResult, err error) {
	v := &scanVisit{scan: s, changes: changeBatch{queue: s.queue, visit: visit}}
	if visit.Page != nil {
		v.page = *visit.Page
	}
	v.resetDeadline()
	if v.page.After == (driver.Position{}) {
		s.indexed = false // a new series includes the dead letters that have arrived since the last one began
	}
	if deadline, ok := ctx.Deadline(); ok && visit.Page == nil {
		v.deadline = deadline.Add(-indexMargin)
	}
	switch err := v.completeIndex(ctx); {
	case err == nil && !s.indexed && visit.Page == nil:
		return result, errStillIndexing
	case err != nil || !s.indexed:
		return driver.VisitResult{More: true, Next: v.page.After}, err
	case visit.Page == nil:
		v.deadline = time.Time{}
	}
	if result, err = v.run(ctx); err == nil {
		err = v.commit(ctx)
	}
	result.Changed = v.changes.committed
	return result, err
}

// completeIndex reads to the end of the queue, unless the visit's time is up first.
func (v *scanVisit) completeIndex(ctx context.Context) error {
	for !v.indexed {
		more, err := v.readNext(ctx, &entry{at: v.page.After})
		if err != nil || more && v.isOverdue() {
			return err
		}
		if !more {
			v.index = slices.DeleteFunc(append(v.index, v.arrived...), func(e *entry) bool { return e.removed })
			slices.SortStableFunc(v.index, func(a, b *entry) int { return a.at.Compare(b.at) })
			v.arrived, v.indexed = nil, true
		}
	}
	return nil
}

// run passes the dead letters after the page's start to the visitor.
func (v *scanVisit) run(ctx context.Context) (driver.VisitResult, error) {
	next, started := v.page.After, false
	if next.End == 0 && len(v.index) > 0 {
		next.End = v.index[len(v.index)-1].at.FailedAt + 1
	}
	for e := range v.remaining(next) {
		if started && v.isOverdue() {
			return driver.VisitResult{More: true, Next: next}, nil
		}
		started = true
		after := e.at
		if after.End = next.End; after.Compare(next) == 0 {
			after.Kept = next.Kept
		}
		after.Kept++
		action, err := v.decide(ctx, e, after)
		if err != nil || action == driver.Stop {
			return driver.VisitResult{More: true, Next: next}, err
		}
		if next = after; action != driver.Keep {
			next.Kept--
		}
	}
	return driver.VisitResult{}, nil
}

// remaining returns the entries after a position that the visit selects.
func (v *scanVisit) remaining(after driver.Position) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		id, skip := v.changes.visit.ID, after.Kept
		for _, e := range v.index[v.seek(after):] {
			switch {
			case e.removed, id != noID && id != e.at.ID, e.at.FailedAt > 0 && e.at.FailedAt < v.page.Since:
			case skip > 0 && e.at.Compare(after) == 0:
				skip--
			case e.at.FailedAt >= after.End || !yield(e):
				return
			}
		}
	}
}

// decide passes one dead letter to the visitor and applies the action. It returns Discard for a dead
// letter that another program has removed.
func (v *scanVisit) decide(ctx context.Context, e *entry, after driver.Position) (driver.Action, error) {
	if err := v.load(ctx, e); err != nil || e.removed {
		return driver.Discard, err
	}
	action := v.changes.decide(e.delivery, v.reader.Name(), after)
	if action == driver.Keep || action == driver.Stop {
		return action, nil
	}
	e.removed = true
	v.evict(e)
	if v.changes.isFull() {
		return action, v.commit(ctx)
	}
	return action, nil
}

func (v *scanVisit) commit(ctx context.Context) error {
	v.held -= int64(len(v.changes.removals))
	return v.changes.commit(ctx, v.reader)
}

// load reads until e is cached, or marks e as removed if the queue no longer has it. It ignores the
// deadline, because two series could otherwise keep restarting each other's pass.
func (v *scanVisit) load(ctx context.Context, e *entry) error {
	if e.delivery == nil && e.read {
		defer v.resetDeadline()
		if err := v.commit(ctx); err != nil {
			return err
		}
		if err := v.closeReader(ctx); err != nil {
			return err
		}
		if err := v.open(ctx); err != nil {
			return err
		}
	}
	for e.delivery == nil && !e.removed {
		more, err := v.readNext(ctx, e)
		if err != nil {
			return err
		}
		e.removed = !more
	}
	return nil
}

// readNext reads and caches one dead letter, and reports whether there was one. The visit needs
// current next.
func (s *scan) readNext(ctx context.Context, current *entry) (bool, error) {
	d, err := s.reader.Next(ctx)
	if d == nil {
		return false, err
	}
	s.held++
	at := driver.Position{ID: d.Message.ID, Generation: d.Meta.Generation}
	if !d.Undated {
		at.FailedAt = max(0, cmp.Or(d.Meta.LastFailure, d.Message.PublishedAt))
	}
	e := s.unreadEntry(at)
	e.read, e.delivery = true, d
	e.size = int64(d.Message.Size()) + int64(len(d.Message.History)+len(d.Meta.Error)) + deliveryOverhead
	s.cache = append(s.cache, e)
	s.cacheBytes += e.size
	others := s.owner.cached.Add(e.size) - s.cacheBytes
	if limit := max(maxCacheBytes-others, minCacheBytes); s.cacheBytes > limit {
		s.shrinkCache(current, limit*3/4)
	}
	return true, nil
}

// unreadEntry returns the entry for a dead letter that the reader has just returned.
func (s *scan) unreadEntry(at driver.Position) *entry {
	for _, e := range s.index[s.seek(at):] {
		if e.at != at {
			break
		}
		if !e.read && !e.removed {
			return e
		}
	}
	s.arrived = append(s.arrived, &entry{at: at})
	return s.arrived[len(s.arrived)-1]
}

// shrinkCache evicts dead letters other than current until the cache has at most limit bytes. It
// begins with the oldest, up to current, and continues with the newest. The dead letters just before
// current stay if possible, because a caller that merges queues requests them again.
func (s *scan) shrinkCache(current *entry, limit int64) {
	slices.SortStableFunc(s.cache, func(a, b *entry) int { return a.at.Compare(b.at) })
	for _, e := range s.cache {
		if s.cacheBytes > limit && e != current && e.at.Compare(current.at) <= 0 {
			s.evict(e)
		}
	}
	for _, e := range slices.Backward(s.cache) {
		if s.cacheBytes > limit && e != current {
			s.evict(e)
		}
	}
	s.cache = slices.DeleteFunc(s.cache, func(e *entry) bool { return e.delivery == nil })
}

func (s *scan) evict(e *entry) {
	s.cacheBytes -= e.size
	s.owner.cached.Add(-e.size)
	e.delivery, e.size = nil, 0
}
