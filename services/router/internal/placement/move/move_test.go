package move

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/placement/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const name = "/queue/e/r"

// fixture is a shard whose queue has its backlog in the ledger and is routed to the broker "to".
type fixture struct {
	*shardtest.Fixture
	mover    Mover
	segments migrate.Segments
	to       *shardtest.Broker

	written []string // the bodies that the target has confirmed, with "|" after each commit that follows a write
	imports []broker.Import
	dlqErr  error
	loop    sync.Mutex    // held during Exec
	closed  chan struct{} // the result of Done
}

type fakeLedger struct {
	*shardtest.Ledger
	f *fixture
}

func (l fakeLedger) Load(entries ...*ledger.Entry) {
	for _, e := range entries {
		l.f.mover.Reader.Loaded(e, l.f.Builtin.Message(e), broker.Meta{Queue: name, Attempt: e.Attempt}, nil)
	}
}

func newFixture(t *testing.T, sub wire.Subscription) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t), to: shardtest.NewBroker("to"), closed: make(chan struct{})}
	f.UseBroker(f.to)
	f.segments = migrate.Segments{Log: f.Log, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, OnCommitted: func() {}}
	f.Queues.Segments = &f.segments
	f.segments.Restore()
	f.mover = Mover{
		Exports: shardtest.Items{},
		Reader:  new(shardhost.Reader), Clock: &f.Clock, Ledger: fakeLedger{f.Ledger, f}, Stores: &f.Stores, Queues: &f.Queues,
		Backlog: &f.Backlog, Segments: &f.segments, Handle: f, Inspector: f, Shard: &f.Fake.Shard, Executions: &f.Fake.Executions,
		Accounts: &f.Fake.Accounts, Admission: &f.Fake.Admission, Blocks: &f.Fake.Blocks,
	}
	f.to.Store.OnImport = f.confirm
	f.Subscribe("w", sub)
	f.Queues.MarkRegistryLoaded()
	return f
}

func (f *fixture) Exec(_ context.Context, run func()) error {
	f.loop.Lock()
	defer f.loop.Unlock()
	f.Ledger.Commit()
	run()
	return nil
}

func (f *fixture) Commit(_ context.Context, run func() error) error {
	f.written = append(f.written, "|")
	return run()
}

func (f *fixture) Done() <-chan struct{} { return f.closed }

func (*fixture) HoldsLease() bool { return true }

func (f *fixture) StoreDeadLetter(context.Context, *driver.StoredMessage) (bool, error) {
	return false, f.dlqErr
}

func (*fixture) ListQueues(wire.QueuesRequest) []wire.QueueInfo {
	return []wire.QueueInfo{{Queue: name}}
}

func (f *fixture) confirm(i broker.Import) error {
	f.written, f.imports = append(f.written, string(i.Message.Body)), append(f.imports, i)
	f.to.Held.Ready++
	i.Done(nil)
	return nil
}

// enqueue adds messages whose first letters are their groups.
func (f *fixture) enqueue(bodies ...string) (all []*broker.Entry) {
	for _, body := range bodies {
		all = append(all, f.Enqueue(name, uint64(body[0]), body))
	}
	return all
}

func (f *fixture) step(t *testing.T, limit int) (shardhost.MoveResult, error) {
	t.Helper()
	return f.mover.Step(t.Context(), shardhost.MoveStep{Pattern: "/queue/**", To: "to", Task: "t", Limit: limit})
}

func (f *fixture) wantStep(t *testing.T, limit int, count, kept int64, done bool) {
	t.Helper()
	if r, err := f.step(t, limit); err != nil || r.Count != count || r.Kept != kept || r.Done != done {
		t.Fatalf("got %+v and %v, want count %d, kept %d and done %t", r, err, count, kept, done)
	}
}

func TestCount_RefusesInvalidTargets(t *testing.T) {
	f := newFixture(t, wire.Subscription{Queue: name})
	code := func(pattern, to string) protocol.Code {
		_, err := f.mover.Count(t.Context(), shardhost.MoveStep{Pattern: pattern, To: to})
		return protocol.CodeOf(err)
	}
	shardtest.Equal(t, "invalid pattern", code("queue", "to"), protocol.CodeInvalidArgs)
	shardtest.Equal(t, "unknown broker", code("/**", "other"), protocol.CodeNotFound)
	shardtest.Equal(t, "other route", code("/**", "builtin"), protocol.CodeConflict)
	f.Stores.Active("to").Caps.TopicsOnly = true
	shardtest.Equal(t, "broker without storage", code("/**", "to"), protocol.CodeUnsupported)
}

