package drivertest_test

import (
	"cmp"
	"context"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/drivertest"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// This file is a complete driver for a broker in memory. It is the example in
// docs/development/write-a-driver.md.

func TestRun_MemoryDriver(t *testing.T) {
	t.Parallel()
	var b *memory
	adapter := driver.Adapter{Name: "memory", Capabilities: capabilities, New: func(c driver.Config) (driver.Driver, error) {
		b = &memory{queues: map[string]*queue{}, changed: make(chan struct{})}
		b.DeadLetters.Open = func(name string, _ protocol.MessageID) (driverutil.DeadLetterReader, error) {
			return b.read(name, isDead), nil
		}
		err := b.Init(c, "memory://")
		return b, err
	}}
	drivertest.Run(t, drivertest.Options{Adapter: adapter, Disconnect: func(*testing.T) { b.update(func() { b.epoch++ }) }})
}

var capabilities = driver.Capabilities{
	Retries: true, Delay: driver.DelayExact, DeadLetters: true, DelayedAdmin: true, FIFO: true, Scheduling: true, Dedup: protocol.DedupWindow,
}

// memory is both the broker and its driver.
type memory struct {
	driverutil.Base

	mu      sync.Mutex
	queues  map[string]*queue
	epoch   uint64 // incrementing it ends all sessions
	lastID  int
	changed chan struct{} // closed after each update
}

// stored is a message on the broker.
type stored struct {
	id      string
	headers map[string]string
	body    []byte
	due     time.Time
	dead    bool
	owner   *session // the session that has received it, or nil
	seen    bool
}

func (m *stored) isDelayed() bool { return m.due.After(time.Now()) }
func (m *stored) isReady() bool   { return !m.dead && m.owner == nil && !m.isDelayed() }

func (m *stored) decode() driver.Delivery {
	d := driver.Delivery{Message: &message.Message{Body: m.body}, Tag: m.id, BrokerID: m.id, Redelivered: m.seen}
	driverutil.DecodeHeaders(&d, maps.Clone(m.headers))
	return d
}

func encode(w *driver.Outgoing) (stored, error) {
	m := stored{headers: map[string]string{}, body: w.Message.Body, dead: w.Kind == driver.KindDeadLetter}
	h := driverutil.StringHeaders{Put: func(name, value string) { m.headers[name] = value }, IsSafe: func(_, value string) bool { return utf8.ValidString(value) }}
	for name, values := range w.Message.Headers {
		h.Add(name, values[0])
	}
	h.AddMeshHeaders(w)
	if w.Kind == driver.KindRetry {
		m.due = time.Unix(0, w.Meta.Due)
	}
	return m, h.Finish()
}

// update runs f with the lock held and wakes the sessions.
func (b *memory) update(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
	close(b.changed)
	b.changed = make(chan struct{})
}

func (b *memory) Info() driver.Info                   { return b.NewInfo(capabilities) }
func (b *memory) Open(context.Context) error          { return nil }
func (b *memory) Health() driver.Health               { return b.NewHealth(nil) }
func (b *memory) Durability(string) string            { return protocol.DurabilityMemory }
func (b *memory) Connect(context.Context) driver.Conn { return conn{b: b} }

func (b *memory) queue(name string) (q *queue) {
	b.update(func() {
		if q = b.queues[name]; q == nil {
			q = &queue{b: b, name: name}
			b.queues[name] = q
		}
	})
	return q
}

type conn struct {
	driverutil.BaseConn

	b *memory
}

func (c conn) Unavailable() error                      { return nil }
func (c conn) Epoch() uint64                           { return 0 } // a disconnect loses no queues
func (c conn) Backlog() int64                          { return 0 }
func (c conn) Queue(name string) (driver.Queue, error) { return c.b.queue(name), nil }

func (c conn) Encode(w *driver.Outgoing) (err error) {
	w.Encoded, err = encode(w)
	return err
}

func (c conn) Write(w *driver.Outgoing) {
	m, _ := w.Encoded.(stored)
	err := driver.ErrUnroutable
	c.b.update(func() {
		for _, q := range c.b.queues {
			if q.exists && (w.Target == driver.Queue(q) || w.Topic != "" && q.topic == w.Topic) {
				q.addLocked(m)
				err = nil
			}
		}
	})
	w.Done(err)
}

func (c conn) Consume(ctx context.Context, handle driver.Queue, sink driver.Sink) driver.Consumer {
	q, _ := handle.(*queue)
	loop := driverutil.NewConsumeLoop(ctx, c.b.Log, q.name)
	c.b.Running.Go(func() {
		loop.Run(func(ctx context.Context) error {
			x := &session{q: q}
			err := x.run(ctx, loop, sink)
			x.close()
			sink.Lost(x)
			return err
		})
	})
	return loop
}

type queue struct {
	driverutil.BaseQueue

	b           *memory
	name, topic string
	exists      bool
	messages    []*stored
}

func (q *queue) addLocked(m stored) {
	q.b.lastID++
	m.id = strconv.Itoa(q.b.lastID)
	q.messages = append(q.messages, &m)
}

func (q *queue) deleteLocked(id string) {
	q.messages = slices.DeleteFunc(q.messages, func(m *stored) bool { return m.id == id })
}

func (q *queue) Name() string                     { return q.name }
func (q *queue) DeclareDLQ(context.Context) error { return nil }

func (q *queue) Declare(_ context.Context, _ driver.QueueSpec, topic string) error {
	q.b.update(func() { q.exists, q.topic = true, cmp.Or(topic, q.topic) })
	return nil
}

func (q *queue) Verify(_ context.Context, topic string) (intact bool, err error) {
	q.b.update(func() { intact = q.exists && (topic == "" || q.topic == topic) })
	return intact, nil
}

func (q *queue) Unbind(context.Context, string) error {
	q.b.update(func() { q.topic = "" })
	return nil
}

func (q *queue) Remove(ctx context.Context, _ []int64) error {
	return q.b.DeadLetters.Exclude(ctx, q.name, func() error {
		q.b.update(func() { q.exists, q.topic, q.messages = false, "", nil })
		return nil
	})
}

type session struct {
	q         *queue
	unsettled int
	closed    bool
}

func (x *session) run(ctx context.Context, loop *driverutil.ConsumeLoop, sink driver.Sink) error {
	spec, topic := loop.Config()
	if err := x.q.Declare(ctx, spec, topic); err != nil {
		return err
	}
	b := x.q.b
	var epoch uint64
	b.update(func() { epoch = b.epoch })
	for {
		b.mu.Lock()
		batch, changed, lost := x.takeLocked(loop.Window()), b.changed, b.epoch != epoch
		b.mu.Unlock()
		if lost {
			return net.ErrClosed
		}
		if len(batch) > 0 {
			sink.Arrived(x, batch)
		}
		select {
		case <-changed:
		case <-loop.Changed():
		case <-time.After(10 * time.Millisecond): // a delayed message may be due
		case <-ctx.Done():
			return nil
		}
	}
}

func (x *session) takeLocked(window int) (batch []driver.Delivery) {
	for _, m := range x.q.messages {
		if x.unsettled < window && m.isReady() {
			batch = append(batch, m.decode())
			m.owner, m.seen = x, true
			x.unsettled++
		}
	}
	return batch
}

// releaseLocked requeues the session's deliveries that match.
func (x *session) releaseLocked(match func(*stored) bool) {
	for _, m := range x.q.messages {
		if m.owner == x && match(m) {
			m.owner = nil
			x.unsettled--
		}
	}
}

func (x *session) close() {
	x.q.b.update(func() {
		x.closed = true
		x.releaseLocked(func(*stored) bool { return true })
	})
}

func (x *session) Closed() (closed bool) {
	x.q.b.update(func() { closed = x.closed })
	return closed
}

func (x *session) Requeue(tag string) {
	x.q.b.update(func() { x.releaseLocked(func(m *stored) bool { return m.id == tag }) })
}

func (x *session) Settle(tag string, done func(confirmed bool)) {
	var confirmed bool
	x.q.b.update(func() {
		if confirmed = !x.closed; confirmed {
			x.unsettled--
			x.q.deleteLocked(tag)
		}
	})
	if done != nil {
		done(confirmed)
	}
}

// reader implements driverutil.DeadLetterReader on the messages of a queue that match.
type reader struct {
	q     *queue
	match func(*stored) bool
	seen  map[string]bool   // IDs of the messages that are or were in all
	all   []driver.Delivery // not yet read
}

func (b *memory) read(name string, match func(*stored) bool) *reader {
	r := &reader{q: b.queue(name), match: match, seen: map[string]bool{}}
	r.refresh()
	return r
}

func (r *reader) refresh() {
	r.q.b.update(func() {
		for _, m := range r.q.messages {
			if r.match(m) && !r.seen[m.id] {
				r.all, r.seen[m.id] = append(r.all, m.decode()), true
			}
		}
	})
}

func (r *reader) Name() string                { return r.q.name }
func (r *reader) Close(context.Context) error { return nil }

func (r *reader) Unread(context.Context) (int64, error) {
	r.refresh()
	return int64(len(r.all)), nil
}

func (r *reader) Next(context.Context) (d *driver.Delivery, err error) {
	if len(r.all) > 0 {
		d, r.all = &r.all[0], r.all[1:]
	}
	return d, nil
}

func (r *reader) Write(_ context.Context, all []*driver.Outgoing) error {
	for _, w := range all {
		m, err := encode(w)
		if err != nil {
			return err
		}
		r.q.b.update(func() { r.q.addLocked(m) })
	}
	return nil
}

func (r *reader) Settle(_ context.Context, all []*driver.Delivery) error {
	for _, d := range all {
		r.q.b.update(func() { r.q.deleteLocked(d.Tag) })
	}
	return nil
}

func isDead(m *stored) bool { return m.dead }

func (b *memory) Depth(_ context.Context, name string, _ []int64) (driver.Depth, error) {
	count := func(match func(*stored) bool) int64 { return int64(len(b.read(name, match).all)) }
	unacked := count(func(m *stored) bool { return m.owner != nil })
	return driver.Depth{Ready: count((*stored).isReady), Delayed: count((*stored).isDelayed), Dead: count(isDead), Active: unacked, Unacked: unacked}, nil
}

func (b *memory) BrowseDelayed(ctx context.Context, name string, _ []int64, n int, id protocol.MessageID) ([]driver.StoredMessage, error) {
	return driverutil.Browse(ctx, b.read(name, (*stored).isDelayed), name, name, n, id)
}

func (b *memory) ApplyDelayedOp(ctx context.Context, name string, _ []int64, op driver.AdminOp) (int64, error) {
	return driverutil.ApplyOp(ctx, b.read(name, (*stored).isDelayed), op)
}

func (b *memory) FindReady(ctx context.Context, name string, id protocol.MessageID) ([]driver.StoredMessage, error) {
	return driverutil.Browse(ctx, b.read(name, (*stored).isReady), name, name, 1, id)
}
