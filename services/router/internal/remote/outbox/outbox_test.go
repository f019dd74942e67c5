package outbox

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/remote/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const name = "/queue/e/r"

var (
	errFull        = protocol.Errorf(protocol.CodeQuotaExceeded, "the queue is full")
	errUnconfirmed = protocol.Errorf(protocol.CodeTimeout, "the connection was lost")
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// fixture owns a real ledger, and writes to a fake broker.
type fixture struct {
	*shardtest.Fixture

	t       *testing.T
	conn    *nats.Conn
	leases  *lease.Manager
	running *ledger.Running[func()]
	store   *shardtest.Store
	reader  shardhost.Reader
	items   item.Table
	outbox  Outbox
	writes  map[string]broker.Publish // the latest write of each body
	foreign int
	level   format.Level
	spare   wire.Usage
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	t.Parallel()
	return newFixtureAt(t, format.Newest)
}

func newFixtureAt(t *testing.T, level format.Level) *fixture {
	t.Helper()
	f := &fixture{t: t, level: level, conn: meshtest.Connect(t, meshtest.Server(t)), writes: map[string]broker.Publish{}, spare: wire.Usage{Memory: 1 << 30, Storage: 1 << 30}}
	f.open()
	t.Cleanup(f.stop)
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Error(err)
	}
}

func (f *fixture) open() {
	gate := format.NewGate(format.Current())
	gate.Set(f.level)
	f.leases = lease.NewManager(lease.Options{
		Conn: f.conn, Service: "router", Ledgers: 1, Instance: "test", Lease: time.Hour, Memory: true,
		Open: func(ctx context.Context, shard string) (_ lease.Handle, err error) {
			f.running, err = ledger.Open[func()](ctx, ledger.Options{Conn: f.conn, Stream: shardmap.StreamName("router", 0), Name: shard, Gate: gate}, f)
			return f.running, err
		},
	})
	f.must(f.leases.Start(meshtest.Context(f.t)))
}

func (f *fixture) stop() { f.must(f.leases.Stop(meshtest.Context(f.t))) }

func (f *fixture) failOver() {
	f.stop()
	f.open()
}

func (f *fixture) Opened(l *ledger.Ledger) {
	b := shardtest.NewBroker("remote")
	f.Fixture, f.store = shardtest.New(f.t), b.Store
	f.UseBroker(b)
	segments := &migrate.Segments{Ledger: f.Ledger, Stores: &f.Brokers, Queues: &f.Queues}
	f.items = item.Table{Log: f.Log, Ledger: l, Reader: &f.reader, Shard: f, Losses: f, Kept: &f.outbox, Idle: f}
	f.outbox = Outbox{Clock: &f.Clock, Ledger: l, Reader: &f.reader, Stores: &f.Stores, Queues: &f.Queues, Segments: segments, Items: &f.items.Remote, Lease: f}
	f.outbox.Kept = &KeptSet{Clock: &f.Clock, Ledger: l, Spare: func() wire.Usage { return f.spare }}
	f.items.Open()
	f.outbox.Open()
}

func (*fixture) Handle(events []func()) {
	for _, do := range events {
		do()
	}
}

func (f *fixture) Committed(c *ledger.Commit) {
	f.items.Committed(c)
	f.outbox.Committed(c)
}

func (f *fixture) Tick(time.Time) time.Time {
	f.outbox.Tick()
	return time.Time{}
}

func (f *fixture) Loaded(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
	f.reader.Deliver(e, m, meta, err)
}

func (*fixture) Incoming(*message.Message, *message.Meta) error { return nil }
func (*fixture) Closed(error, []any)                            {}
func (*fixture) HoldsLease() bool                               { return true }
func (*fixture) RunOf(string) item.Run                          { return item.Run{Started: 2, IsTracked: true} }
func (*fixture) Touch(string)                                   {}
func (*fixture) Start(string)                                   {}
func (*fixture) Use(string)                                     {}
func (*fixture) Watch(string)                                   {}
func (*fixture) BacklogChanged(string)                          {}
func (f *fixture) NoteForeign(string)                           { f.foreign++ }

// commit runs do on the ledger's goroutine, and waits for the commit of its changes.
func (f *fixture) commit(do func()) {
	done := make(chan struct{})
	f.running.Send(func() {
		do()
		f.outbox.Ledger.AfterCommit(func() { close(done) })
	})
	<-done
}