func TestStep_WritesOneMessagePerFIFOGroupAndBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, shardtest.FIFO(name, ""))
		f.enqueue("a1", "a2", "b1", "a3", "b2")[0].Attempt = 3
		f.wantStep(t, 100, 5, 0, true)
		shardtest.Equal(t, "writes", strings.Join(f.written, " "), "a1 b1 | a2 b2 | a3 |")
		shardtest.Equal(t, "attempt", f.imports[0].Meta.Attempt, 3)
		shardtest.Equal(t, "sent minus received", f.Count(name, ledger.HandoversSent)-f.Count(name, ledger.HandoversReceived), 0)
	})
}

func TestStep_KeepsFIFOOrderWhenInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, shardtest.FIFO(name, ""))
		q := f.Queues.Of(f.enqueue("a1", "a2", "a3")[0])
		f.wantStep(t, 1, 1, 0, false)
		shardtest.Equal(t, "deliveries while the first message is on the target", f.Deliveries(), "")
		f.wantStep(t, 1, 1, 0, false)

		f.segments.BeforePublish(name)
		shardtest.Equal(t, "the publish waits for a commit", f.segments.HasUncommitted(), true)
		shardtest.Equal(t, "the publish follows the moved messages", f.segments.PublishTag(q) > f.imports[1].Segment, true)
		f.wantStep(t, 100, 0, 1, true)
		shardtest.Equal(t, "writes", strings.Join(f.written, " "), "a1 | a2 |")
	})
}

func TestStep_KeepsBacklogWithBlockedGroupInLedger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, shardtest.FIFO(name, protocol.DeadLetterBlock))
		f.enqueue("a2", "b1")
		f.Fake.Blocks.IsBlocked = true
		f.wantStep(t, 100, 0, 2, true)
		shardtest.Equal(t, "writes", len(f.imports), 0)
	})
}

func TestStep_WaitsForRunningHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, shardtest.FIFO(name, ""))
		running := f.enqueue("a1", "a2", "b1")[0]
		q := f.Queues.Of(running)
		f.Backlog.Unlink(running)
		q.MarkOutstanding(running)
		running.OwnerTag = uint8(queue.StateRecovering)
		f.wantStep(t, 100, 1, 0, false)
		_, err := f.step(t, 100)
		shardtest.Equal(t, "code", protocol.CodeOf(err), protocol.CodeUnavailable)
		f.Fake.Shard.Returned(running)
		f.wantStep(t, 100, 2, 0, true)
		shardtest.Equal(t, "writes", strings.Join(f.written, " "), "b1 | a1 | a2 |")
	})
}

func TestStep_LeavesUnconfirmedMessagesInSource(t *testing.T) {
	for failure, c := range map[string]struct {
		onImport func(i broker.Import) error
		want     protocol.Code
	}{
		"too large": {func(broker.Import) error { return protocol.Errorf(protocol.CodePayloadTooLarge, "too large") }, protocol.CodePayloadTooLarge},
		"rejected":  {func(i broker.Import) error { i.Done(protocol.Errorf(protocol.CodeUnavailable, "full")); return nil }, protocol.CodeUnavailable},
		"silent":    {func(broker.Import) error { return nil }, protocol.CodeUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, wire.Subscription{Queue: name, Concurrency: 10})
			f.enqueue("a", "b")
			f.to.Store.OnImport = c.onImport
			_, err := f.step(t, 100)
			shardtest.Equal(t, failure+": code", protocol.CodeOf(err), c.want)
			shardtest.Equal(t, failure+": operations on the source", f.Builtin.Ops(), "")
			shardtest.Equal(t, failure+": deliveries", f.Deliveries(), "a>w b>w")
		})
	}
}

func TestStep_BacksOffWhileTargetDoesNotConfirm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, shardtest.FIFO(name, ""))
		f.enqueue("a1")
		f.to.Store.OnImport = func(broker.Import) error { return nil }
		start := time.Now()
		for range 4 {
			_, err := f.step(t, 100)
			shardtest.Equal(t, "reports the cause", err != nil && strings.Contains(err.Error(), "has not confirmed"), true)
			f.Advance(maxBackoff / 4)
			f.mover.Tick()
		}
		shardtest.Equal(t, "time for which the queue was held", time.Since(start).Truncate(time.Second), confirmTimeout)
		f.to.Store.OnImport = f.confirm
		f.wantStep(t, 100, 1, 0, true)
	})
}

