// Package drivertest checks that a driver implements the contract of package driver. It calls the
// driver directly and needs no mesh. See docs/development/write-a-driver.md.
package drivertest

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Options configures Run.
type Options struct {
	// Adapter is the driver under test.
	Adapter driver.Adapter
	// Config holds the driver's options. It must select a running broker.
	Config map[string]any
	// Disconnect optionally closes all of the driver's connections from the broker's side.
	Disconnect func(t *testing.T)
	// ReportsUnroutable adds the case for a broker that drops a message if its queue does not exist.
	ReportsUnroutable bool
	// Soak adds the cases that take long.
	Soak bool
}

const (
	// timeout limits every wait. It is generous because brokers start slowly on loaded machines.
	timeout = time.Minute
	// quietPeriod is how long the suite waits for a delivery that must not arrive.
	quietPeriod  = 200 * time.Millisecond
	pollInterval = 10 * time.Millisecond
)

// Run runs the cases that apply to the driver's capabilities. Each case uses new queues and deletes
// them afterwards, so the broker can be shared with other tests.
func Run(t *testing.T, o Options) {
	t.Helper()
	d := open(t, o)
	caps := d.Info().Capabilities
	queues, delays := !caps.TopicsOnly, caps.Delay == driver.DelayExact || caps.Delay == driver.DelayFixed
	t.Run("Connected", func(t *testing.T) {
		for _, c := range []struct {
			name    string
			applies bool
			run     func(s *suite)
		}{
			{"Properties", true, (*suite).properties},
			{"PubSub", !queues, (*suite).pubSub},
			{"RoundTrip", queues, (*suite).roundTrip},
			{"Prefetch", queues, (*suite).prefetch},
			{"Requeue", queues, (*suite).requeue},
			{"Stop", queues, (*suite).stop},
			{"Topic", queues, (*suite).topic},
			{"Remove", queues, (*suite).remove},
			{"Trim", caps.DeadLetters, (*suite).trim},
			{"Unroutable", o.ReportsUnroutable, (*suite).unroutable},
			{"Retry", delays, (*suite).retry},
			{"DelayedDepth", delays, (*suite).delayedDepth},
			{"DiscardDelayed", caps.Delay == driver.DelayExact, (*suite).discardDelayed},
			{"DeadLetters", caps.DeadLetters, (*suite).deadLetters},
			{"DeadLetterPages", caps.DeadLetters, (*suite).deadLetterPages},
			{"DeadLetterCount", caps.DeadLetters, (*suite).deadLetterCount},
			{"DeadLetterBulk", caps.DeadLetters, (*suite).deadLetterBulk},
			{"DeadLetterFailover", caps.DeadLetters && caps.Durable, func(s *suite) { s.deadLetterFailover(o) }},
			{"DeadLetterBacklog", caps.DeadLetters && o.Soak, func(s *suite) { s.deadLetterBacklog(20_000) }},
		} {
			if c.applies {
				t.Run(c.name, func(t *testing.T) {
					t.Parallel()
					c.run(newSuite(t, d))
				})
			}
		}
	})
	if queues && o.Disconnect != nil {
		t.Run("Disconnect", func(t *testing.T) { newSuite(t, d).disconnect(o.Disconnect) })
	}
	if caps.DeadLetters && o.Disconnect != nil {
		t.Run("DeadLetterDisconnect", func(t *testing.T) { newSuite(t, d).deadLetterDisconnect(o.Disconnect) })
	}
}

func open(t *testing.T, o Options) driver.Driver {
	t.Helper()
	options, err := json.Marshal(o.Config)
	if err != nil {
		t.Fatal(err)
	}
	d, err := o.Adapter.New(driver.Config{ID: brokerID, Options: options})
	if err != nil {
		t.Fatalf("New: %v", err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), timeout)
		defer cancel()
		if err := d.Close(ctx); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	if err := d.Open(t.Context()); err != nil {
		t.Fatalf("Open: %v", err)
	}
	return d
}

const brokerID = "drivertest"

// suite is the state of one test case. It calls the driver in the same order as the router does.
type suite struct {
	*testing.T

	ctx    context.Context //nolint:containedctx // the lifetime of conn
	driver driver.Driver
	conn   driver.Conn
	unique string // a valid execution ID and topic that no other case uses
}

func newSuite(t *testing.T, d driver.Driver) *suite {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 3*timeout) // cleanups still use it
	t.Cleanup(cancel)
	return &suite{T: t, ctx: ctx, driver: d, conn: d.Connect(ctx), unique: "d" + strings.ToLower(rand.Text()[:12])}
}

func (s *suite) must(operation string, err error) {
	s.Helper()
	if err != nil {
		s.Fatalf("%s: %v", operation, err)
	}
}

