package drivertest

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// writeDeadLetters writes n dead letters, whose bodies are their offsets.
func (q *queue) writeDeadLetters(n int) []*driver.Outgoing {
	q.s.Helper()
	all := []*driver.Outgoing{q.failed(driver.KindDeadLetter, "0", 0)}
	for i := 1; i < n; i++ {
		w := *all[0]
		w.Message, w.Meta = new(*w.Message), new(*w.Meta)
		w.Message.ID, w.Message.Body = driverutil.NewID(), []byte(strconv.Itoa(i))
		w.Meta.LastFailure += int64(i)
		all = append(all, &w)
	}
	for batch := range slices.Chunk(all, driverutil.AdminBatchSize) { // a broker must confirm each write in time
		q.s.write(batch...)
	}
	q.wantDepth(0, 0, int64(n))
	return all
}

// tryVisit applies action to at most limit dead letters and returns them.
func (q *queue) tryVisit(v driver.Visit, action driver.Action, limit int) (seen []driver.StoredMessage, result driver.VisitResult, err error) {
	v.Decide = func(m *driver.StoredMessage) driver.Action {
		if len(seen) == limit {
			return driver.Stop
		}
		seen = append(seen, *m)
		return action
	}
	result, err = q.s.driver.VisitDeadLetters(q.s.ctx, q.name, v)
	return seen, result, err
}

// wantVisit applies action to as many dead letters as want has, and checks that they are those.
// more is whether further dead letters must follow.
func (q *queue) wantVisit(v driver.Visit, action driver.Action, more bool, want ...*driver.Outgoing) driver.Position {
	q.s.Helper()
	seen, result, err := q.tryVisit(v, action, len(want))
	q.s.must("VisitDeadLetters", err)
	q.s.wantStored(q, seen, want...)
	changed := int64(len(want))
	if action == driver.Keep {
		changed = 0
	}
	if result.More != more || result.Changed != changed {
		q.s.Fatalf("got %+v, want More = %v and Changed = %d", result, more, changed)
	}
	return result.Next
}

func (q *queue) page(after driver.Position) driver.Visit {
	return driver.Visit{Page: &driver.Page{After: after, Done: q.s.ctx.Done()}}
}

func (s *suite) deadLetters() {
	q := s.newQueue()
	q.wantVisit(driver.Visit{}, driver.Keep, false)
	all := q.writeDeadLetters(3)
	s.must("DedupDeadLetters", q.DedupDeadLetters(s.ctx))
	q.wantVisit(driver.Visit{}, driver.Keep, true, all[:2]...)
	q.wantVisit(driver.Visit{ID: all[2].Message.ID}, driver.Keep, false, all[2])
	q.wantVisit(driver.Visit{ID: driverutil.NewID()}, driver.Discard, false)
	q.wantVisit(driver.Visit{ID: all[1].Message.ID}, driver.Redrive, false, all[1])
	q.wantDepth(1, 0, 2)
	q.wantVisit(driver.Visit{}, driver.Discard, false, all[0], all[2])
	q.wantDepth(1, 0, 0)
	d := q.consume(1).receive("1")
	if d.Message.ID != all[1].Message.ID || d.Meta.Attempt != 1 || d.Meta.Generation != all[1].Meta.Generation+1 || d.Copy != 0 {
		s.Errorf("got the redriven message %s as copy %d with %+v, want %s as copy 0 at attempt 1 of the next generation", d.Message.ID, d.Copy, d.Meta, all[1].Message.ID)
	}
}

// deadLetterPages checks that counts and other visits see the dead letters that an unfinished series
// of pages holds, and that reading leaves the broker's order unchanged. The queue is longer than a
// driver's read-ahead.
func (s *suite) deadLetterPages() {
	const n = 2*driverutil.AdminBatchSize + 10
	q := s.newQueue()
	all := q.writeDeadLetters(n)
	q.wantVisit(q.page(driver.Position{}), driver.Keep, false, all...)
	q.wantVisit(driver.Visit{}, driver.Keep, true, all[:2]...)
	q.wantVisit(driver.Visit{}, driver.Keep, false, all...)

	reading := q.wantVisit(q.page(driver.Position{}), driver.Keep, true, all[:3]...)
	if d, err := s.driver.Depth(s.ctx, q.name, nil); d.Dead != n || err != nil {
		s.Errorf("got %d dead letters and %v between two pages, want %d", d.Dead, err, n)
	}
	redriving := q.wantVisit(q.page(driver.Position{}), driver.Redrive, true, all[:4]...)
	q.wantVisit(driver.Visit{ID: all[5].Message.ID}, driver.Discard, false, all[5])
	late := q.failed(driver.KindDeadLetter, "late", 0)
	s.write(late)
	q.wantDepth(4, 0, n-4)
	q.wantVisit(driver.Visit{ID: late.Message.ID}, driver.Discard, false, late)
	left := slices.Concat(all[4:5], all[6:])
	q.wantVisit(q.page(reading), driver.Keep, false, left...)
	q.wantVisit(q.page(redriving), driver.Redrive, true, left[:1]...)

	s.must("Remove", q.Remove(s.ctx, nil))
	q.wantVisit(q.page(redriving), driver.Redrive, false)
}

