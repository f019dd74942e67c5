package lease_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/jswait"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// shortLease is short to keep the expiry tests fast.
	shortLease = 500 * time.Millisecond
	// longLease is for tests without failures, so that a heartbeat delayed by machine load does not
	// expire a lease.
	longLease = 10 * time.Second
)

func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func startLeaseServer(t *testing.T, dir string) *natsserver.Server {
	t.Helper()
	s, err := natsserver.Start(testContext(t), natsserver.Options{DataDir: dir, Port: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Stop(testContext(t)); err != nil {
			t.Error(err)
		}
	})
	return s
}

func connectLeaseServer(t *testing.T, s *natsserver.Server) *nats.Conn {
	t.Helper()
	nc, err := mesh.Connect(testContext(t), mesh.ConnectOptions{URL: s.URL(), Name: "leases", NoBuffer: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// fakes provides fake ledgers (shard logs) to several instances. It fails the test if a ledger is
// open twice at the same time.
type fakes struct {
	t     *testing.T
	lease time.Duration

	mu     sync.Mutex
	open   map[string]*fakeLedger
	refuse map[string]error
	opened map[string]int

	refused func() // if set, called each time Open fails
}

func newFakes(t *testing.T) *fakes {
	t.Helper()
	return &fakes{t: t, lease: longLease, open: map[string]*fakeLedger{}, refuse: map[string]error{}, opened: map[string]int{}}
}

type fakeLedger struct {
	f    *fakes
	name string
	done chan struct{}
	err  error
}

func (f *fakes) Open(_ context.Context, name string) (lease.Handle, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.refuse[name]; err != nil {
		if f.refused != nil {
			f.refused()
		}
		return nil, err
	}
	if f.open[name] != nil {
		f.t.Errorf("%s was opened while already open", name)
	}
	l := &fakeLedger{f: f, name: name, done: make(chan struct{})}
	f.open[name] = l
	f.opened[name]++
	return l, nil
}

// fail closes the named ledger with err.
func (f *fakes) fail(name string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open[name].end(err)
}

// end closes the ledger. The caller must hold l.f.mu.
func (l *fakeLedger) end(err error) {
	if l.f.open[l.name] != l {
		return
	}
	delete(l.f.open, l.name)
	l.err = err
	close(l.done)
}

func (l *fakeLedger) Stop(context.Context) error {
	l.f.mu.Lock()
	defer l.f.mu.Unlock()
	l.end(nil)
	return nil
}
func (l *fakeLedger) Compact(uint64)        {}
func (l *fakeLedger) Done() <-chan struct{} { return l.done }
func (l *fakeLedger) CommitErr() error      { return nil }
func (l *fakeLedger) Err() error            { return l.err }

// until polls until ok returns true.
func (f *fakes) until(what string, ok func() bool) {
	f.t.Helper()
	guard := testContext(f.t)
	again := time.NewTicker(5 * time.Millisecond)
	defer again.Stop()
	for !ok() {
		select {
		case <-again.C:
		case <-guard.Done():
			f.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func (f *fakes) timesOpened(name string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.opened[name]
}

func (f *fakes) newManager(nc *nats.Conn, instance string) *lease.Manager {
	return lease.NewManager(lease.Options{
		Conn: nc, Service: "router", Ledgers: 8, Instance: instance, Lease: f.lease, Open: f.Open,
	})
}

func (f *fakes) mustStart(nc *nats.Conn, instance string) *lease.Manager {
	f.t.Helper()
	m := f.newManager(nc, instance)
	if err := m.Start(testContext(f.t)); err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		if err := m.Stop(testContext(f.t)); err != nil {
			f.t.Error(err)
		}
	})
	return m
}

func TestManager_FirstInstanceOwnsAll(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := layout.ShardCount(t.Context(), js.Conn(), "router"); protocol.CodeOf(err) != protocol.CodeNotFound {
		t.Errorf("Count before the first start: got %v, want NOT_FOUND", err)
	}
	m := f.mustStart(nc, "a")
	if n := len(m.Owned()); n != 8 || m.Total() != 8 || len(f.open) != 8 {
		t.Errorf("got %d leases, %d open and %d in total, want 8 each", n, len(f.open), m.Total())
	}
	if ok, reasons := m.Ready(); !ok || !m.Holds("router-00") {
		t.Errorf("not ready: %v", reasons)
	}
	if n, err := layout.ShardCount(t.Context(), js.Conn(), "router"); err != nil || n != 8 {
		t.Errorf("Count = %d, %v; want 8", n, err)
	}
	again := lease.NewManager(lease.Options{Conn: nc, Service: "router", Ledgers: 4, Instance: "a", Lease: longLease, Open: newFakes(t).Open})
	if err := again.Start(testContext(t)); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("after a restart with another ledger count: got %v, want CONFLICT", err)
	}
	if err := again.Stop(testContext(t)); err != nil {
		t.Error(err)
	}
}

func TestManager_Rebalances(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	a := f.mustStart(connectLeaseServer(t, server), "a")
	b := f.mustStart(connectLeaseServer(t, server), "b")
	c := f.mustStart(connectLeaseServer(t, server), "c")
	shared := func(managers ...*lease.Manager) func() bool {
		return func() bool {
			share := (8 + len(managers) - 1) / len(managers)
			all := map[string]bool{}
			for _, m := range managers {
				if ok, _ := m.Ready(); !ok || len(m.Owned()) > share {
					return false
				}
				for _, name := range m.Owned() {
					all[name] = true
				}
			}
			return len(all) == 8
		}
	}
	f.until("three instances share the ledgers", shared(a, b, c))
	if err := b.Stop(testContext(t)); err != nil {
		t.Fatal(err)
	}
	if n := len(b.Owned()); n != 0 {
		t.Errorf("got %d leases after Stop, want 0", n)
	}
	f.until("the remaining two instances own all ledgers", shared(a, c))
}

// TestManager_FailsOverAfterLeaseExpiry simulates a killed process by closing its connection
// and discarding its fake ledgers.
func TestManager_FailsOverAfterLeaseExpiry(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	f.lease = shortLease
	nc := connectLeaseServer(t, server)
	dead := f.newManager(nc, "dead")
	if err := dead.Start(testContext(t)); err != nil {
		t.Fatal(err)
	}
	nc.Close()
	cut := time.Now()
	f.mu.Lock()
	for _, l := range slices.Collect(maps.Values(f.open)) {
		delete(f.open, l.name) // discard without notifying the manager
	}
	f.mu.Unlock()

	m := f.mustStart(connectLeaseServer(t, server), "alive")
	ok, reasons := m.Ready()
	if soon := time.Since(cut) < shortLease/2; soon && (ok || !strings.Contains(strings.Join(reasons, "\n"), "dead")) {
		t.Errorf("readiness before the lease expired does not report the dead owner: %v", reasons)
	}
	f.until("the live instance owns all ledgers", func() bool { ok, _ := m.Ready(); return ok && len(m.Owned()) == 8 })
	f.until("the disconnected instance sees its lease expire", func() bool { return !dead.Holds("router-00") })
	if ok, _ := dead.Ready(); ok {
		t.Error("disconnected instance is ready, want not ready")
	}
	if err := dead.Stop(testContext(t)); err == nil {
		t.Error("Stop on a closed connection returned nil, want an error")
	}
}

// While an instance was frozen, another one took over its ledgers, wrote to them and stopped. The first
// instance then finds the leases free, but the state of its open ledgers is outdated.
func TestManager_ReopensLedgersAfterRegainingLostLeases(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	m := f.mustStart(nc, "a")
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	kv, err := js.KeyValue(testContext(t), shardmap.LeaseBucket)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(kv.Delete(testContext(t), "router"), nc.Publish(wire.SubjectLeases+"router", nil)); err != nil {
		t.Fatal(err)
	}
	f.until("the ledger is reopened", func() bool { return f.timesOpened("router-03") == 2 && m.LeaseState("router-03") == lease.Held })
}

func TestManager_RestartReclaimsImmediately(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	nc := connectLeaseServer(t, server)
	killed := f.newManager(nc, "a")
	if err := killed.Start(testContext(t)); err != nil {
		t.Fatal(err)
	}
	nc.Close()
	restarted := newFakes(t)
	if m := restarted.mustStart(connectLeaseServer(t, server), "a"); len(m.Owned()) != 8 || len(restarted.open) != 8 {
		t.Errorf("got %d leases and %d open ledgers after Start, want 8 each", len(m.Owned()), len(restarted.open))
	}
	_ = killed.Stop(testContext(t)) // fails because the connection is closed
}

// A restarted instance may hold more than its fair share if another instance joined while it was
// down. It must free the surplus.
func TestManager_RestartReleasesSurplus(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	nc := connectLeaseServer(t, server)
	killed := newFakes(t).newManager(nc, "a")
	if err := killed.Start(testContext(t)); err != nil {
		t.Fatal(err)
	}
	nc.Close()
	other := f.mustStart(connectLeaseServer(t, server), "b")
	again := f.mustStart(connectLeaseServer(t, server), "a")
	f.until("each instance owns four ledgers", func() bool { return len(other.Owned()) == 4 && len(again.Owned()) == 4 })
	f.until("all are open", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.open) == 8
	})
	_ = killed.Stop(testContext(t)) // fails because the connection is closed
}

func TestManager_ReopensFailedLedger(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	f.lease = 2 * time.Second // a fenced ledger is reopened only after two heartbeats
	m := f.mustStart(nc, "a")
	for i, err := range []error{errors.New("disk"), ledger.ErrStale} {
		f.fail("router-03", err)
		f.until("the ledger is reopened", func() bool { ok, _ := m.Ready(); return ok && f.timesOpened("router-03") == i+2 })
	}
}

// A service replies to readiness requests while its manager starts.
func TestManager_ReportsCoverageDuringStart(t *testing.T) {
	m := newFakes(t).newManager(connectLeaseServer(t, startLeaseServer(t, t.TempDir())), "a")
	started := make(chan error, 1)
	go func() { started <- m.Start(testContext(t)) }()
	totals := map[int]bool{}
	for len(started) == 0 {
		m.Ready()
		totals[m.Coverage().Total] = true
		runtime.Gosched()
	}
	if err := errors.Join(<-started, m.Stop(testContext(t))); err != nil {
		t.Fatal(err)
	}
	for total := range totals {
		if total != 0 && total != m.Total() {
			t.Errorf("got a total of %d ledgers, want 0 or %d", total, m.Total())
		}
	}
}

func TestManager_StartFailsOnCorruption(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	f.refuse["router-05"] = fmt.Errorf("opening: %w", &ledger.CorruptionError{Ledger: "router-05", Detail: "a gap"})
	err := f.newManager(nc, "a").Start(testContext(t))
	var corruption *ledger.CorruptionError
	if !errors.As(err, &corruption) || corruption.Ledger != "router-05" {
		t.Fatalf("got %v, want a CorruptionError for router-05", err)
	}
	if len(f.open) != 0 {
		t.Errorf("%d ledgers were left open", len(f.open))
	}
	delete(f.refuse, "router-05")
	f.mustStart(nc, "a")
}

func TestManager_StartNamesUnopenedLedger(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	f.refuse["router-02"] = errors.New("no space")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	times := 0
	f.refused = func() {
		times++
		if times == 2 { // the first error has been recorded by now
			cancel()
		}
	}
	err := f.newManager(nc, "a").Start(ctx)
	if protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), "router-02 is not open: no space") {
		t.Errorf("got %v, want UNAVAILABLE naming router-02 and the cause", err)
	}
}

