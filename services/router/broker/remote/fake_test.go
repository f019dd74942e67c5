package remote

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// fixture runs a Store on fakes, inside a synctest bubble. The test's goroutine acts as the
// shard's event loop.
type fixture struct {
	*Store
	t     *testing.T
	conn  *fakeConn
	shard *fakeShard
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, conn: &fakeConn{}, shard: &fakeShard{posted: make(chan func(), 1)}}
	host := Host{Log: slog.New(slog.DiscardHandler), Context: t.Context(), Running: &sync.WaitGroup{}, Warnings: &driverutil.ConfigWarnings{}}
	f.Store = newStore(host, nil, f.shard, func(context.Context) Conn { return f.conn })
	t.Cleanup(host.Running.Wait)
	return f
}

// addQueue declares a queue that is bound to the topic "t" and has a consumer.
func (f *fixture) addQueue(name string) *fakeQueue {
	p, err := f.newQueueState(name)
	if err != nil {
		f.t.Fatal(err)
	}
	p.persisted, p.spec.Known, p.demand.Window = true, true, 1
	f.Bind(name, "t", func() {})
	f.advance(0)
	q, _ := p.handle.(*fakeQueue)
	return q
}

// advance runs the event loop for d and until all goroutines are idle.
func (f *fixture) advance(d time.Duration) {
	for end := time.After(d + time.Millisecond); ; {
		select {
		case call := <-f.shard.posted:
			call()
		case <-end:
			synctest.Wait()
			return
		}
	}
}

type fakeShard struct {
	broker.Shard
	posted                 chan func()
	entry                  *broker.Entry
	arrived, left, refused int
}

func (s *fakeShard) Post(f func()) bool                         { s.posted <- f; return true }
func (s *fakeShard) NextKey() ledger.Key                        { return broker.RemoteKey }
func (s *fakeShard) Arrived(e *broker.Entry, _ *broker.Message) { s.entry = e; s.arrived++ }
func (s *fakeShard) HandoverStarted(*broker.Entry)              { s.left++ }
func (s *fakeShard) Rejected(any, error)                        { s.refused++ }
func (s *fakeShard) HandoverDone(*broker.Entry)                 {}
func (s *fakeShard) MarkLeaving(*broker.Entry)                  {}
func (s *fakeShard) Lost(*broker.Entry)                         {}

type fakeConn struct {
	Conn
	epoch   uint64
	written []*Outgoing
}

func (c *fakeConn) Unavailable() error          { return nil }
func (c *fakeConn) Backlog() int64              { return 0 }
func (c *fakeConn) Epoch() uint64               { return c.epoch }
func (c *fakeConn) Queue(string) (Queue, error) { return &fakeQueue{}, nil }
func (c *fakeConn) Encode(*Outgoing) error      { return nil }
func (c *fakeConn) Write(w *Outgoing)           { c.written = append(c.written, w) }

type fakeQueue struct {
	Queue
	exists    bool
	verified  int
	verifyErr error
}

func (q *fakeQueue) Declare(context.Context, QueueSpec, string) error { q.exists = true; return nil }
func (q *fakeQueue) DeclareDLQ(context.Context) error                 { return nil }

func (q *fakeQueue) Verify(context.Context, string) (bool, error) {
	q.verified++
	return q.exists, q.verifyErr
}

type fakeSession struct {
	Session
	acknowledged int
}

func (s *fakeSession) Closed() bool              { return false }
func (s *fakeSession) Settle(string, func(bool)) { s.acknowledged++ }
