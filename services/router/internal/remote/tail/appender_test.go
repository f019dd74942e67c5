package tail

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const name = "/queue/e/r"

// fixture is a shard whose queue is on a remote broker and has no worker.
type fixture struct {
	*shardtest.Fixture
	appender Appender
	segments migrate.Segments
	remote   *shardtest.Broker
	imports  []broker.Import // since the last call of wantWrites
	t        *testing.T
}

type fakeLedger struct {
	*shardtest.Ledger
	f *fixture
}

func (l fakeLedger) Load(entries ...*ledger.Entry) {
	for _, e := range entries {
		l.f.appender.Reader.Loaded(e, l.f.Builtin.Message(e), l.f.Builtin.Meta(e), nil)
	}
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	t.Parallel()
	f, remote := &fixture{Fixture: shardtest.New(t), t: t}, shardtest.NewBroker("remote")
	remote.Store.OnImport = func(i broker.Import) error {
		f.imports = append(f.imports, i)
		return nil
	}
	f.remote = remote
	f.UseBroker(remote)
	f.Queues.MarkRegistryLoaded()
	f.segments = migrate.Segments{Log: f.Log, Ledger: f.Ledger, Stores: &f.Brokers, Queues: &f.Queues, OnCommitted: func() {}}
	f.segments.Restore()
	f.appender = Appender{
		Exports: shardtest.Items{},
		Clock:   &f.Clock, Ledger: fakeLedger{f.Ledger, f}, Reader: new(shardhost.Reader), Stores: &f.Stores, Queues: &f.Queues,
		Backlog: &f.Backlog, Segments: &f.segments,
		Inserter: Inserter{Clock: &f.Clock, Stores: &f.Stores, Accounts: &f.Fake.Accounts, Shard: f}, Lease: &f.Fake.Shard,
		Accounts: &f.Fake.Accounts, Blockers: &f.Fake.Blocks, Shard: f,
	}
	f.Queues.Remote = appendingRemote{f.Queues.Remote, &f.appender}
	return f
}

func (*fixture) IsClosed(*queue.Queue) bool                        { return false }
func (f *fixture) Returned(e *broker.Entry)                        { f.Fake.Shard.Returned(e) }
func (f *fixture) Insert(_ *queue.Queue, e *broker.Entry, _ int64) { f.Returned(e) }

// marked returns the entry of a message that the retry service has returned.
func (f *fixture) marked(group uint64, body string) *broker.Entry {
	e, meta := f.NewEntry(f.Builtin, name, group, body), broker.Meta{Queue: name}
	f.appender.Mark(&meta)
	f.Builtin.Metas[e] = meta
	return e
}

func (f *fixture) join(group uint64, body string) *broker.Entry {
	e := f.marked(group, body)
	f.appender.Join(f.Queues.Of(e), e)
	return e
}

// wantWrites lets a second pass, checks the bodies that are written, and returns their writes.
func (f *fixture) wantWrites(want string) []broker.Import {
	f.t.Helper()
	f.Advance(time.Second)
	f.appender.Tick()
	all, bodies := f.imports, make([]string, len(f.imports))
	for i := range all {
		bodies[i] = string(all[i].Message.Body)
	}
	if f.imports = nil; strings.Join(bodies, " ") != want {
		f.t.Fatalf("got the writes %q, want %q", bodies, want)
	}
	return all
}

func TestAppender_WritesOneMessagePerGroupUntilItIsCommitted(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	f.join(1, "a1")
	f.join(1, "a2")
	f.join(2, "b1")
	first := f.wantWrites("a1 b1")
	shardtest.Equal(t, "ledger operations before the confirmation", f.Builtin.Ops(), "")
	first[0].Done(protocol.Errorf(protocol.CodeUnavailable, "full"))
	first[1].Done(nil)
	shardtest.Equal(t, "ledger operations", f.Builtin.Ops(), "moved b1")
	f.Ledger.Commit()
	repeated := f.wantWrites("a1")[0]
	shardtest.Equal(t, "copy number of the repeated write", repeated.Copy, first[0].Copy)
	repeated.Done(nil)
	f.wantWrites("")
	f.Ledger.Commit()
	f.wantWrites("a2")
	shardtest.Equal(t, "deliveries from the ledger", f.Deliveries(), "")
}

func TestAppender_ReleasesMessagesOnceQueueIsNotFIFO(t *testing.T) {
	f := newFixture(t)
	f.join(1, "a")
	f.join(2, "b")
	f.wantWrites("a")[0].Done(nil)
	f.Ledger.Commit()
	f.Subscribe("w", wire.Subscription{Queue: name, Concurrency: 10})
	f.join(2, "c")
	f.wantWrites("")
	shardtest.Equal(t, "deliveries", f.Deliveries(), "b>w c>w")
}