func TestManager_StartReportsFullStorage(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: shardmap.LeaseBucket, MaxBytes: 1}); err != nil {
		t.Fatal(err)
	}
	err = f.newManager(nc, "a").Start(testContext(t))
	if protocol.CodeOf(err) != protocol.CodeUnavailable || !strings.Contains(err.Error(), "no free storage") {
		t.Errorf("got %v, want UNAVAILABLE reporting full storage", err)
	}
}

func TestManager_RejectsTruncatedStream(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	m := f.mustStart(nc, "a")
	for range 3 {
		if _, err := js.Publish(t.Context(), "wb.log.router.router-01", []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.Stop(testContext(t)); err != nil { // records the stream's last sequence
		t.Fatal(err)
	}
	stream, err := js.Stream(t.Context(), shardmap.StreamOf("router-01", 8))
	if err != nil {
		t.Fatal(err)
	}
	if err := js.DeleteStream(t.Context(), stream.CachedInfo().Config.Name); err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateStream(t.Context(), stream.CachedInfo().Config); err != nil {
		t.Fatal(err)
	}
	var corruption *ledger.CorruptionError
	if err := f.newManager(nc, "a").Start(testContext(t)); !errors.As(err, &corruption) {
		t.Fatalf("got %v, want a CorruptionError", err)
	}
	accepting := lease.NewManager(lease.Options{
		Conn: nc, Service: "router", Instance: "a", Lease: longLease, Open: f.Open, AcceptLoss: true,
	})
	if err := accepting.Start(testContext(t)); err != nil {
		t.Fatal(err)
	}
	if err := accepting.Stop(testContext(t)); err != nil {
		t.Error(err)
	}
	f.mustStart(nc, "a") // the loss only needs to be accepted once
}

func TestManager_RepeatedStartStop(t *testing.T) {
	f, nc := newFakes(t), connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	for range 10 {
		m := f.newManager(nc, "a")
		if err := m.Start(testContext(t)); err != nil {
			t.Fatal(err)
		}
		var stops sync.WaitGroup
		for range 3 {
			stops.Go(func() {
				if err := m.Stop(testContext(t)); err != nil {
					t.Error(err)
				}
			})
		}
		stops.Wait()
		if len(f.open) != 0 {
			t.Fatalf("%d ledgers are open after Stop", len(f.open))
		}
	}
	if err := f.newManager(nc, "a").Stop(testContext(t)); err != nil {
		t.Errorf("Stop without Start: %v", err)
	}
}

// The numbers of ledgers per instance differ by at most one, even if they do not divide evenly.
func TestManager_DistributesEvenly(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	var managers []*lease.Manager
	for _, name := range []string{"c", "a", "e", "b", "d"} {
		managers = append(managers, f.mustStart(connectLeaseServer(t, server), name))
		f.until(fmt.Sprintf("%d instances have even shares", len(managers)), func() bool {
			least, maxSize, sum := 8, 0, 0
			for _, m := range managers {
				n := len(m.Owned())
				least, maxSize, sum = min(least, n), max(maxSize, n), sum+n
			}
			return sum == 8 && maxSize-least <= 1
		})
	}
	if managers[0].Alone() {
		t.Error("Alone() = true with five instances, want false")
	}
}

// An instance that stops notifies its peers, which acquire its ledgers without waiting for a
// heartbeat or lease expiry.
func TestManager_StopTransfersImmediately(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	slow := func(name string) *lease.Manager {
		m := lease.NewManager(lease.Options{
			Conn: connectLeaseServer(t, server), Service: "router", Ledgers: 8, Instance: name, Lease: 30 * time.Minute, Open: f.Open,
		})
		if err := m.Start(testContext(t)); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := m.Stop(testContext(t)); err != nil {
				t.Error(err)
			}
		})
		return m
	}
	a := slow("a")
	b := slow("b")
	f.until("each instance owns four ledgers", func() bool { return len(a.Owned()) == 4 && len(b.Owned()) == 4 })
	if err := a.Stop(testContext(t)); err != nil {
		t.Fatal(err)
	}
	f.until("the second instance owns all ledgers", func() bool { return len(b.Owned()) == 8 })
}

