package tombstone_test

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/tombstone"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const queueA, queueB, otherQueue = "/queue/e1/a", "/queue/e1/b", "/queue/e10/a"

// fakeLedger is an in-memory tombstone.Ledger that buffers changes until fixture.commit.
type fakeLedger struct {
	metadata map[string][]byte
	queues   map[string]*ledger.Queue
	staged   []func() (tag any)
}

func (*fakeLedger) Epoch() uint64                            { return 7 }
func (l *fakeLedger) AllMetadata() iter.Seq2[string, []byte] { return maps.All(l.metadata) }
func (l *fakeLedger) Queues() iter.Seq[*ledger.Queue]        { return maps.Values(l.queues) }
func (l *fakeLedger) Queue(name string) *ledger.Queue        { return l.queues[name] }

func (l *fakeLedger) DeleteQueue(name string) {
	l.staged = append(l.staged, func() any { delete(l.queues, name); return nil })
}

func (l *fakeLedger) PutMetadata(key string, value []byte, tag any) error {
	l.staged = append(l.staged, func() any {
		if l.metadata[key] = value; value == nil {
			delete(l.metadata, key)
		}
		return tag
	})
	return nil
}

// fixture holds a Set with its fake ledger and acts as the Set's tombstone.Owner.
type fixture struct {
	t       *testing.T
	set     *tombstone.Set
	ledger  fakeLedger
	inUse   map[string]bool
	purged  []string
	replies []wire.CloseReply
}

func (f *fixture) Purge(execution string)        { f.purged = append(f.purged, execution) }
func (f *fixture) KnownQueues() iter.Seq[string] { return maps.Keys(f.inUse) }
func (f *fixture) DeleteQueue(queue string) bool { return !f.inUse[queue] }

// newFixture returns a fixture with two messages in queueA and five in otherQueue.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, ledger: fakeLedger{
		metadata: map[string][]byte{},
		queues:   map[string]*ledger.Queue{queueA: {Name: queueA, Live: 2}, otherQueue: {Name: otherQueue, Live: 5}},
	}}
	f.restart()
	return f
}

func (f *fixture) restart() {
	f.set, f.purged, f.ledger.staged = &tombstone.Set{}, nil, nil
	f.set.Open(&f.ledger, f)
}

func (f *fixture) stage(q wire.CloseRequest) {
	f.t.Helper()
	q.Execution = cmp.Or(q.Execution, "e1")
	if err := f.set.Apply(q, func(r wire.CloseReply) { f.replies = append(f.replies, r) }); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) commit() {
	for _, apply := range f.ledger.staged {
		f.set.Committed(apply())
	}
	f.ledger.staged = nil
}

func (f *fixture) apply(q wire.CloseRequest) wire.CloseReply {
	f.t.Helper()
	f.replies = nil
	f.stage(q)
	f.commit()
	if len(f.replies) != 1 {
		f.t.Fatalf("got replies %+v, want one", f.replies)
	}
	return f.replies[0]
}

func (f *fixture) wantClosed(queue string, want bool) {
	f.t.Helper()
	if err := f.set.CheckOpen(queue); (protocol.CodeOf(err) == protocol.CodeExecutionClosed) != want {
		f.t.Errorf("CheckOpen(%q) = %v, want closed: %t", queue, err, want)
	}
}

func TestApply_ClosesAtOnceAndRepliesAfterCommit(t *testing.T) {
	f := newFixture(t)
	f.stage(wire.CloseRequest{State: wire.ExecutionClosed})
	f.stage(wire.CloseRequest{State: wire.ExecutionClosed})
	for queue, want := range map[string]bool{queueA: true, queueB: true, otherQueue: false, "e1::@group": false} {
		f.wantClosed(queue, want)
	}
	if len(f.replies) != 0 || len(f.ledger.staged) != 1 {
		t.Errorf("got %d replies and %d writes before the commit, want 0 and 1", len(f.replies), len(f.ledger.staged))
	}
	f.commit()
	want := wire.CloseReply{Live: 2, Queues: 1, Epoch: 7}
	if !slices.Equal(f.replies, []wire.CloseReply{want, want}) || f.purged != nil {
		t.Errorf("got replies %+v and purges %v, want %+v twice and no purge", f.replies, f.purged, want)
	}
}