// wantWrites checks the bodies that were written since its last call, once no read or commit is in progress.
func (f *fixture) wantWrites(want ...string) {
	f.t.Helper()
	var got []string
	for isBusy := true; isBusy; {
		f.commit(func() {
			f.outbox.Tick()
			l := f.outbox.lines[f.Queues.Lookup(name)]
			isBusy = l != nil && l.isLoading || f.outbox.Ledger.Backlog() > 0
			for _, p := range f.store.Published {
				got, f.writes[string(p.Message.Body)] = append(got, string(p.Message.Body)), p
			}
			f.store.Published = nil
		})
	}
	if !slices.Equal(got, want) {
		f.t.Fatalf("got the writes %q, want %q", got, want)
	}
}

func (f *fixture) reply(body string, err error) { f.commit(func() { f.writes[body].Done(err) }) }

// deliver acknowledges a copy of m if that is admitted, and reports whether it was.
func (f *fixture) deliver(m message.Message) (isAdmitted bool) {
	f.commit(func() {
		if isAdmitted = f.items.Remote.Admit(name, &m, &message.Meta{}); isAdmitted {
			f.items.Remote.Leave(&ledger.Entry{ID: m.ID, Queue: &ledger.Queue{Name: name}}, &m, ledger.Acknowledged, nil)
		}
	})
	return isAdmitted
}

// publisher is a client if it has a key, and otherwise an acknowledgment.
type publisher struct {
	key *ledger.DedupKey
	err error
}

func (*publisher) Accepted() ledger.Key                    { return 0 }
func (p *publisher) MayWithdraw() (*ledger.DedupKey, bool) { return p.key, p.key != nil }
func (p *publisher) Finish(_ broker.Receipt, err error)    { p.err = err }

// add commits messages whose group is the first letter of their body.
func (f *fixture) add(from *publisher, bodies ...string) {
	f.commit(func() {
		for _, body := range bodies {
			f.must(f.outbox.Add(f.Queues.GetOrCreate(name), &message.Message{ID: uuid.New(), Group: body[:1], Body: []byte(body)}, 0, from.key, from))
		}
		shardtest.Equal(f.t, "writes before the commit", len(f.store.Published), 0)
	})
}

func TestOutbox_RepeatsRefusedWritesInGroupOrder(t *testing.T) {
	f := newFixture(t)
	f.add(new(publisher), "a1", "a2", "b1")
	f.wantWrites("a1", "b1")
	f.reply("b1", nil)
	f.reply("a1", errFull)
	f.wantWrites()
	f.commit(func() {
		shardtest.Equal(t, "refusal of new messages", protocol.CodeOf(f.outbox.Check(f.Queues.Lookup(name))), protocol.CodeQuotaExceeded)
		f.Advance(time.Second)
	})
	f.wantWrites("a1")
	f.reply("a1", nil)
	f.wantWrites("a2")
}

func TestOutbox_NewOwnerWritesUnconfirmedMessagesWithTheirNumbers(t *testing.T) {
	f := newFixture(t)
	f.add(new(publisher), "confirmed", "finished", "unconfirmed")
	f.wantWrites("confirmed", "finished", "unconfirmed")
	first := *f.writes["unconfirmed"].Message
	f.reply("confirmed", nil)
	f.deliver(*f.writes["finished"].Message)
	f.failOver()
	f.wantWrites("unconfirmed")
	shardtest.Equal(t, "first copy is delivered", f.deliver(first), true)
	shardtest.Equal(t, "second copy is delivered", f.deliver(*f.writes["unconfirmed"].Message), false)
}

func TestOutbox_WithdrawsPublishOnlyIfRefused(t *testing.T) {
	t.Parallel()
	for _, result := range []error{errFull, errUnconfirmed} {
		t.Run(string(protocol.CodeOf(result)), func(t *testing.T) {
			f, client := newFixture(t), &publisher{key: new(ledger.NewDedupKey(name, "id"))}
			f.add(client, "a")
			f.wantWrites("a")
			f.reply("a", result)
			shardtest.Equal(t, "reply", client.err, result)
			f.failOver()
			f.commit(func() {
				isKept := protocol.CodeOf(result) == protocol.CodeTimeout
				shardtest.Equal(t, "a repetition is a duplicate", f.outbox.Ledger.IsDuplicate(*client.key), isKept)
				shardtest.Equal(t, "the item is pending", f.items.Counts(name).Pending == 1, isKept)
			})
		})
	}
}