func TestImportDeadLetters_CountsRepetitionOnce(t *testing.T) {
	f := newFixture(t, wire.Subscription{Queue: name})
	r := shardhost.DLQMoveRequest{Queue: name, To: "to", Refs: []string{"ref"}}
	r.DeadLetters = [][]byte{shardhost.EncodeDeadLetter(&broker.Message{ID: protocol.MessageID{1}}, &broker.Meta{Queue: name, Attempt: 3})}
	for range 2 {
		if reply, err := f.mover.ImportDeadLetters(t.Context(), r); err != nil || !reply.Stored {
			t.Fatalf("got %+v and %v, want the dead letter to be stored", reply, err)
		}
	}
	shardtest.Equal(t, "received", f.Count(name, ledger.HandoversReceived), 1)
	shardtest.Equal(t, "discarded", f.Count(name, ledger.Discarded), 0)
	shardtest.Equal(t, "the repetition is a duplicate", f.imports[0].Dead && f.imports[0].Copy == f.imports[1].Copy, true)
}

// The cancellation of an execution deletes its queues, even while a slow broker has not confirmed an import.
func TestImportDeadLetters_CountsDiscardIfQueueWasDeleted(t *testing.T) {
	f := newFixture(t, wire.Subscription{Queue: name})
	f.to.Store.OnImport = func(i broker.Import) error {
		f.to.Store.DeleteQueue(name)
		return f.confirm(i)
	}
	r := shardhost.DLQMoveRequest{Queue: name, To: "to", Refs: []string{"ref"}}
	r.DeadLetters = [][]byte{shardhost.EncodeDeadLetter(&broker.Message{ID: protocol.MessageID{1}}, &broker.Meta{Queue: name})}
	if reply, err := f.mover.ImportDeadLetters(t.Context(), r); err != nil || !reply.Stored {
		t.Fatalf("got %+v and %v, want the dlq service to give up the dead letter", reply, err)
	}
	shardtest.Equal(t, "received", f.Count(name, ledger.HandoversReceived), 1)
	shardtest.Equal(t, "discarded", f.Count(name, ledger.Discarded), 1)
}

// lateLedger reports loads on another goroutine, as the shard does after the request has returned.
type lateLedger struct {
	fakeLedger
	shard *sync.Mutex
}

func (l lateLedger) Load(entries ...*ledger.Entry) {
	go func() {
		l.shard.Lock()
		defer l.shard.Unlock()
		l.fakeLedger.Load(entries...)
	}()
}

// The race detector fails this test if a step reads a batch that the shard is still writing.
func TestStep_DoesNotRaceWithLoads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, shardtest.FIFO(name, ""))
		f.enqueue("a1", "a2")
		f.mover.Ledger = lateLedger{fakeLedger{f.Ledger, f}, &f.loop}
		f.wantStep(t, 100, 2, 0, true)
	})
}

func TestStep_WaitsUntilWorkersAreLoaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, wire.Subscription{Queue: "/queue/e/other"})
		f.enqueue("a", "b")
		f.to.Store.Declared[name], f.to.Held.Ready, f.Queues.RegistryLoaded = true, 1, false
		_, err := f.step(t, 100)
		shardtest.Equal(t, "code", protocol.CodeOf(err), protocol.CodeUnavailable)
		f.Subscribe("late", wire.Subscription{Queue: name})
		f.Queues.MarkRegistryLoaded()
		f.wantStep(t, 100, 2, 0, true)
	})
}

type slowAccounts struct{ shardtest.Accounts }

func (*slowAccounts) HasPendingShortfall(string) bool {
	<-time.After(2 * idleTimeout)
	return false
}

func TestStep_UsesResultOfSlowTargetQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, shardtest.FIFO(name, ""))
		f.enqueue("a1")
		f.mover.Accounts = new(slowAccounts)
		f.wantStep(t, 1, 1, 0, false)
	})
}

// oneDeadLetter is a broker that has one dead letter and never removes it.
type oneDeadLetter struct{ broker.Remote }

func (oneDeadLetter) VisitDeadLetters(_ context.Context, _ string, v driver.Visit) (driver.VisitResult, error) {
	v.Decide(&driver.StoredMessage{Message: &broker.Message{ID: protocol.MessageID{1}}})
	return driver.VisitResult{More: true}, nil
}