func TestAppender_TakesOnlyMarkedEntriesAfterRestart(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	q := f.Queues.Lookup(name)
	q.HoldForRecovery(f.marked(1, "replayed"))
	f.join(1, "new")
	f.wantWrites("")
	f.appender.TakeRecovered(q)
	f.wantWrites("")
	shardtest.Equal(t, "entries that are placed by time", len(f.appender.lists[q].held.all()), 2)

	spilled := f.NewEntry(f.Builtin, name, 2, "spilled")
	q.HoldForRecovery(spilled)
	f.appender.TakeRecovered(q)
	shardtest.Equal(t, "state of an entry without the mark", queue.StateOf(spilled), queue.StateRecovering)
}

func TestAppender_RecoveryDelaysOnlyGroupsWithMarkedEntries(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	q := f.Queues.Lookup(name)
	q.HoldForRecovery(f.marked(1, "replayed"))
	q.HoldForRecovery(f.NewEntry(f.Builtin, name, 2, "spilled"))
	f.join(1, "a")
	f.join(2, "b")
	f.join(3, "c")
	for _, write := range f.wantWrites("b c") {
		write.Done(nil)
	}
	f.Ledger.Commit()
	f.wantWrites("")
}

func TestAppender_SkipsDiscardedEntries(t *testing.T) {
	f := newFixture(t)
	e := f.join(0, "purged")
	f.join(0, "kept")
	f.Backlog.Unlink(e)
	f.Backlog.Settle(e, f.Queues.Of(e), ledger.Discarded)
	f.wantWrites("kept")
}

func TestAppender_RepeatsWriteToReplacedConnection(t *testing.T) {
	f := newFixture(t)
	f.join(0, "a")
	f.wantWrites("a")
	replacement := *f.Stores.Remotes[0]
	f.Stores.Remotes[0] = &replacement
	f.wantWrites("")
	f.Ledger.Commit()
	f.wantWrites("a")
}

// receive lets a moment pass, and then adds a message from the broker to the queue.
func (f *fixture) receive(group uint64, body string) *broker.Entry {
	f.Advance(time.Millisecond)
	e := f.NewEntry(f.remote.Store, name, group, body)
	f.appender.Join(f.Queues.Of(e), e)
	return e
}

// joinEdited adds a message that cannot be written to the broker.
func (f *fixture) joinEdited(group uint64) *broker.Entry {
	f.Advance(time.Millisecond)
	e := f.join(group, "edited")
	f.Builtin.Messages[e].Original = []byte("original")
	f.wantWrites("")
	f.Ledger.Commit()
	return e
}

// wantDeliveries polls the broker and checks the next deliveries.
func (f *fixture) wantDeliveries(what, want string) {
	f.t.Helper()
	f.wantWrites("")
	f.RunPosted()
	shardtest.Equal(f.t, "deliveries "+what, f.Deliveries(), want)
}

func TestInserter_DeliversBetweenEarlierAndLaterMessages(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	q, earlier := f.Queues.Lookup(name), f.receive(1, "earlier")
	f.Advance(time.Millisecond)
	large, small := f.join(1, "large"), f.join(1, "small")
	f.wantWrites("large")[0].Done(protocol.Errorf(protocol.CodePayloadTooLarge, "too large"))
	f.Ledger.Commit()
	f.receive(1, "later")
	f.wantDeliveries("at first", "earlier>w")
	shardtest.Equal(t, "held entries", f.appender.HeldCount(q), 2)
	for i, e := range []*broker.Entry{earlier, large, small} {
		q.MarkFinished(e)
		f.appender.Tick() // no poll is due
		shardtest.Equal(t, "next delivery", f.Deliveries(), []string{"large>w", "small>w", "later>w"}[i])
	}
}

// A segment in the ledger can hold spilled messages that are newer than a held one.
func TestInserter_PrecedesLaterMessageDuringMigration(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	segments := `[{"at":"builtin","since":1,"moved":true},{"at":"` + f.Brokers.BrokerIDOf(f.remote.Store) + `","since":2}]`
	shardtest.Equal(t, "error", f.Ledger.PutMetadata("migration/"+name, []byte(segments), nil), nil)
	f.Ledger.Commit()
	f.segments.Restore()
	f.joinEdited(1)
	f.wantDeliveries("while the group may have parked messages", "")
	f.receive(1, "later")
	f.wantDeliveries("before a later message", "edited>w")
}

func TestInserter_WaitsForRetryOfEarlierMessage(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	earlier := f.receive(1, "earlier")
	f.joinEdited(1)
	earlier.Due = f.Clock.Wall
	earlier.SetFailures(&broker.Meta{Attempt: 2, FirstFailure: 1, LastFailure: 1})
	earlier.Attempt = 2
	f.Queues.Of(earlier).Remove(earlier)
	f.Queues.Of(earlier).Add(earlier)
	f.wantDeliveries("after the backoff", "earlier>w")
}

