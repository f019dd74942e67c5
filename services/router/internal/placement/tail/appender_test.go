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
	"github.com/waybill-mq/waybill/services/router/internal/placement/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const name = "/queue/e/r"

// fixture is a shard whose queue is on a remote broker and has no worker.
type fixture struct {
	*shardtest.Fixture
	appender Appender
	segments migrate.Segments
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
	f.UseBroker(remote)
	f.Queues.MarkWorkersLoaded()
	f.segments = migrate.Segments{Log: f.Log, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, OnCommitted: func() {}}
	f.segments.Restore()
	f.appender = Appender{
		Clock: &f.Clock, Ledger: fakeLedger{f.Ledger, f}, Reader: new(shardhost.Reader), Stores: &f.Stores, Queues: &f.Queues,
		Backlog: &f.Backlog, Segments: &f.segments, HoldsLease: func() bool { return true },
		IsClosed: func(*queue.Queue) bool { return false }, IsBlocker: func(*broker.Entry) bool { return false },
		BeginAdminOp: func(string) func(bool) { return func(bool) {} },
		Release: func(e *broker.Entry) {
			queue.SetState(e, queue.StateReady)
			f.Queues.Of(e).Add(e)
		},
	}
	return f
}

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
	f.wantWrites("replayed")

	spilled := f.NewEntry(f.Builtin, name, 2, "spilled")
	q.HoldForRecovery(spilled)
	f.appender.TakeRecovered(q)
	shardtest.Equal(t, "state of an entry without the mark", queue.StateOf(spilled), queue.StateRecovering)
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

func TestAppender_ReleasesMessagesThatTheBrokerCannotHold(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	f.Builtin.Messages[f.join(1, "edited")].Original = []byte("original")
	f.join(2, "large")
	f.wantWrites("large")[0].Done(protocol.Errorf(protocol.CodePayloadTooLarge, "too large"))
	shardtest.Equal(t, "deliveries", f.Deliveries(), "edited>w large>w")
}