// failToMoveDeadLetter runs a step from the broker "to" to the builtin broker, in which the dlq service
// returns an error with the given code.
func failToMoveDeadLetter(t *testing.T, code protocol.Code) *fixture {
	t.Helper()
	f := newFixture(t, wire.Subscription{Queue: name})
	f.Stores.Placement = f.Placement(builtin.Name, f.to)
	f.to.Remote, f.to.Held.Dead, f.to.Store.Declared[name] = oneDeadLetter{}, 1, true
	f.dlqErr = protocol.Errorf(code, "failed")
	r, err := f.mover.Step(t.Context(), shardhost.MoveStep{Pattern: "/queue/**", To: builtin.Name, Task: "t", Limit: 100})
	if err != nil || r.Done || len(r.Next.Finished) != 1 {
		t.Fatalf("got %+v and %v, want a step that finishes only the ready messages", r, err)
	}
	return f
}

func TestStep_ReleasesEmptiedSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := failToMoveDeadLetter(t, protocol.CodeUnavailable)
		shardtest.Equal(t, "the source is reserved for the move", f.Stores.Active("to").IsMoving(name), false)
	})
}

// deletedDuringVisit is a oneDeadLetter whose queue the shard deletes before the visit reports the dead letter.
type deletedDuringVisit struct {
	oneDeadLetter
	store *shardtest.Store
}

func (d deletedDuringVisit) VisitDeadLetters(ctx context.Context, name string, v driver.Visit) (driver.VisitResult, error) {
	d.store.DeleteQueue(name)
	return d.oneDeadLetter.VisitDeadLetters(ctx, name, v)
}

func TestStep_CountsNoHandoverFromDeletedQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, wire.Subscription{Queue: name})
		f.Stores.Placement = f.Placement(builtin.Name, f.to)
		f.to.Remote, f.to.Held.Dead, f.to.Store.Declared[name] = deletedDuringVisit{store: f.to.Store}, 1, true
		if _, err := f.mover.Step(t.Context(), shardhost.MoveStep{Pattern: "/queue/**", To: builtin.Name, Task: "t", Limit: 100}); err != nil {
			t.Fatal(err)
		}
		shardtest.Equal(t, "sent", f.Count(name, ledger.HandoversSent), 0)
	})
}

func TestStep_CancelsHandoverOfRefusedDeadLetter(t *testing.T) {
	for code, want := range map[protocol.Code]uint64{protocol.CodePayloadTooLarge: 0, protocol.CodeTimeout: 1} {
		synctest.Test(t, func(t *testing.T) {
			f := failToMoveDeadLetter(t, code)
			sent := f.Count(name, ledger.HandoversSent)
			shardtest.Equal(t, string(code)+": sent minus received", sent-f.Count(name, ledger.HandoversReceived), want)
			shardtest.Equal(t, string(code)+": sent to the dlq service", sent-f.Count(name, ledger.Moved), want)
		})
	}
}

func TestStep_KeepsMessagesWithUniqueKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, wire.Subscription{Queue: name})
		f.enqueue("a", "b", "c")[1].Unique = true
		f.wantStep(t, 100, 2, 1, true)

		f = newFixture(t, shardtest.FIFO(name, ""))
		f.enqueue("a1", "a2")[0].Unique = true
		f.wantStep(t, 100, 0, 2, true)
	})
}

// hungRelease is a broker that never finishes an operation on its delayed messages.
type hungRelease struct{ broker.Remote }

func (hungRelease) ApplyDelayedOp(ctx context.Context, _ string, _ []int64, _ driver.AdminOp) (int64, error) {
	<-ctx.Done()
	return 0, ctx.Err()
}

// timeStepUntilClose runs a step whose request expires after one second and whose shard closes after closeAfter. It
// returns the duration of the step.
func (f *fixture) timeStepUntilClose(t *testing.T, to string, closeAfter time.Duration) time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	defer time.AfterFunc(closeAfter, func() { close(f.closed) }).Stop()
	start := time.Now()
	f.mover.Step(ctx, shardhost.MoveStep{Pattern: "/queue/**", To: to, Task: "t", Limit: 100})
	return time.Since(start).Truncate(time.Second)
}

func TestStep_EndsReleaseOfDelayedMessagesWhenShardCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, wire.Subscription{Queue: name})
		f.Stores.Placement = f.Placement(builtin.Name, f.to)
		f.to.Remote, f.to.Held.Delayed, f.to.Store.Declared[name] = hungRelease{}, 1, true
		shardtest.Equal(t, "duration of the step", f.timeStepUntilClose(t, builtin.Name, 5*time.Second), 5*time.Second)
	})
}

func TestStep_StopsWaitingForConfirmationsWhenShardCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, wire.Subscription{Queue: name})
		f.enqueue("a")
		f.to.Store.OnImport = func(broker.Import) error { return nil }
		shardtest.Equal(t, "duration of the step", f.timeStepUntilClose(t, "to", 5*time.Second), 5*time.Second)
	})
}