// next returns the next value from c, or fails after the timeout.
func next[T any](s *suite, what string, c <-chan T) (v T) {
	s.Helper()
	select {
	case v = <-c:
	case <-time.After(timeout):
		s.Fatalf("timed out waiting for %s", what)
	}
	return v
}

// eventually calls check until it returns nil, or fails after the timeout.
func (s *suite) eventually(check func() error) {
	s.Helper()
	deadline := time.Now().Add(timeout)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) || !driverutil.Sleep(s.ctx, pollInterval) {
			s.Fatalf("timed out: %v", err)
		}
	}
}

// tryWrite encodes and writes all messages before it waits for their results.
func (s *suite) tryWrite(all ...*driver.Outgoing) error {
	s.Helper()
	results := make(chan error, 2*len(all))
	for _, w := range all {
		var calls atomic.Int32
		s.Cleanup(func() {
			if n := calls.Load(); n > 1 {
				s.Errorf("got %d calls of Done, want 1", n)
			}
		})
		w.Epoch = s.conn.Epoch()
		w.Done = func(err error) {
			calls.Add(1)
			results <- err
		}
		s.must("Encode", s.conn.Encode(w))
		s.conn.Write(w)
	}
	errs := make([]error, len(all))
	for i := range errs {
		errs[i] = next(s, "a call of Done", results)
	}
	return errors.Join(errs...)
}

func (s *suite) write(all ...*driver.Outgoing) {
	s.Helper()
	s.must("Write", s.tryWrite(all...))
}

func newPublish(body string) *driver.Outgoing {
	return &driver.Outgoing{
		Kind: driver.KindPublish, Meta: &message.Meta{Attempt: 1},
		Message: &message.Message{ID: driverutil.NewID(), PublishedAt: time.Now().UnixNano(), Body: []byte(body)},
	}
}

// queue is a declared queue.
type queue struct {
	driver.Queue

	s           *suite
	name, topic string // name is the broker-independent queue name
	spec        driver.QueueSpec
	delays      []int64
}

// declare declares a queue twice, because Declare must be idempotent, and deletes it when the case ends.
func (s *suite) declare(n scope.Name, fifo bool) *queue {
	s.Helper()
	q := &queue{s: s, topic: n.Topic, spec: driver.QueueSpec{Known: true, FIFO: fifo}}
	var err error
	q.name, err = scope.Ledger{}.Format(n)
	s.must("formatting the name", err)
	s.must("ValidateName", s.driver.ValidateName(q.name))
	q.Queue, err = s.conn.Queue(q.name)
	s.must("Queue", err)
	s.Cleanup(func() { s.must("Remove", q.Remove(s.ctx, q.delays)) })
	for range 2 {
		s.must("Declare", q.Declare(s.ctx, q.spec, q.topic))
	}
	return q
}

func (s *suite) newQueue() *queue {
	s.Helper()
	return s.declare(scope.QueueName(s.unique, "route"), false)
}

// publish returns a new message for the queue.
func (q *queue) publish(body string) *driver.Outgoing {
	w := newPublish(body)
	w.Target, w.Queue, w.Spec = q.Queue, q.name, q.spec
	return w
}

// failed returns a failed message to be written for a retry or as a dead letter, with every field
// of its delivery state set. It declares the destination.
func (q *queue) failed(kind driver.Kind, body string, delay time.Duration) *driver.Outgoing {
	q.s.Helper()
	w, now := Sample(), time.Now()
	w.Kind, w.Target, w.Queue, w.Spec = kind, q.Queue, q.name, q.spec
	w.Message.Body, w.Meta.LastFailure, w.Segment = []byte(body), now.UnixNano(), 0
	if kind == driver.KindDeadLetter {
		w.Meta.Reason = protocol.ReasonBroker
		q.s.must("DeclareDLQ", q.DeclareDLQ(q.s.ctx))
		return w
	}
	w.Meta.Due = now.Add(delay).UnixNano()
	if w.Delay = q.HoldingDelay(w.Meta, now); w.Delay > 0 {
		q.delays = append(q.delays, w.Delay)
		q.s.must("DeclareHolding", q.DeclareHolding(q.s.ctx, w.Delay))
	}
	return w
}

// wantDepth waits until the broker reports the given counts.
func (q *queue) wantDepth(ready, delayed, dead int64) {
	q.s.Helper()
	q.s.eventually(func() error {
		d, err := q.s.driver.Depth(q.s.ctx, q.name, slices.Compact(slices.Clone(q.delays)))
		if err == nil && (d.Ready != ready || d.Delayed != delayed || d.Dead != dead) {
			err = fmt.Errorf("got depth %+v, want %d ready, %d delayed and %d dead", d, ready, delayed, dead)
		}
		return err
	})
}

