// Package shardtest provides in-memory stand-ins for a shard's ledger, stores and brokers, so that
// the shard's components can be tested without NATS.
package shardtest

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

// Observer and Listener are the names of the queues of a durable and a non-durable subscriber of
// the topic "t".
var (
	Observer = queueName(scope.ObserverName("t", "o"))
	Listener = queueName(scope.ListenerName("t", "l"))
)

func queueName(n scope.Name) string {
	name, err := scope.Ledger{}.Format(n)
	if err != nil {
		panic(err)
	}
	return name
}

// Fixture holds the components that all others depend on. They are connected to the fakes until a test
// replaces those.
type Fixture struct {
	Clock    clock.Tick
	Log      *slog.Logger
	Settings wire.Settings
	Ledger   *Ledger
	Builtin  *Store
	Fake     Fakes

	Stores    stores.Set
	Brokers   brokerpool.Stores // attaches Stores to remote brokers
	Queues    queue.Table
	Backlog   queue.Backlog
	Consumers queue.Consumers
	Jobs      queue.JobRouter

	t          *testing.T
	lastKey    ledger.Key
	placements uint64
	posted     []func()
}

// New returns an empty shard whose queues are placed on the builtin store.
func New(t *testing.T) *Fixture {
	t.Helper()
	invariant.Enable()
	f := &Fixture{
		Clock: clock.Tick{Now: int64(time.Hour), Wall: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()},
		Log:   slog.New(slog.DiscardHandler), Settings: wire.DefaultSettings(), Ledger: newLedger(), Builtin: newStore(), t: t,
	}
	f.Ledger.builtin = f.Builtin
	f.Fake.Shard.f, f.Fake.Tracker.f, f.Fake.Mover.f = f, f, f
	f.Stores = stores.Set{Ledger: f.Ledger, Loop: f}
	f.Brokers = brokerpool.Stores{Set: &f.Stores, OpenStore: func(b *brokerpool.Broker) broker.RemoteStore { return b.Attach(nil, nil) }}
	f.Fake.Remote = Remote{Remote: queue.NoRemote, f: f}
	f.Queues = queue.Table{
		Clock: &f.Clock, Log: f.Log, Ledger: f.Ledger, Stores: &f.Stores, Latencies: latency.NewRecorder(), Conn: &f.Fake.Conn,
		Settings: &f.Fake.Shard, Shard: &f.Fake.Shard, Tracker: &f.Fake.Tracker, Expirer: &f.Fake.Expirer, Blocks: &f.Fake.Blocks,
		Remote: &f.Fake.Remote,
	}
	f.Backlog = queue.Backlog{Clock: &f.Clock, Stores: &f.Stores, Queues: &f.Queues}
	f.Consumers = queue.Consumers{Clock: &f.Clock, Queues: &f.Queues, Listener: &f.Fake.Shard}
	f.Jobs = queue.JobRouter{Clock: &f.Clock, Stores: &f.Stores, Queues: &f.Queues}
	f.Brokers.SetPlacement(f.Placement(builtin.Name))
	f.Stores.Open(f.Builtin, f.Ledger.Epoch())
	f.Queues.Open()
	f.Backlog.Open()
	f.Jobs.Open()
	return f
}

// Advance moves the clock forward.
func (f *Fixture) Advance(d time.Duration) {
	f.Clock.Now += int64(d)
	f.Clock.Wall += int64(d)
}

// Spawn runs task immediately.
func (*Fixture) Spawn(task func()) { task() }

// Post queues task until RunPosted.
func (f *Fixture) Post(task func()) bool {
	f.posted = append(f.posted, task)
	return true
}

// RunPosted runs the posted tasks, including those that they post.
func (f *Fixture) RunPosted() {
	for len(f.posted) > 0 {
		task := f.posted[0]
		f.posted = f.posted[1:]
		task()
	}
}