func TestInserter_WaitsForMessagesInsideTheBroker(t *testing.T) {
	t.Parallel()
	for cause, c := range map[string]struct{ hide, reveal func(f *fixture) }{
		"ready":     {func(f *fixture) { f.remote.Held.Ready = 1 }, func(f *fixture) { f.remote.Held.Ready = 0 }},
		"unacked":   {func(f *fixture) { f.remote.Held.Unacked = 1 }, func(f *fixture) { f.remote.Held.Unacked = 0 }},
		"uncounted": {func(f *fixture) { f.Fake.Accounts.HasShortfall = true }, func(f *fixture) { f.Fake.Accounts.HasShortfall = false }},
		"inexact":   {func(f *fixture) { f.Fake.Accounts.IsInexact = true }, func(f *fixture) { f.Fake.Accounts.IsInexact = false }},
		"consumer":  {func(f *fixture) { f.remote.Others = 1 }, func(f *fixture) { f.remote.Others = 0 }},
		"busy":      {func(f *fixture) { f.remote.Held.Ready = 1 }, func(f *fixture) { f.Queues.Lookup(name).Block(2, protocol.MessageID{99}); f.receive(2, "later") }},
		"unreadable": {
			func(f *fixture) {
				f.remote.Held.Ready, f.remote.Store.Traffic.ConsumeErr, f.Fake.Accounts.Expected = 2, errDetached, 1
			},
			func(f *fixture) { f.remote.Held.Ready, f.Fake.Accounts.Expected = 1, 0 },
		},
	} {
		t.Run(cause, func(t *testing.T) {
			f := newFixture(t)
			f.Subscribe("w", shardtest.FIFO(name, ""))
			c.hide(f)
			f.joinEdited(1)
			f.wantDeliveries("while the broker may have an earlier message", "")
			c.reveal(f)
			f.wantDeliveries("afterwards", "edited>w")
		})
	}
}

// While messages move, the counters cannot show that an earlier one is still on the wire.
func TestInserter_BusyQueueWaitsForLaterArrival(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	f.Fake.Accounts.IsInexact = true
	q, earlier := f.Queues.Lookup(name), f.NewEntry(f.remote.Store, name, 1, "earlier")
	f.joinEdited(1)
	f.appender.Join(q, earlier)
	f.wantDeliveries("at first", "earlier>w")
	q.MarkFinished(earlier)
	f.wantDeliveries("after an earlier message", "")
	later := f.receive(2, "later")
	shardtest.Equal(t, "next delivery", f.Deliveries(), "later>w")
	queue.MarkInFlight(later, nil)
	f.wantDeliveries("after a later message", "edited>w")
}

func TestInserter_ReleasesMessagesOnceQueueIsNotFIFO(t *testing.T) {
	f := newFixture(t)
	f.remote.Held.Ready = 1
	f.joinEdited(1)
	f.Subscribe("w", wire.Subscription{Queue: name})
	f.wantDeliveries("of a concurrent queue", "edited>w")
}

// A subscriber's redriven dead letter reaches the ledger only when a consumer starts, so its key is too high.
func TestInserter_OrdersRedrivenMessageByItsTime(t *testing.T) {
	const observer = "orders::observer:a"
	f := newFixture(t)
	f.remote.Config.SeparateTopicStorage = true
	f.UseBroker(f.remote)
	f.Subscribe("w", shardtest.FIFO(observer, ""))
	q := f.Queues.Lookup(observer)
	add := func(store *shardtest.Store, body string) *broker.Entry {
		f.Advance(time.Millisecond)
		e, meta := f.NewEntry(store, observer, 0, body), broker.Meta{Queue: observer}
		f.appender.Mark(&meta)
		store.Metas[e] = meta
		return e
	}
	redrivenAt := f.Clock.Wall
	scheduled, later, redriven := add(f.Builtin, "scheduled"), add(f.remote.Store, "later"), add(f.Builtin, "redriven")
	meta := broker.Meta{Queue: observer}
	meta.SetSegment(uint64(redrivenAt))
	f.Builtin.Metas[redriven], redriven.Generation = meta, 1
	for _, e := range []*broker.Entry{scheduled, redriven, later} {
		f.appender.Join(q, e)
	}
	for _, e := range []*broker.Entry{redriven, scheduled, later} {
		f.appender.Tick()
		shardtest.Equal(t, "next delivery", f.Deliveries(), string(f.Stores.Of(e).Message(e).Body)+">w")
		q.MarkFinished(e)
	}
}

func TestInserter_PlacesReplayedMessageBeforeLaterOnes(t *testing.T) {
	f := newFixture(t)
	e := f.marked(1, "replayed")
	q := f.Queues.Of(e)
	q.HoldForRecovery(e)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	f.receive(1, "later")
	f.appender.TakeRecovered(q)
	q.FinishRecovery()
	f.wantDeliveries("after the recovery", "replayed>w")
}

// appendingRemote connects the queues to an Appender.
type appendingRemote struct {
	queue.Remote
	appender *Appender
}

func (r appendingRemote) OnGroupAdvanced(q *queue.Queue, group uint64) {
	r.appender.OnGroupAdvanced(q, group)
}