// deadLetterCount checks that Depth never omits the dead letters that a concurrent visit reads and
// requeues. The router does not search a queue whose count is zero.
func (s *suite) deadLetterCount() {
	const n, visits = 3, 40
	q := s.newQueue()
	q.writeDeadLetters(n)
	done := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < visits && err == nil; i++ {
			_, _, err = q.tryVisit(driver.Visit{}, driver.Keep, n)
		}
		done <- err
	}()
	for len(done) == 0 {
		if d, err := s.driver.Depth(s.ctx, q.name, nil); d.Dead < n || err != nil {
			s.Errorf("got %d dead letters and %v during a visit, want at least %d", d.Dead, err, n)
		}
	}
	s.must("VisitDeadLetters", <-done)
}

// deadLetterBulk checks that no acknowledgment is lost when the reader closes right after many.
func (s *suite) deadLetterBulk() {
	q := s.newQueue()
	q.wantVisit(driver.Visit{}, driver.Discard, false, q.writeDeadLetters(2*driverutil.AdminBatchSize)...)
	q.wantDepth(0, 0, 0)
}

// deadLetterBacklog discards every other one of n dead letters in small pages, while a second series
// reads them.
func (s *suite) deadLetterBacklog(n int) {
	const limit = 50
	q := s.newQueue()
	all := q.writeDeadLetters(n)
	began := time.Now()
	var reading, discarding driver.Position
	for i := 0; i < n; i += 2 * limit {
		end := min(i+2*limit, n)
		reading = q.wantVisit(q.page(reading), driver.Keep, end < n, all[i:end]...)
		if i == 0 {
			s.Logf("read the first page of %d dead letters in %v", n, time.Since(began))
		}
		v, seen := q.page(discarding), i
		v.Decide = func(*driver.StoredMessage) driver.Action {
			seen++
			if seen > end {
				return driver.Stop
			}
			return []driver.Action{driver.Discard, driver.Keep}[seen%2]
		}
		result, err := s.driver.VisitDeadLetters(s.ctx, q.name, v)
		s.must("VisitDeadLetters", err)
		discarding = result.Next
	}
	s.Logf("visited all pages in %v", time.Since(began))
	q.wantDepth(0, 0, int64(n-n/2))
}

// deadLetterFailover checks that the queue's next owner never misses the dead letters that the
// previous owner still holds, and can continue its series once they are released.
func (s *suite) deadLetterFailover(o Options) {
	q := s.newQueue()
	all := q.writeDeadLetters(3)
	done := make(chan struct{})
	after := q.wantVisit(driver.Visit{Page: &driver.Page{Done: done}}, driver.Keep, true, all[0])

	next := &queue{s: newSuite(s.T, open(s.T, o)), name: q.name}
	if d, err := next.s.driver.Depth(s.ctx, q.name, nil); err == nil && d.Dead != 3 {
		s.Errorf("got %d dead letters, want 3 or an error", d.Dead)
	}
	read := func() error {
		seen, _, err := next.tryVisit(next.page(after), driver.Keep, 3)
		if err == nil {
			s.wantStored(q, seen, all[1:]...)
		}
		return err
	}
	if err := read(); err != nil && protocol.CodeOf(err) != protocol.CodeUnavailable {
		s.Errorf("got %v, want UNAVAILABLE or all dead letters", err)
	}
	close(done)
	s.eventually(read)
}

// deadLetterDisconnect checks that a series of pages continues after a lost connection.
func (s *suite) deadLetterDisconnect(cut func(*testing.T)) {
	q := s.newQueue()
	all := q.writeDeadLetters(4)
	after := q.wantVisit(q.page(driver.Position{}), driver.Keep, true, all[:2]...)
	cut(s.T)
	s.eventually(func() error {
		_, result, err := q.tryVisit(q.page(after), driver.Discard, 2)
		if err == nil && result.More {
			s.Fatalf("got %+v, want the end of the queue", result)
		}
		return err
	})
	q.wantDepth(0, 0, 2)
	q.wantVisit(driver.Visit{}, driver.Keep, false, all[:2]...)
}