func TestApply_RejectsInvalidRequest(t *testing.T) {
	f := newFixture(t)
	for _, q := range []wire.CloseRequest{{State: wire.ExecutionClosed}, {Execution: "e1", State: "unknown"}} {
		if err := f.set.Apply(q, nil); err == nil || len(f.ledger.staged) > 0 {
			t.Errorf("%+v: got %v and %d writes, want an error and none", q, err, len(f.ledger.staged))
		}
	}
}

func TestApply_PurgeSurvivesCloseAndRestart(t *testing.T) {
	f := newFixture(t)
	f.apply(wire.CloseRequest{State: wire.ExecutionPurged})
	if want := []string{"e1"}; !slices.Equal(f.purged, want) {
		t.Errorf("got purges %v, want %v", f.purged, want)
	}
	f.apply(wire.CloseRequest{State: wire.ExecutionClosed, Until: 5})
	if got, want := string(f.ledger.metadata["closed/e1"]), `{"purged":true,"until":5}`; got != want {
		t.Errorf("got stored state %s, want %s", got, want)
	}
	f.restart()
	if !slices.Equal(f.purged, []string{"e1"}) || !f.set.IsPurged(queueB) || f.set.IsPurged(otherQueue) {
		t.Errorf("got purges %v after a restart, want only e1 to be purged", f.purged)
	}
}

func TestApply_ReopenDeletesTombstone(t *testing.T) {
	f := newFixture(t)
	for _, state := range []wire.ExecutionState{wire.ExecutionOpen, wire.ExecutionPurged, wire.ExecutionOpen} {
		f.apply(wire.CloseRequest{State: state})
	}
	f.wantClosed(queueA, false)
	f.restart()
	f.wantClosed(queueA, false)
}

func TestApply_DeletesOnlyEmptyUnusedQueues(t *testing.T) {
	f := newFixture(t)
	f.inUse = map[string]bool{queueB: true}
	wantQueues := func(want int64) {
		t.Helper()
		if got := f.apply(wire.CloseRequest{State: wire.ExecutionClosed, Delete: true}).Queues; got != want {
			t.Errorf("got %d queues, want %d", got, want)
		}
	}
	wantQueues(2)
	wantQueues(2)
	f.ledger.queues[queueA].Live = 0
	wantQueues(2) // the deletion takes effect only with the commit that follows the reply
	wantQueues(1)
	f.inUse = nil
	wantQueues(0)
}

func TestRecordArrival_CountsAndDropsAfterPurge(t *testing.T) {
	f := newFixture(t)
	for i, state := range []wire.ExecutionState{wire.ExecutionClosed, wire.ExecutionPurged} {
		f.apply(wire.CloseRequest{State: state})
		if got, want := f.set.RecordArrival(queueB), state == wire.ExecutionPurged; got != want || f.set.RecordArrival(otherQueue) {
			t.Errorf("%s: got drop %t, want %t, and never for another execution", state, got, want)
		}
		if got := f.apply(wire.CloseRequest{State: state}); got.Arrived != uint64(i+1) || got.Queues != 2 {
			t.Errorf("%s: got %+v, want %d arrivals and 2 queues", state, got, i+1)
		}
	}
}

func TestTick_ExpiresTombstonesInOrder(t *testing.T) {
	f := newFixture(t)
	for execution, until := range map[string]int64{"e1": 100, "e10": 200, "forever": 0} {
		f.apply(wire.CloseRequest{Execution: execution, State: wire.ExecutionClosed, Until: until})
	}
	for _, c := range []struct {
		now  int64
		next time.Time
		left int
	}{{99, time.Unix(0, 100), 3}, {100, time.Unix(0, 200), 2}, {999, time.Time{}, 1}} {
		f.restart()
		next := f.set.Tick(time.Unix(0, c.now))
		f.commit()
		if !next.Equal(c.next) || len(f.ledger.metadata) != c.left {
			t.Errorf("%+v: got next expiry %v and %d tombstones", c, next, len(f.ledger.metadata))
		}
		f.wantClosed(queueA, c.now < 100)
	}
}

