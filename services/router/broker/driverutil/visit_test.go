package driverutil

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// fakeBroker has one dead-letter queue and counts what is read from it.
type fakeBroker struct {
	Base

	t        *testing.T
	letters  []*driver.Delivery
	redriven []protocol.MessageID
	reader   atomic.Pointer[fakeReader] // the open reader, which an idle timer may close, or nil
	reads    int
	perRead  time.Duration
	writeErr func() error
	done     chan struct{}
}

// newFakeBroker returns a broker with n dead letters of the given size, which failed in order.
func newFakeBroker(t *testing.T, n, size int) *fakeBroker {
	t.Helper()
	b := &fakeBroker{t: t, done: make(chan struct{}), writeErr: func() error { return nil }}
	if err := b.Init(driver.Config{}, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close(context.WithoutCancel(t.Context())) })
	b.DeadLetters.Open = func(string, protocol.MessageID) (DeadLetterReader, error) {
		if b.reader.Load() != nil {
			t.Error("got two open readers, want at most one")
		}
		b.reader.Store(&fakeReader{b: b})
		return b.reader.Load(), nil
	}
	body := make([]byte, size)
	for i := range n {
		m := &message.Message{Body: body}
		binary.BigEndian.PutUint32(m.ID[:], uint32(i+1))
		b.letters = append(b.letters, &driver.Delivery{Message: m, Meta: message.Meta{LastFailure: int64(i + 1)}})
	}
	return b
}

type fakeReader struct {
	b    *fakeBroker
	next int // offset in b.letters, in which settled dead letters are nil
	err  error
}

func (*fakeReader) Name() string { return "dlq" }

func (r *fakeReader) Unread(context.Context) (int64, error) {
	return int64(len(r.b.letters) - r.next), r.err
}

func (r *fakeReader) Next(ctx context.Context) (*driver.Delivery, error) {
	if r.next == len(r.b.letters) {
		return nil, nil
	}
	if r.b.perRead > 0 {
		Sleep(ctx, r.b.perRead)
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if n := r.b.DeadLetters.cached.Load(); n > maxCacheBytes {
		r.b.t.Fatalf("got %d cached bytes, want at most %d", n, maxCacheBytes)
	}
	d := *r.b.letters[r.next]
	d.Segment = uint64(r.next)
	r.b.reads++
	r.next++
	return &d, nil
}

func (r *fakeReader) Write(_ context.Context, all []*driver.Outgoing) error {
	if err := r.b.writeErr(); err != nil {
		return err
	}
	for _, w := range all {
		r.b.redriven = append(r.b.redriven, w.Message.ID)
	}
	return nil
}

func (r *fakeReader) Settle(_ context.Context, all []*driver.Delivery) error {
	for _, d := range all {
		r.b.letters[d.Segment] = nil
	}
	return nil
}

func (r *fakeReader) Close(ctx context.Context) error {
	if ctx.Err() != nil {
		r.b.t.Error("the reader was closed with an expired context")
	}
	r.b.letters = slices.DeleteFunc(r.b.letters, func(d *driver.Delivery) bool { return d == nil })
	r.b.reader.Store(nil)
	return nil
}

// series applies action to every step-th dead letter, a few per page.
type series struct {
	b      *fakeBroker
	action driver.Action
	step   int64
	after  driver.Position
	times  []int64 // failure times of the dead letters to which action was applied
}

// next visits one page and reports whether there are more.
func (s *series) next() bool {
	s.b.t.Helper()
	limit := len(s.times) + 5
	result, err := s.b.VisitDeadLetters(s.b.t.Context(), "q", driver.Visit{
		Page: &driver.Page{After: s.after, Budget: time.Second, Done: s.b.done},
		Decide: func(m *driver.StoredMessage) driver.Action {
			switch {
			case m.Meta.LastFailure%s.step != 0:
				return driver.Keep
			case len(s.times) == limit:
				return driver.Stop
			}
			s.times = append(s.times, m.Meta.LastFailure)
			return s.action
		},
	})
	if err != nil {
		s.b.t.Fatal(err)
	}
	s.after = result.Next
	return result.More
}

// finish visits the remaining pages, and checks that the series has seen n dead letters in order.
func (s *series) finish(n int, betweenPages func()) {
	s.b.t.Helper()
	for s.next() {
		betweenPages()
	}
	if len(s.times) != n || !slices.IsSorted(s.times) {
		s.b.t.Errorf("got %d dead letters, sorted = %v, want %d in order", len(s.times), slices.IsSorted(s.times), n)
	}
}

func TestVisit_ReadsQueueOnceForOverlappingSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 3000
		b := newFakeBroker(t, n, 100)
		b.perRead = time.Millisecond // indexing takes several pages
		even, third := &series{b: b, action: driver.Redrive, step: 2}, &series{b: b, action: driver.Redrive, step: 3}
		for moreEven, moreThird := true, true; moreEven || moreThird; {
			moreEven, moreThird = moreEven && even.next(), moreThird && third.next()
			if count, err := b.DeadLetters.Count(t.Context(), "q", nil); int(count) != n-len(b.redriven) || err != nil {
				t.Fatalf("got the count %d and %v, want %d", count, err, n-len(b.redriven))
			}
		}
		if all := slices.Concat(even.times, third.times); len(all) != n*2/3 || len(b.redriven) != len(all) || b.reads != n {
			t.Errorf("got %d decisions, %d redrives and %d reads, want %d, %[4]d and %d", len(all), len(b.redriven), b.reads, n*2/3, n)
		}
	})
}

func TestVisit_TimeoutDoesNotRestartOtherSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 1000
		b := newFakeBroker(t, n, 1)
		b.perRead = 20 * time.Millisecond
		visitBriefly := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, err := b.VisitDeadLetters(ctx, "q", driver.Visit{Decide: func(*driver.StoredMessage) driver.Action { return driver.Keep }})
			return err
		}
		if err := visitBriefly(); !errors.Is(err, context.DeadlineExceeded) || b.reader.Load() != nil {
			t.Fatalf("without an open scan: got %v and open = %v, want a timeout and a closed queue", err, b.reader.Load() != nil)
		}
		b.reads = 0
		s := &series{b: b, action: driver.Keep, step: 1}
		s.next()
		if err := visitBriefly(); protocol.CodeOf(err) != protocol.CodeUnavailable {
			t.Errorf("during indexing: got %v, want UNAVAILABLE", err)
		}
		s.finish(n, func() {})
		if b.reads != n {
			t.Errorf("got %d reads, want %d", b.reads, n)
		}
	})
}

func TestVisit_ReadsQueueLargerThanCacheInFewPasses(t *testing.T) {
	const n = 2000
	for _, c := range []struct{ rotation, passes int }{{0, 2}, {n / 2, 3}} {
		b := newFakeBroker(t, n, 1<<20)
		b.letters = slices.Concat(b.letters[c.rotation:], b.letters[:c.rotation])
		(&series{b: b, action: driver.Discard, step: 2}).finish(n/2, func() {})
		if b.reads > c.passes*n {
			t.Errorf("rotation %d: got %d reads, want at most %d", c.rotation, b.reads, c.passes*n)
		}
	}
}

func TestVisit_ResumesAfterLostReaderInAnyBrokerOrder(t *testing.T) {
	for _, identical := range []bool{false, true} {
		for _, action := range []driver.Action{driver.Keep, driver.Redrive} {
			b := newFakeBroker(t, 32, 1)
			if identical {
				b.letters = slices.Repeat(b.letters[:1], 32)
			}
			(&series{b: b, action: action, step: 1}).finish(32, func() {
				b.reader.Load().err = errors.New("connection lost")
				slices.Reverse(b.letters)
			})
		}
	}
}

func TestVisit_ClosesQueueWhenIdleOrDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFakeBroker(t, 100, 1)
		s := &series{b: b, action: driver.Keep, step: 1}
		wantOpen := func(after time.Duration, want bool) {
			t.Helper()
			Sleep(t.Context(), after)
			synctest.Wait()
			if open := b.reader.Load() != nil; open != want || !open && b.DeadLetters.cached.Load() != 0 {
				t.Fatalf("got open = %v with %d cached bytes, want %v", open, b.DeadLetters.cached.Load(), want)
			}
		}
		for range 3 {
			s.next()
			wantOpen(scanIdleTimeout-time.Second, true)
		}
		wantOpen(time.Second, false)
		s.next()
		close(b.done)
		wantOpen(0, false)
	})
}

func TestVisit_SettlesOnlyConfirmedBatches(t *testing.T) {
	for _, page := range []*driver.Page{nil, {}} {
		b := newFakeBroker(t, AdminBatchSize+1, 1)
		b.writeErr = func() error {
			if len(b.redriven) > 0 {
				return driver.ErrUnconfirmed
			}
			return nil
		}
		result, err := b.VisitDeadLetters(t.Context(), "q", driver.Visit{Page: page, Decide: func(*driver.StoredMessage) driver.Action { return driver.Redrive }})
		if result.Changed != AdminBatchSize || len(b.letters) != 1 || b.reader.Load() != nil || !errors.Is(err, driver.ErrUnconfirmed) {
			t.Errorf("got %+v and %v with %d left, want one batch, ErrUnconfirmed and one requeued dead letter", result, err, len(b.letters))
		}
	}
}