// delivery is a delivery and the session that can settle it.
type delivery struct {
	driver.Delivery

	session driver.Session
}

// consumer is a running consumer and its driver.Sink.
type consumer struct {
	driver.Consumer

	q       *queue
	arrived chan delivery
	lost    sync.Map // set of driver.Session
}

func (q *queue) consume(window int) *consumer {
	c := &consumer{q: q, arrived: make(chan delivery, 256)}
	c.Consumer = q.s.conn.Consume(q.s.ctx, q.Queue, c)
	c.SetTopic(q.topic)
	c.setWindow(window)
	q.s.Cleanup(c.stop)
	return c
}

// Arrived sends each delivery and its session to c.arrived.
func (c *consumer) Arrived(x driver.Session, batch []driver.Delivery) {
	for i := range batch {
		c.arrived <- delivery{batch[i], x}
	}
}

// Lost records that the session has ended.
func (c *consumer) Lost(x driver.Session) { c.lost.Store(x, nil) }

func (c *consumer) setWindow(n int) { c.SetPrefetch(n, c.q.spec, c.q.spec) }

func (c *consumer) stop() {
	c.Stop()
	c.q.s.must("Wait after Stop", driverutil.RunWithContext(c.q.s.ctx, c.Wait))
}

// receive returns the next delivery, which must have the given body.
func (c *consumer) receive(body string) delivery {
	c.q.s.Helper()
	d := next(c.q.s, fmt.Sprintf("the delivery of %q", body), c.arrived)
	if string(d.Message.Body) != body {
		c.q.s.Fatalf("got a delivery of %q, want %q", d.Message.Body, body)
	}
	return d
}

// wantQuiet fails if a delivery arrives within the quiet period.
func (c *consumer) wantQuiet(reason string) {
	c.q.s.Helper()
	select {
	case d := <-c.arrived:
		c.q.s.Fatalf("got a delivery of %q, want none %s", d.Message.Body, reason)
	case <-time.After(quietPeriod):
	}
}

// settle acknowledges a delivery and checks whether the session reports it as written.
func (s *suite) settle(d delivery, want bool) {
	s.Helper()
	result := make(chan bool, 1)
	d.session.Settle(d.Tag, func(written bool) { result <- written })
	if got := next(s, "the result of Settle", result); got != want {
		s.Fatalf("Settle of %q reported %v, want %v", d.Message.Body, got, want)
	}
}

// Diff describes how a decoded delivery differs from the message that was written. It returns "" if
// the delivery has every field that a broker with queues must preserve.
func Diff(got *driver.Delivery, want *driver.Outgoing) string {
	g, w := describe(got.Message, got.Meta, got.Copy, got.Segment), describe(want.Message, *want.Meta, want.Copy, want.Segment)
	if g == w && got.Own {
		return ""
	}
	return fmt.Sprintf("got %s with Own = %v\nwant %s with Own = true", g, got.Own, w)
}

func describe(m *message.Message, meta message.Meta, copyNumber uint32, segment uint64) string {
	history := message.JoinHistories(m.History, meta.History)
	meta.Queue, meta.History = "", nil
	return fmt.Sprintf("{ID: %s, PublishedAt: %d, Priority: %d, Group: %q, Headers: %q, Body: %q, History: %x, Copy: %d, Segment: %d, Meta: %#v}",
		m.ID, m.PublishedAt, m.Priority, m.Group, m.Headers, m.Body, history, copyNumber, segment, meta)
}

// Sample returns a failed message that is due for its retry, with every field that a driver must
// preserve set. Some values are difficult to encode. Use it with Diff to test a codec without a
// broker.
func Sample() *driver.Outgoing {
	w := newPublish("binary \x00\xff body")
	w.Kind, w.Copy, w.Segment = driver.KindRetry, 2, 1<<63|7
	w.Message.Priority, w.Message.Group = 200, "group"
	w.Message.Headers = map[string][]string{"Plain": {"value"}, "Punctuation": {`a:b\c é`}, "Binary": {"\xff"}, "Content-Type": {"text/plain"}}
	w.Meta = &message.Meta{
		Generation: 1, Attempt: 3, WorkerLost: 4, Incomplete: 5, Snoozes: 6, IncompatibleSince: 1e18 + 4, Due: 1e18 + 3, FirstFailure: 1e18 + 1, LastFailure: 1e18 + 2,
		Error: " line 1\nline 2: \xff", Source: "source", Spans: "\x00\x01\xfe",
	}
	w.Meta.AddEvent(message.Event{Kind: message.EventReleased, At: 1e18, Attempt: 2})
	return w
}