func TestApply_RefusesRequestsFromBeforeReopening(t *testing.T) {
	for name, closedFirst := range map[string]bool{"closed shard": true, "close request still on its way": false} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			if closedFirst {
				f.apply(wire.CloseRequest{State: wire.ExecutionClosed, ClosedAt: 5})
			}
			f.replies = nil
			f.stage(wire.CloseRequest{State: wire.ExecutionOpen, ClosedAt: 5, Until: 100})
			f.stage(wire.CloseRequest{State: wire.ExecutionOpen, ClosedAt: 5, Until: 100})
			if len(f.replies) != 0 {
				t.Errorf("got %d replies before the commit, want 0", len(f.replies))
			}
			f.commit()
			f.apply(wire.CloseRequest{State: wire.ExecutionOpen, ClosedAt: 8, Until: 100}) // a second closing has its own fence
			for range 2 {
				for _, closedAt := range []int64{5, 8} {
					q := wire.CloseRequest{Execution: "e1", State: wire.ExecutionPurged, ClosedAt: closedAt}
					if err := f.set.Apply(q, func(wire.CloseReply) {}); protocol.CodeOf(err) != protocol.CodeConflict || f.purged != nil {
						t.Errorf("closed at %d: got %v and purges %v, want CONFLICT and no purge", closedAt, err, f.purged)
					}
				}
				f.wantClosed(queueA, false)
				f.restart()
			}
		})
	}
}

func TestApply_AcceptsRequestsThatNoFenceCovers(t *testing.T) {
	for _, q := range []wire.CloseRequest{
		{Execution: "e1", ClosedAt: 6},
		{Execution: "e1", ClosedAt: 4}, // from a registry whose clock is behind
		{Execution: "e1"},              // from a registry of an earlier version
		{Execution: "e10", ClosedAt: 5},
	} {
		f := newFixture(t)
		f.apply(wire.CloseRequest{State: wire.ExecutionOpen, ClosedAt: 5, Until: 100})
		q.State = wire.ExecutionClosed
		f.apply(q)
		f.wantClosed("/queue/"+q.Execution+"/a", true)
	}
}

// The shard may have missed the failed reopenings, or receive their requests late.
func TestApply_FenceCoversRequestsBeforeFailedReopenings(t *testing.T) {
	f := newFixture(t)
	f.apply(wire.CloseRequest{State: wire.ExecutionOpen, ClosedAt: 5, FailedReopens: 2, Until: 100})
	f.apply(wire.CloseRequest{State: wire.ExecutionOpen, ClosedAt: 5, Until: 100})
	f.restart()
	for n := range 3 {
		q := wire.CloseRequest{Execution: "e1", State: wire.ExecutionPurged, ClosedAt: 5, FailedReopens: n}
		if err := f.set.Apply(q, func(wire.CloseReply) {}); protocol.CodeOf(err) != protocol.CodeConflict {
			t.Errorf("after %d failed reopenings: got %v, want CONFLICT", n, err)
		}
	}
	f.apply(wire.CloseRequest{State: wire.ExecutionClosed, ClosedAt: 5, FailedReopens: 3})
	f.wantClosed(queueA, true)
}

func TestTick_ExpiresFences(t *testing.T) {
	for _, restart := range []bool{false, true} {
		f := newFixture(t)
		f.apply(wire.CloseRequest{State: wire.ExecutionOpen, ClosedAt: 5, Until: 100})
		f.apply(wire.CloseRequest{Execution: "e10", State: wire.ExecutionOpen, ClosedAt: 6, Until: 200})
		if restart {
			f.restart()
		}
		next := f.set.Tick(time.Unix(0, 100))
		f.commit()
		if !next.Equal(time.Unix(0, 200)) || len(f.ledger.metadata) != 1 {
			t.Errorf("restart %t: got next expiry %v and %d fences, want 200 ns and 1", restart, next.UnixNano(), len(f.ledger.metadata))
		}
		f.apply(wire.CloseRequest{State: wire.ExecutionClosed, ClosedAt: 5})
	}
}
