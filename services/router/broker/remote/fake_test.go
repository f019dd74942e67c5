package remote

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// fixture runs a store on a fake driver, shard and ledger, inside a synctest bubble. The test's
// goroutine acts as the shard's event loop. The driver confirms nothing by itself: the test calls
// Done on the written messages, so it can lose, delay or repeat any confirmation.
type fixture struct {
	broker.RemoteStore

	t      *testing.T
	broker *Broker
	conn   *fakeConn
	shard  *fakeShard
	ledger *fakeLedger
}

// run runs test on a new store. configure may change the driver's properties.
func run(t *testing.T, test func(f *fixture), configure ...func(*driver.Info)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, ledger: &fakeLedger{metadata: map[string][]byte{}, counts: map[ledger.Counter]uint64{}}}
		f.conn = &fakeConn{queues: map[string]*fakeQueue{}, topics: map[string]func(driver.Delivery){}}
		d := &fakeDriver{info: driver.Info{ID: "fake", Name: "fake"}, conn: f.conn}
		for _, c := range configure {
			c(&d.info)
		}
		f.broker = New(d, slog.New(slog.DiscardHandler))
		defer func() { // also after Fatalf, because the bubble must not keep goroutines
			if err := f.broker.Close(t.Context()); err != nil {
				t.Errorf("Close: %v", err)
			}
		}()
		f.failOver()
		test(f)
	})
}

// failOver replaces the store and shard, as after a change of owner. The ledger and broker remain.
func (f *fixture) failOver() {
	if f.RemoteStore != nil {
		f.Close()
	}
	f.shard = &fakeShard{posted: make(chan func(), 64)}
	f.RemoteStore = f.broker.attach(f.ledger, f.shard)
}

// addQueue declares a queue that is bound to the topic "t" and has a consumer.
func (f *fixture) addQueue(name string) *fakeQueue {
	f.Demand(name, broker.Demand{Window: 1})
	f.Bind(name, "t", func() {})
	f.advance(0)
	return f.conn.queues[name]
}

// advance runs the event loop for d and until all goroutines are idle.
func (f *fixture) advance(d time.Duration) {
	for end := time.After(d + time.Millisecond); ; {
		f.ledger.commit()
		select {
		case call := <-f.shard.posted:
			call()
		case <-end:
			synctest.Wait()
			return
		}
	}
}

// finish reports the result of the i-th write.
func (f *fixture) finish(i int, err error) {
	f.t.Helper()
	if i >= len(f.conn.written) {
		f.t.Fatalf("got %d writes, want at least %d", len(f.conn.written), i+1)
	}
	f.conn.written[i].Done(err)
	f.advance(0)
}

// own returns a delivery of a message that Waybill wrote, as opposed to another program.
func own(id byte) driver.Delivery {
	return driver.Delivery{Message: &message.Message{ID: protocol.MessageID{id}}, Meta: message.Meta{Attempt: 1}, Own: true}
}

// deliver passes deliveries from queue "q" to the store in a new session.
func (f *fixture) deliver(batch ...driver.Delivery) *fakeSession {
	session := &fakeSession{}
	f.conn.queues["q"].sink.Arrived(session, batch)
	f.advance(0)
	return session
}

// lose ends a session of queue "q".
func (f *fixture) lose(session *fakeSession) {
	session.closed = true
	f.conn.queues["q"].sink.Lost(session)
	f.advance(0)
}

// wantEvents checks the shard's callbacks since the previous check.
func (f *fixture) wantEvents(want ...string) {
	f.t.Helper()
	if !slices.Equal(f.shard.events, want) {
		f.t.Fatalf("got shard events %q, want %q", f.shard.events, want)
	}
	f.shard.events = nil
}

// wantWritten checks the concatenated bodies of all writes.
func (f *fixture) wantWritten(want string) {
	f.t.Helper()
	var got []byte
	for _, w := range f.conn.written {
		got = append(got, w.Message.Body...)
	}
	if string(got) != want {
		f.t.Fatalf("got written messages %q, want %q", got, want)
	}
}