func TestNumber_EndsOnlyIfLedgerHasIssuedIt(t *testing.T) {
	f := newFixture(t)
	f.add(new(publisher), "a")
	f.wantWrites("a")
	f.reply("a", nil)
	m := *f.writes["a"].Message
	f.failOver() // the stored range does not include the number yet
	shardtest.Equal(t, "pending number is delivered", f.deliver(m), true)
	f.failOver()
	shardtest.Equal(t, "ended number is delivered", f.deliver(m), false)
	m.Number++ // as if the broker were ahead of a restored ledger
	shardtest.Equal(t, "unknown number is delivered", f.deliver(m), true)
	shardtest.Equal(t, "foreign messages", f.foreign, 1)
}

func TestOutbox_RestoresPendingRecordOfLaterCommit(t *testing.T) {
	f := newFixture(t)
	f.add(new(publisher), "a")
	f.wantWrites("a")
	f.reply("a", nil)
	f.commit(func() {
		next := ledger.Record{Kind: ledger.RecordOutbox, Queue: name, Value: int64(f.writes["a"].Message.Number) + 1}
		f.must(f.outbox.Ledger.StoreRecord(next, &message.Message{ID: uuid.New(), Body: []byte("b")}))
	})
	f.failOver()
	f.wantWrites("b")
	shardtest.Equal(t, "first copy is delivered", f.deliver(*f.writes["b"].Message), true)
	shardtest.Equal(t, "second copy is delivered", f.deliver(*f.writes["b"].Message), false)
}

func (*fixture) Suspects(string) bool { return false }

// rewriteMissing acts as if the broker had been empty for a minute.
func (f *fixture) rewriteMissing() {
	f.commit(func() {
		f.Advance(time.Minute)
		f.outbox.RewriteMissing(name, Absence{At: f.Clock.Now})
	})
}

func (f *fixture) wantKeptRecords(want int) {
	f.t.Helper()
	f.commit(func() {
		shardtest.Equal(f.t, "kept records", len(f.outbox.Ledger.RecordsOf("e", ledger.RecordKept)), want)
	})
}

func TestKeptSet_HoldsMessageUntilItsItemEnds(t *testing.T) {
	f := newFixture(t)
	f.add(new(publisher), "a", "b")
	f.wantWrites("a", "b")
	first := f.writes["b"]
	shardtest.Equal(t, "the write may skip the wait for a new queue", first.IsKept, true)
	f.reply("a", nil)
	f.reply("b", nil)
	f.deliver(*f.writes["a"].Message)
	f.failOver()
	f.wantWrites()
	f.wantKeptRecords(1)
	f.rewriteMissing()
	f.wantWrites("b")
	if again := f.writes["b"]; again.Message.Number != first.Message.Number || again.Message.ID != first.Message.ID || again.Copy == first.Copy {
		t.Errorf("got %+v after %+v, want the same message as another copy", again, first)
	}
	f.reply("b", nil)
	f.deliver(*first.Message)
	f.wantKeptRecords(0)
	f.commit(func() { shardtest.Equal(t, "published", f.outbox.Ledger.Queue(name).Counters.Get(ledger.Published), 2) })
}

func TestKeptSet_HoldsNothing(t *testing.T) {
	t.Parallel()
	for condition, level := range map[string]format.Level{"with external consumers": format.Newest, "before finalizing": format.Oldest} {
		t.Run(condition, func(t *testing.T) {
			t.Parallel()
			f := newFixtureAt(t, level)
			f.commit(func() { f.Stores.Remotes[0].IsShared = level == format.Newest })
			f.commit(func() {
				m := &message.Message{ID: uuid.New(), Body: []byte("a"), Membership: message.Membership{Join: message.OutermostJoin}}
				f.must(f.outbox.Add(f.Queues.GetOrCreate(name), m, 0, nil, new(publisher)))
			})
			f.wantWrites("a")
			shardtest.Equal(t, "the write may skip the wait for a new queue", f.writes["a"].IsKept, false)
			f.reply("a", nil)
			f.wantKeptRecords(0)
			f.rewriteMissing()
			f.wantWrites()
		})
	}
}

func TestKeptSet_ReleasesOldestMessagesWithoutRoom(t *testing.T) {
	f := newFixture(t)
	bodies := []string{"a", "b", "c", "d"}
	f.commit(func() { f.spare.Memory = 3 * ledger.RecordKept.EstimateUsage(0).Memory })
	f.add(new(publisher), bodies...)
	f.wantWrites(bodies...)
	for _, body := range bodies {
		f.reply(body, nil)
	}
	f.commit(func() {
		f.Advance(time.Second)
		f.outbox.Kept.Tick()
	})
	f.wantKeptRecords(2)
	f.rewriteMissing()
	f.wantWrites("c", "d")
	shardtest.Equal(t, "the write may skip the wait for a new queue", f.writes["c"].IsKept, false)
}
