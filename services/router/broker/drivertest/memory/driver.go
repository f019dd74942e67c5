package memory

import (
	"cmp"
	"context"
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Capabilities describes the broker. It counts as durable because it never restarts.
var Capabilities = driver.Capabilities{
	Durable: true, Retries: true, Delay: driver.DelayExact, DeadLetters: true, FIFO: true, Scheduling: true,
	Dedup: protocol.DedupWindow,
}

// Adapter returns an adapter whose drivers reach the broker through link.
func Adapter(link *Link) driver.Adapter {
	return driver.Adapter{Name: "memory", Capabilities: Capabilities, New: func(c driver.Config) (driver.Driver, error) {
		d := &memoryDriver{link: link}
		d.DeadLetters.Open = func(name string, _ protocol.MessageID) (driverutil.DeadLetterReader, error) {
			return &reader{d: d, name: name, connection: d.link.connection()}, nil
		}
		err := d.Init(c, "memory://")
		return d, err
	}}
}

type memoryDriver struct {
	driverutil.Base

	link *Link
}

func (d *memoryDriver) Info() driver.Info                   { return d.NewInfo(Capabilities) }
func (d *memoryDriver) Open(context.Context) error          { return d.unavailable() }
func (d *memoryDriver) Health() driver.Health               { return d.NewHealth(d.unavailable()) }
func (d *memoryDriver) Durability(string) string            { return protocol.DurabilityFsync }
func (d *memoryDriver) Connect(context.Context) driver.Conn { return conn{d: d} }

func (d *memoryDriver) unavailable() error {
	if !d.link.connection().isOpen() {
		return d.UnavailableError(net.ErrClosed)
	}
	return nil
}

// call runs f on the broker. After an error, f may still run, so the caller must not read its results.
func (d *memoryDriver) call(ctx context.Context, name string, f func(*queue)) error {
	return d.callOn(ctx, d.link.connection(), name, f)
}

func (d *memoryDriver) callOn(ctx context.Context, c *connection, name string, f func(*queue)) error {
	return d.Wrap("failed to access queue "+name, c.call(ctx, func() { f(c.broker.queue(name)) }))
}

// query returns the result of running f on the broker.
func query[T any](ctx context.Context, d *memoryDriver, name string, f func(*queue) T) (T, error) {
	var result, zero T
	if err := d.call(ctx, name, func(q *queue) { result = f(q) }); err != nil {
		return zero, err
	}
	return result, nil
}

func encode(w *driver.Outgoing) (record, error) {
	m := record{headers: map[string]string{}, body: slices.Clone(w.Message.Body), dead: w.Kind == driver.KindDeadLetter}
	h := driverutil.StringHeaders{
		Put:    func(name, value string) { m.headers[name] = value },
		IsSafe: func(_, value string) bool { return utf8.ValidString(value) },
	}
	for name, values := range w.Message.Headers {
		h.Add(name, values[0])
	}
	h.AddMeshHeaders(w)
	if w.Kind == driver.KindRetry {
		m.due = time.Unix(0, w.Meta.Due)
	}
	return m, h.Finish()
}

func decode(records []record) []driver.Delivery {
	all := make([]driver.Delivery, len(records))
	for i, m := range records {
		all[i] = driver.Delivery{Message: &message.Message{Body: m.body}, Tag: m.id, BrokerID: m.id, Redelivered: m.redelivered}
		driverutil.DecodeHeaders(&all[i], maps.Clone(m.headers))
	}
	return all
}

type conn struct {
	driverutil.BaseConn

	d *memoryDriver
}

func (c conn) Unavailable() error                      { return c.d.unavailable() }
func (c conn) Epoch() uint64                           { return 0 } // a disconnect loses no queues
func (c conn) Backlog() int64                          { return 0 }
func (c conn) Queue(name string) (driver.Queue, error) { return handle{d: c.d, name: name}, nil }

func (c conn) Encode(w *driver.Outgoing) (err error) {
	w.Encoded, err = encode(w)
	return err
}

func (c conn) Write(w *driver.Outgoing) {
	m, _ := w.Encoded.(record)
	target, topic, result := w.Target, w.Topic, driver.ErrUnroutable
	c.d.link.connection().send(func() {
		if limit := c.d.link.broker.maxBody; limit > 0 && len(m.body) > limit {
			result = c.d.Errorf(protocol.CodePayloadTooLarge, "did not store the message, which exceeds %d bytes; raise that limit", limit)
			return
		}
		for name, q := range c.d.link.broker.queues {
			if q.exists && (target != nil && name == target.Name() || target == nil && q.topic == topic) {
				q.add(m)
				result = nil
			}
		}
	}, func(err error) {
		if err == nil {
			err = result
		}
		w.Done(err)
	})
}

func (c conn) Consume(ctx context.Context, q driver.Queue, sink driver.Sink) driver.Consumer {
	loop := driverutil.NewConsumeLoop(ctx, c.d.Log, q.Name())
	loop.Idle = func() bool { return true }
	c.d.Running.Go(func() {
		loop.Run(func(ctx context.Context) error {
			spec, topic := loop.Config()
			if err := q.Declare(ctx, spec, topic); err != nil {
				return err
			}
			x := &session{name: q.Name(), subscription: &subscription{connection: c.d.link.connection(), changed: make(signal, 1)}}
			err := x.run(ctx, loop, sink)
			x.close(context.WithoutCancel(ctx))
			sink.Lost(x)
			return err
		})
	})
	return loop
}

// handle implements driver.Queue.
type handle struct {
	driverutil.BaseQueue

	d    *memoryDriver
	name string
}

func (h handle) Name() string { return h.name }

func (h handle) Declare(ctx context.Context, spec driver.QueueSpec, topic string) error {
	return h.d.call(ctx, h.name, func(q *queue) { q.exists, q.fifo, q.topic = true, q.fifo || spec.FIFO, cmp.Or(topic, q.topic) })
}

func (h handle) DeclareDLQ(ctx context.Context) error { return h.Declare(ctx, driver.QueueSpec{}, "") }

func (h handle) Verify(ctx context.Context, topic string) (intact bool, err error) {
	return query(ctx, h.d, h.name, func(q *queue) bool { return q.exists && (topic == "" || q.topic == topic) })
}

func (h handle) Unbind(ctx context.Context, _ string) error {
	return h.d.call(ctx, h.name, func(q *queue) { q.topic = "" })
}

func (h handle) Remove(ctx context.Context, _ []int64) error {
	return h.d.DeadLetters.Exclude(ctx, h.name, func() error {
		return h.d.call(ctx, h.name, func(q *queue) { q.exists, q.topic, q.records = false, "", nil })
	})
}

func (h handle) Trim(ctx context.Context, _ []int64) error {
	return h.d.call(ctx, h.name, func(q *queue) {
		q.exists, q.records = false, slices.DeleteFunc(q.records, func(m *record) bool { return !m.dead })
	})
}

// session implements driver.Session. It sends its requests only on the connection of its subscription.
type session struct {
	*subscription

	name   string
	closed atomic.Bool
}

func (x *session) queue() *queue { return x.connection.broker.queue(x.name) }

func (x *session) run(ctx context.Context, loop *driverutil.ConsumeLoop, sink driver.Sink) error {
	if err := x.connection.call(ctx, func() { x.queue().subscriptions = append(x.queue().subscriptions, x.subscription) }); err != nil {
		return err
	}
	for {
		var batch []record
		var wait time.Duration
		if err := x.connection.call(ctx, func() { batch, wait = x.queue().take(x.subscription, loop.Window()) }); err != nil {
			return err
		}
		if len(batch) > 0 {
			sink.Arrived(x, decode(batch))
		}
		select {
		case <-x.changed:
		case <-loop.Changed():
		case reply := <-loop.IdleChecks():
			reply <- true
		case <-time.After(wait):
		case <-x.connection.lost:
		case <-ctx.Done():
		}
	}
}

func (x *session) close(ctx context.Context) {
	x.closed.Store(true)
	// The call fails only if the connection is lost. The broker then ends the subscription by itself.
	_ = x.connection.call(ctx, func() { x.queue().unsubscribe(func(s *subscription) bool { return s == x.subscription }) })
}

func (x *session) Closed() bool { return x.closed.Load() || !x.connection.isOpen() }

func (x *session) Requeue(tag string) {
	x.connection.send(func() {
		x.queue().requeue(func(m *record) bool { return m.id == tag && m.owner == x.subscription })
	}, func(error) {})
}

func (x *session) Settle(tag string, done func(confirmed bool)) {
	if done == nil {
		done = func(bool) {}
	}
	if x.Closed() {
		done(false)
		return
	}
	x.connection.send(func() { x.queue().remove(tag) }, func(err error) { done(err == nil) })
}

// reader implements driverutil.DeadLetterReader.
type reader struct {
	handle

	connection *connection     // a reader ends with its connection
	seen       map[string]bool // the tags that are or were in unread; nil before the first request
	unread     []driver.Delivery
}

func (r *reader) call(ctx context.Context, f func(*queue)) error {
	return r.d.callOn(ctx, r.connection, r.name, f)
}

func (r *reader) Close(context.Context) error { return nil }

func (r *reader) Unread(ctx context.Context) (int64, error) {
	var records []record
	err := r.call(ctx, func(q *queue) {
		for _, m := range q.records {
			if m.isDead() {
				records = append(records, *m)
			}
		}
	})
	if err != nil {
		return 0, err
	}
	if r.seen == nil {
		r.seen = map[string]bool{}
	}
	for _, d := range decode(slices.DeleteFunc(records, func(m record) bool { return r.seen[m.id] })) {
		r.unread, r.seen[d.Tag] = append(r.unread, d), true
	}
	return int64(len(r.unread)), nil
}

func (r *reader) Next(ctx context.Context) (d *driver.Delivery, err error) {
	if r.seen == nil {
		_, err = r.Unread(ctx)
	}
	if len(r.unread) > 0 {
		d, r.unread = &r.unread[0], r.unread[1:]
	}
	return d, err
}

func (r *reader) Write(ctx context.Context, all []*driver.Outgoing) error {
	for _, w := range all {
		m, err := encode(w)
		if err == nil {
			err = r.call(ctx, func(q *queue) { q.exists = true; q.add(m) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *reader) Settle(ctx context.Context, all []*driver.Delivery) error {
	for _, d := range all {
		tag := d.Tag
		if err := r.call(ctx, func(q *queue) { q.remove(tag) }); err != nil {
			return err
		}
	}
	return nil
}

func (d *memoryDriver) Depth(ctx context.Context, name string, _ []int64) (driver.Depth, error) {
	return query(ctx, d, name, func(q *queue) driver.Depth {
		now, unacked := time.Now(), q.count(func(m *record) bool { return m.owner != nil })
		return driver.Depth{
			Ready:   q.count(func(m *record) bool { return m.isReady() && !m.countAt.After(now) }),
			Delayed: q.count(func(m *record) bool { return m.isDelayed() && !m.countAt.After(now) }),
			Dead:    q.count((*record).isDead), Active: unacked, Unacked: unacked,
		}
	})
}

func (d *memoryDriver) OtherConsumers(ctx context.Context, name string) (int64, error) {
	return query(ctx, d, name, func(q *queue) (n int64) {
		for _, s := range q.subscriptions {
			if s.connection != d.link.current {
				n++
			}
		}
		return n
	})
}

func (d *memoryDriver) PurgeDelayed(ctx context.Context, name string, _ []int64, _ func(driver.CopyID)) (int64, error) {
	return query(ctx, d, name, func(q *queue) (n int64) {
		for _, m := range slices.Clone(q.records) {
			if m.isDelayed() {
				q.remove(m.id)
				n++
			}
		}
		return n
	})
}