func want[T comparable](f *fixture, what string, got, want T) {
	f.t.Helper()
	if got != want {
		f.t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

type fakeLedger struct {
	metadata map[string][]byte
	counts   map[ledger.Counter]uint64
	staged   []any // the tags of uncommitted entries
	stalled  bool  // nothing is committed
}

func (l *fakeLedger) Count(_ string, c ledger.Counter, n uint64) { l.counts[c] += n }
func (l *fakeLedger) Metadata(key string) []byte                 { return l.metadata[key] }
func (l *fakeLedger) AllMetadata() iter.Seq2[string, []byte]     { return maps.All(l.metadata) }

func (l *fakeLedger) PutMetadata(key string, value []byte, tag any) error {
	if l.metadata[key] = value; value == nil {
		delete(l.metadata, key)
	}
	l.staged = append(l.staged, tag)
	return nil
}

func (l *fakeLedger) commit() {
	for len(l.staged) > 0 && !l.stalled {
		tag, ok := l.staged[0].(broker.CommitNotifier)
		if l.staged = l.staged[1:]; ok {
			tag.Committed()
		}
	}
}

type fakeShard struct {
	broker.Shard

	posted   chan func()
	events   []string
	key      ledger.Key
	entry    *broker.Entry // the last entry that arrived
	receipt  broker.Receipt
	items    fakeItems
	inFlight *broker.Entry
	transfer func(e *broker.Entry) bool // implements CopyRefused
}

func (s *fakeShard) CopyRefused(e *broker.Entry, _ message.Meta) bool { return s.transfer(e) }

func (s *fakeShard) record(event string) { s.events = append(s.events, event) }

func (s *fakeShard) Post(f func()) bool                           { s.posted <- f; return true }
func (s *fakeShard) NextKey() ledger.Key                          { s.key++; return broker.RemoteKey | s.key }
func (s *fakeShard) IsInFlight(e *broker.Entry) bool              { return e == s.inFlight }
func (s *fakeShard) Received(e *broker.Entry, _ *message.Message) { s.entry = e; s.record("arrived") }
func (s *fakeShard) Stored(_ any, r broker.Receipt)               { s.receipt = r; s.record("stored") }
func (s *fakeShard) Rejected(_ any, err error)                    { s.record(string(protocol.CodeOf(err))) }
func (s *fakeShard) Returned(*broker.Entry)                       { s.record("returned") }
func (s *fakeShard) Settled(*broker.Entry)                        { s.record("settled") }
func (s *fakeShard) HandoverStarted(*broker.Entry)                { s.record("started") }
func (s *fakeShard) HandoverDone(*broker.Entry)                   { s.record("done") }
func (s *fakeShard) HandoverAborted(*broker.Entry)                { s.record("aborted") }
func (s *fakeShard) MarkLeaving(*broker.Entry)                    { s.record("leaving") }
func (s *fakeShard) Lost(*broker.Entry)                           { s.record("lost") }

type fakeDriver struct {
	driver.Driver

	info driver.Info
	conn *fakeConn
}

func (d *fakeDriver) Info() driver.Info                   { return d.info }
func (d *fakeDriver) Health() driver.Health               { return driver.Health{} }
func (d *fakeDriver) Connect(context.Context) driver.Conn { return d.conn }
func (d *fakeDriver) Close(context.Context) error         { return nil }

func (d *fakeDriver) Depth(_ context.Context, queue string, _ []int64) (driver.Depth, error) {
	q := d.conn.queues[queue]
	q.counted++
	return q.depth, q.err
}

type fakeConn struct {
	epoch      uint64
	err        error // the result of Unavailable
	maxHeaders int   // if not 0, Encode rejects a message with more headers
	written    []*driver.Outgoing
	queues     map[string]*fakeQueue
	topics     map[string]func(driver.Delivery)
}

func (c *fakeConn) Unavailable() error       { return c.err }
func (c *fakeConn) Backlog() int64           { return 0 }
func (c *fakeConn) Epoch() uint64            { return c.epoch }
func (c *fakeConn) Write(w *driver.Outgoing) { c.written = append(c.written, w) }
func (c *fakeConn) Unsubscribe(topic string) { delete(c.topics, topic) }

func (c *fakeConn) Subscribe(topic string, receive func(driver.Delivery), confirmed func()) {
	c.topics[topic] = receive
	confirmed()
}

func (c *fakeConn) Encode(w *driver.Outgoing) error {
	if c.maxHeaders > 0 && len(w.Message.Headers) > c.maxHeaders {
		return protocol.Errorf(protocol.CodeLimitExceeded, "too many headers")
	}
	return nil
}

func (c *fakeConn) Queue(name string) (driver.Queue, error) {
	if c.queues[name] == nil {
		c.queues[name] = &fakeQueue{}
	}
	return c.queues[name], nil
}

func (c *fakeConn) Consume(_ context.Context, handle driver.Queue, sink driver.Sink) driver.Consumer {
	q, _ := handle.(*fakeQueue)
	q.sink = sink
	return q
}

// fakeQueue is a queue and its consumer.
type fakeQueue struct {
	driverutil.BaseQueue

	exists     bool
	topic      string
	verified   int
	deduped    int
	counted    int
	depth      driver.Depth
	removeTime time.Duration // the duration of Unbind and Remove
	err        error         // the result of Verify, Unbind and Remove

	delay    int64   // the result of HoldingDelay
	foreign  int64   // the delay whose holding queue conflicts
	holdings []int64 // the declared holding queues

	sink   driver.Sink
	window int
	spec   driver.QueueSpec
}

func (q *fakeQueue) Name() string                                { return "fake" }
func (q *fakeQueue) DeclareDLQ(context.Context) error            { return nil }
func (q *fakeQueue) DedupDeadLetters(context.Context) error      { q.deduped++; return nil }
func (q *fakeQueue) HoldingDelay(*message.Meta, time.Time) int64 { return q.delay }
func (q *fakeQueue) SetPrefetch(window int, spec, _ driver.QueueSpec) {
	q.window, q.spec = window, spec
}
func (q *fakeQueue) SetTopic(string)               {}
func (q *fakeQueue) Stop()                         {}
func (q *fakeQueue) Wait()                         {}
func (q *fakeQueue) WaitIdle(context.Context) bool { return true }
func (q *fakeQueue) Err() error                    { return nil }
func (q *fakeQueue) Buffered() int                 { return 0 }

func (q *fakeQueue) Declare(_ context.Context, _ driver.QueueSpec, topic string) error {
	q.exists, q.topic = true, cmp.Or(topic, q.topic)
	return nil
}

func (q *fakeQueue) Verify(context.Context, string) (bool, error) {
	q.verified++
	return q.exists, q.err
}

func (q *fakeQueue) Unbind(ctx context.Context, _ string) error {
	driverutil.Sleep(ctx, q.removeTime)
	if q.err == nil {
		q.topic = ""
	}
	return q.err
}

func (q *fakeQueue) Remove(ctx context.Context, delays []int64) error {
	driverutil.Sleep(ctx, q.removeTime)
	if q.err == nil {
		q.exists, q.holdings = false, slices.DeleteFunc(q.holdings, func(ms int64) bool { return slices.Contains(delays, ms) })
	}
	return q.err
}

func (q *fakeQueue) DeclareHolding(_ context.Context, delay int64) error {
	if delay == q.foreign {
		return driver.ErrHoldingConflict
	}
	q.holdings = append(q.holdings, delay)
	return nil
}

type fakeSession struct {
	closed                 bool
	acknowledged, requeued int
	confirm                func(written bool) // the callback of the last acknowledgment
}

func (s *fakeSession) Closed() bool   { return s.closed }
func (s *fakeSession) Requeue(string) { s.requeued++ }
func (s *fakeSession) Settle(_ string, done func(bool)) {
	s.acknowledged, s.confirm = s.acknowledged+1, done
}

func (l *fakeLedger) CountWith(q *ledger.Queue, c ledger.Counter) { l.Count(q.Name, c, 1) }
func (l *fakeLedger) AfterCommit(done func())                     { l.staged = append(l.staged, broker.OnCommit(done)) }

func (s *fakeShard) FirstWrite(string)   {}
func (s *fakeShard) Items() broker.Items { return &s.items }

// fakeItems gives the same decisions for all messages.
type fakeItems struct{ isCommitting, hasEnded bool }

func (i *fakeItems) Prepare(string, *message.Message, *message.Meta) bool               { return !i.isCommitting }
func (i *fakeItems) Admit(string, *message.Message, *message.Meta) bool                 { return !i.hasEnded }
func (i *fakeItems) IsSuperseded(*broker.Entry, *message.Message) bool                  { return i.hasEnded }
func (*fakeItems) Leave(*broker.Entry, *message.Message, broker.Counter, *message.Meta) {}