// A deleted stream stands in for one without a leader: neither returns its state.
func TestManager_RenewsWhileStreamIsUnavailable(t *testing.T) {
	f, server := newFakes(t), startLeaseServer(t, t.TempDir())
	nc := connectLeaseServer(t, server)
	a, b := f.mustStart(nc, "a"), f.mustStart(connectLeaseServer(t, server), "b")
	f.until("each instance owns four ledgers", func() bool { return len(a.Owned()) == 4 && len(b.Owned()) == 4 })
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if err := js.DeleteStream(t.Context(), shardmap.StreamName("router", 1)); err != nil {
		t.Fatal(err)
	}
	if err := b.Stop(testContext(t)); err != nil {
		t.Fatal(err)
	}
	f.until("the first instance has renewed and owns all ledgers", func() bool { return len(a.Owned()) == 8 })
}

// An instance that was frozen during `waybill mesh upgrade finalize` may renew before it reads the new level.
func TestManager_CannotLeaseAfterLevelWasRaised(t *testing.T) {
	nc := connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	o := lease.Options{Conn: nc, Service: "dlq", Ledgers: 2, Instance: "new", Lease: longLease, Open: newFakes(t).Open, Gate: format.NewGate(format.Current())}
	o.Gate.Set(format.Newest + 1)
	newer := lease.NewManager(o)
	defer newer.Stop(testContext(t))
	_ = newer.Start(testContext(t)) // this build cannot read back the table that it has written
	o.Instance, o.Gate = "old", nil
	older := lease.NewManager(o)
	defer older.Stop(testContext(t))
	if err := older.Start(testContext(t)); protocol.CodeOf(err) != protocol.CodeUnsupported || len(older.Owned()) > 0 {
		t.Errorf("got %v and the shards %v, want UNSUPPORTED and none", err, older.Owned())
	}
}

// The lease is so long that only the election can end the wait for the dropped write.
func TestManager_RepeatsWriteAfterElection(t *testing.T) {
	nc := connectLeaseServer(t, startLeaseServer(t, t.TempDir()))
	m := lease.NewManager(lease.Options{Conn: nc, Service: "dlq", Ledgers: 1, Instance: "a", Lease: time.Hour, Open: newFakes(t).Open})
	ctx := testContext(t)
	if err := m.Start(ctx); err != nil {
		t.Fatal(err)
	}
	const stream = "KV_" + shardmap.LeaseBucket
	awaitAndRestore := jslogtest.DropWrites(t, nc, stream)
	stopped := make(chan error, 1)
	go func() { stopped <- m.Stop(ctx) }()
	awaitAndRestore()
	if err := errors.Join(nc.Publish(jswait.ElectionSubject(stream), nil), <-stopped); err != nil {
		t.Fatal(err)
	}
}
