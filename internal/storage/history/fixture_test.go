package history

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/scope"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

const (
	shardName = "router-00"
	user      = 7
	hourMs    = int64(time.Hour / time.Millisecond)
)

var shop = Group{Application: "shop", Owner: user}

// fixture is the owner of a ledger and its archive, on an embedded NATS server. Its time is that of now.
type fixture struct {
	shardhost.Reader

	t       *testing.T
	conn    *nats.Conn
	now     *atomic.Int64
	archive Archive
	catalog *Catalog
	running *ledger.Running[func()]
	opened  chan struct{}
	tasks   sync.WaitGroup
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, conn: meshtest.Connect(t, meshtest.Server(t)), now: new(atomic.Int64)}
	_, err := layout.Open(meshtest.Context(t), f.jetStream(), layout.Options{Service: "router", Shards: 1, Memory: true})
	must(t, err)
	return f.takeOver()
}

func (f *fixture) jetStream() jetstream.JetStream {
	js, err := jetstream.New(f.conn)
	must(f.t, err)
	return js
}

// takeOver returns the next owner of the ledger. f keeps running until it tries to commit.
func (f *fixture) takeOver() *fixture {
	f.t.Helper()
	return f.takeOverWith(nil)
}

func (f *fixture) takeOverWith(preload *ledger.Preload) *fixture {
	f.t.Helper()
	next := &fixture{t: f.t, conn: f.conn, now: f.now, opened: make(chan struct{})}
	if preload != nil {
		next.catalog = NewCatalog(preload.AllMetadata())
	}
	var err error
	next.running, err = ledger.Open[func()](meshtest.Context(f.t), ledger.Options{Conn: f.conn, Stream: shardmap.StreamName("router", 0), Name: shardName, Preload: preload}, next)
	must(f.t, err)
	close(next.opened)
	f.t.Cleanup(func() {
		_ = next.running.Stop(context.Background()) // a previous owner fails
		next.tasks.Wait()
	})
	return next
}

func (f *fixture) Opened(l *ledger.Ledger) {
	f.archive = Archive{
		Conn: f.conn, Ledger: l, Loop: f, Log: slog.New(slog.DiscardHandler), Now: f.now.Load,
		Load: func(entries []*ledger.Entry, got func(int, *ledger.Entry, *message.Message, message.Meta, error), done func()) {
			f.Load(l, entries, got, done)
		},
	}
	f.archive.Open(f.catalog)
}

func (*fixture) Handle(events []func()) {
	for _, e := range events {
		e()
	}
}

func (*fixture) Committed(*ledger.Commit)                       {}
func (*fixture) Incoming(*message.Message, *message.Meta) error { return nil }
func (*fixture) Tick(time.Time) time.Time                       { return time.Time{} }
func (f *fixture) Closed(error, []any)                          { f.archive.Close() }
func (f *fixture) Post(do func()) bool                          { return f.running.Send(do) }

func (f *fixture) Spawn(task func()) {
	f.tasks.Go(func() {
		<-f.opened
		task()
	})
}

// call runs do on the ledger's goroutine, and waits until it has called done.
func (f *fixture) call(do func(a *Archive, done func())) {
	f.t.Helper()
	done := make(chan struct{})
	f.Post(func() { do(&f.archive, func() { close(done) }) })
	select {
	case <-done:
	case <-meshtest.Context(f.t).Done():
		f.t.Fatal("the ledger did not respond")
	}
}

// commit runs do on the ledger's goroutine, and waits for the commit of its changes.
func (f *fixture) commit(do func(a *Archive)) {
	f.t.Helper()
	f.call(func(a *Archive, done func()) {
		do(a)
		a.Ledger.AfterCommit(done)
	})
}

// prepare stores a record with the given body for each entry, and returns a move that deletes those records.
func (f *fixture) prepare(g Group, body []byte, entries ...Entry) *Move {
	f.t.Helper()
	m := &Move{Group: g, Done: func() {}}
	f.commit(func(a *Archive) {
		for _, e := range entries {
			record := ledger.Record{Kind: ledger.RecordOutput, Queue: scope.ScopedName(e.Key, "input"), Owner: g.Owner}
			must(f.t, a.Ledger.StoreRecord(record, &message.Message{ID: uuid.New(), Body: body}))
		}
	})
	f.commit(func(a *Archive) {
		for _, e := range entries {
			if !m.Add(e, []byte("head of "+e.Key), a.Ledger.RecordsOf(e.Key, ledger.RecordOutput)...) {
				f.t.Errorf("the batch has no room for %s", e.Key)
			}
		}
	})
	m.Release = func(i int) bool { return f.archive.Ledger.DeleteRecords(entries[i].Key, ledger.RecordOutput) }
	return m
}

func (f *fixture) move(m *Move) {
	f.t.Helper()
	f.call(func(a *Archive, done func()) {
		m.Done = func() { a.Ledger.AfterCommit(done) }
		a.Move(m)
	})
}

// entry returns an execution that has started and ended at the given hour, and is kept for a day.
func entry(key string, hour int64) Entry {
	return Entry{Key: key, Started: hour * hourMs, Ended: hour * hourMs, Expires: (hour + 24) * hourMs}
}

// read returns the value of an execution, and whether its key is taken.
func (f *fixture) read(key string) (v Value, isTaken bool) {
	f.t.Helper()
	var item Item
	f.commit(func(a *Archive) { item, isTaken = a.Find("", key) })
	if isTaken {
		must(f.t, f.archive.Read(meshtest.Context(f.t), []Item{item}, func(_ int, got Value) error {
			v = got
			return nil
		}))
	}
	return v, isTaken
}

// wantKeys checks which of the keys a to d are taken, and which of those have their value.
func (f *fixture) wantKeys(taken, readable string) {
	f.t.Helper()
	var gotTaken, gotReadable []byte
	for _, key := range []string{"a", "b", "c", "d"} {
		v, isTaken := f.read(key)
		if isTaken {
			gotTaken = append(gotTaken, key...)
		}
		if string(v.Head) == "head of "+key {
			gotReadable = append(gotReadable, key...)
		}
	}
	if string(gotTaken) != taken || string(gotReadable) != readable {
		f.t.Errorf("got the keys %q with the values %q, want %q with %q", gotTaken, gotReadable, taken, readable)
	}
}

// messages returns the content of the stream.
func (f *fixture) messages() (all []jslog.Message) {
	f.t.Helper()
	for from := uint64(1); ; {
		m, err := jslog.ReadNext(meshtest.Context(f.t), f.conn, layout.HistoryStream, from)
		must(f.t, err)
		if m.Seq == 0 {
			return all
		}
		all, from = append(all, m), m.Seq+1
	}
}

// awaitBatches waits until the stream has n messages and the ledger as many descriptors.
func (f *fixture) awaitBatches(n int) {
	f.t.Helper()
	meshtest.Eventually(f.t, "the other batches are deleted", func() bool { return len(f.descriptors()) == n && len(f.messages()) == n })
}

func (f *fixture) descriptors() (all [][]byte) {
	f.t.Helper()
	f.commit(func(a *Archive) {
		for _, value := range a.Ledger.AllMetadata() {
			all = append(all, slices.Clone(value))
		}
	})
	return all
}