// Placement returns a new mapping of queues to brokers. It is connected to the given brokers and
// assigns all queues to the broker whose id is adapter.
func (f *Fixture) Placement(adapter string, brokers ...*Broker) *brokerpool.Placement {
	f.placements++
	p := &brokerpool.Placement{Adapter: adapter, Sequence: f.placements}
	for _, b := range brokers {
		p.Brokers = append(p.Brokers, wire.PlacedBroker{ID: b.pooled.ID, Name: b.pooled.ID, State: wire.BrokerActive})
		p.Connected = append(p.Connected, b.pooled)
	}
	var err error
	if p.Routing, err = config.NewRouting(&p.Placement); err != nil {
		f.t.Fatal(err)
	}
	return p
}

// UseBroker attaches b and places all new queues on it.
func (f *Fixture) UseBroker(b *Broker) {
	f.Brokers.SetPlacement(f.Placement(b.pooled.ID, b))
	f.Brokers.Attach()
}

// Subscribe registers a new worker with one subscription and returns the worker. It fills in the
// ids and the delivery subject, and a concurrency of 1 if sub has none.
func (f *Fixture) Subscribe(id string, sub wire.Subscription) *workers.Worker {
	w := &workers.Worker{ID: id, Name: id}
	w.LastSeen.Store(f.Clock.Now)
	sub.ID, sub.Worker, sub.Deliver, sub.Concurrency = id, id, "deliver."+id, max(sub.Concurrency, 1)
	f.Consumers.Sync(w, "", []wire.Subscription{sub})
	return w
}

// FIFO returns a subscription that makes the queue with the given name FIFO.
func FIFO(name string, onDeadLetter protocol.OnDeadLetter) wire.Subscription {
	options := wire.StoredOptions{UpdatedAt: time.Unix(1, 0)}
	options.Type, options.OnDeadLetter = protocol.TypeFIFO, onDeadLetter
	return wire.Subscription{Queue: name, Concurrency: 10, Stored: options}
}

// NewEntry puts a message into a store and returns its entry, which has not joined its queue. The
// keys of builtin entries count up from 1.
func (f *Fixture) NewEntry(s *Store, name string, group uint64, body string) *broker.Entry {
	f.lastKey++
	e := &broker.Entry{Key: f.lastKey, ID: protocol.MessageID{byte(f.lastKey)}, Attempt: 1, Group: group}
	if s == f.Builtin {
		e.Queue = f.Ledger.createQueue(name)
		e.Queue.Live++
	} else {
		e.Key, e.Queue, s.Declared[name] = f.Stores.NextKey(), &broker.Queue{Name: name}, true
	}
	s.entries[e.Key], s.Messages[e] = e, &broker.Message{ID: e.ID, Body: []byte(body), PublishedAt: f.Clock.Wall}
	return e
}

// Enqueue is like NewEntry for the builtin store, but also adds the entry to its queue.
func (f *Fixture) Enqueue(name string, group uint64, body string) *broker.Entry {
	e := f.NewEntry(f.Builtin, name, group, body)
	f.Queues.Of(e).Add(e)
	return e
}

// Dispatch passes each deliverable entry and its consumer to deliver. It settles filtered entries.
func (f *Fixture) Dispatch(deliver func(e *broker.Entry, c *queue.Consumer, m *broker.Message)) {
	sel := queue.Selector{Clock: &f.Clock, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Jobs: &f.Jobs, Deliver: deliver}
	for q := f.Queues.NextInRound(); q != nil; q = f.Queues.NextInRound() {
		if sel.DeliverNext(q) {
			f.Queues.MarkDispatchable(q)
		}
	}
}

// Deliveries dispatches without a tracker and lists the deliveries as "body>worker", separated by
// spaces. Each one occupies its consumer and its FIFO group.
func (f *Fixture) Deliveries() string {
	var all []string
	f.Dispatch(func(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
		c.InFlight++
		c.Source.BeginDelivery(e)
		c.Source.MarkOutstanding(e)
		all = append(all, string(m.Body)+">"+c.Worker.ID)
	})
	return strings.Join(all, " ")
}

// Count returns a counter of a queue, including unflushed increments.
func (f *Fixture) Count(name string, c ledger.Counter) uint64 { return f.Queues.Counters(name)[c] }

// Equal fails the test if got differs from want.
func Equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}
