package ledger_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// testTimeout bounds every wait for an expected event.
const testTimeout = 3 * time.Minute

// owner is a ledger.Owner that records its callbacks and runs functions as events.
type owner struct {
	mu        sync.Mutex
	ledger    *ledger.Ledger
	committed []ledger.Commit
	closed    bool
	closeErr  error
	closeTags []any
	loaded    []loadedMessage
	refuse    error
	changed   chan struct{} // signaled after each recorded callback
}

type loadedMessage struct {
	entry   *ledger.Entry
	message *message.Message
	meta    message.Meta
	err     error
}

type event func(l *ledger.Ledger)

func newOwner() *owner { return &owner{changed: make(chan struct{}, 1)} }

func (o *owner) signal() {
	select {
	case o.changed <- struct{}{}:
	default:
	}
}

func (o *owner) Opened(l *ledger.Ledger) { o.ledger = l }

func (o *owner) Handle(events []event) {
	for _, e := range events {
		e(o.ledger)
	}
}

func (o *owner) Committed(c *ledger.Commit) {
	o.mu.Lock()
	defer o.mu.Unlock()
	k := *c
	k.Entries = append([]*ledger.Entry(nil), c.Entries...)
	o.committed = append(o.committed, k)
	o.signal()
}

func (o *owner) Loaded(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.loaded = append(o.loaded, loadedMessage{e, m, meta, err})
	o.signal()
}

func (o *owner) Incoming(*message.Message, *message.Meta) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.refuse
}

func (o *owner) Tick(time.Time) time.Time { return time.Time{} }

func (o *owner) Closed(err error, tags []any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed, o.closeErr, o.closeTags = true, err, tags
	o.signal()
}

// until waits until cond, which runs with o.mu held, returns true.
func (o *owner) until(t testing.TB, what string, cond func() bool) {
	t.Helper()
	deadline := time.NewTimer(testTimeout)
	defer deadline.Stop()
	for {
		o.mu.Lock()
		ok := cond()
		o.mu.Unlock()
		if ok {
			return
		}
		select {
		case <-o.changed:
		case <-deadline.C:
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// commits returns the number of committed records of kind k.
func (o *owner) commits(k ledger.Kind) (n int) {
	for i := range o.committed {
		if o.committed[i].Kind == k {
			n++
		}
	}
	return n
}

// testLedger is an open ledger and its test owner.
type testLedger struct {
	*ledger.Running[event]
	*owner
	t testing.TB
}

func openLedger(t testing.TB, nc *nats.Conn, name string, change ...func(*ledger.Options)) *testLedger {
	t.Helper()
	l, err := tryOpen(t, nc, name, change...)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func tryOpen(t testing.TB, nc *nats.Conn, name string, change ...func(*ledger.Options)) (*testLedger, error) {
	t.Helper()
	o := ledger.Options{Conn: nc, Stream: jslogtest.StreamName, Name: name, Owner: "test", Logger: slog.New(slog.NewTextHandler(testLog{t}, nil))}
	for _, f := range change {
		f(&o)
	}
	own := newOwner()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	r, err := ledger.Open(ctx, o, own)
	if err != nil {
		return nil, err
	}
	l := &testLedger{r, own, t}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = r.Stop(ctx)
	})
	return l, nil
}

type testLog struct{ t testing.TB }

func (w testLog) Write(b []byte) (int, error) {
	w.t.Logf("%s", b)
	return len(b), nil
}

// do runs f in the ledger's goroutine and waits for it.
func (l *testLedger) do(f func(*ledger.Ledger)) {
	l.t.Helper()
	done := make(chan struct{})
	if !l.Send(func(led *ledger.Ledger) { f(led); close(done) }) {
		l.t.Fatal("the ledger is closed")
	}
	select {
	case <-done:
	case <-l.Done():
		l.t.Fatalf("the ledger closed: %v", l.Err())
	}
}

func (l *testLedger) stop() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := l.Stop(ctx); err != nil {
		l.t.Fatal(err)
	}
}

func newMessage(body string) *message.Message {
	id, err := uuid.NewV7()
	if err != nil {
		panic(err)
	}
	return &message.Message{ID: id, PublishedAt: 1, Headers: map[string][]string{"k": {"v"}}, Body: []byte(body)}
}

// publish stores n messages and returns their entries.
func (l *testLedger) publish(n int, queue string) []*ledger.Entry {
	l.t.Helper()
	var before int
	l.do(func(led *ledger.Ledger) {
		l.mu.Lock()
		before = l.commits(ledger.KindAccept)
		l.mu.Unlock()
		for i := range n {
			if err := led.Accept(newMessage(fmt.Sprintf("%s %d", queue, i)), []message.Meta{{Queue: queue, Attempt: 1}}, nil, i); err != nil {
				l.t.Error(err)
			}
		}
	})
	l.until(l.t, "publishes", func() bool { return l.commits(ledger.KindAccept) == before+n })
	l.mu.Lock()
	defer l.mu.Unlock()
	var entries []*ledger.Entry
	for _, c := range l.committed {
		if c.Kind == ledger.KindAccept {
			entries = append(entries, c.Entries...)
		}
	}
	return entries[len(entries)-n:]
}
