package failure

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

type fixture struct {
	*shardtest.Fixture
	tracker    delivery.Tracker
	decider    Decider
	actions    Actions
	mover      Mover
	blocks     Blocks
	diversions Diversions

	requests []any
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t)}
	f.Queues.MarkRegistryLoaded()
	f.Fake.Executions.Purged = "purged"
	request := func(_, _ string, body any) error {
		f.requests = append(f.requests, body)
		return nil
	}
	f.tracker = delivery.Tracker{Clock: &f.Clock, Queues: &f.Queues, Backlog: &f.Backlog, Consumers: &f.Consumers, OnFailed: f.decider.Add}
	f.decider = Decider{Clock: &f.Clock, Log: f.Log, Queues: &f.Queues, Request: request, Targets: &f.Fake.Targets, Actions: &f.actions}
	f.mover = Mover{Clock: &f.Clock, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Targets: &f.Fake.Targets}
	f.blocks = Blocks{
		Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Request: request, Targets: &f.Fake.Targets,
	}
	f.diversions = Diversions{
		Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Mover: &f.mover,
		Targets: &f.Fake.Targets,
	}
	f.actions = Actions{
		Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Tracker: &f.tracker, Mover: &f.mover, Blocks: &f.blocks,
		Diversions: &f.diversions, Executions: &f.Fake.Executions,
	}
	f.Queues.Blocks = &f.blocks
	f.tracker.Open([16]byte{})
	f.blocks.Restore()
	f.diversions.Restore()
	return f
}

// fail delivers the deliverable messages to w, declares w lost, and requests retry decisions for
// the failed deliveries.
func (f *fixture) fail(w *workers.Worker) {
	sender := delivery.Sender{Clock: &f.Clock, Ledger: f.Ledger, Tracker: &f.tracker, Conn: &f.Fake.Conn}
	sender.Open()
	f.Dispatch(sender.Deliver)
	f.tracker.HandleWorkerLost(w)
	f.Advance(time.Second) // ends the consumer's backoff
	f.decider.Tick()
}

func (f *fixture) decide(t *testing.T, action wire.RetryAction) {
	t.Helper()
	f.decider.HandleReply(f.decider.lastRequestID, jsonMsg(t, wire.DecideReply{Items: []wire.Decision{{Action: action, Attempt: 2}}}))
}

func jsonMsg(t *testing.T, v any) *nats.Msg {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return &nats.Msg{Data: data}
}

func TestActions_ApplyWhatQueueAndBrokerSupport(t *testing.T) {
	for name, c := range map[string]struct {
		sub    wire.Subscription
		caps   driver.Capabilities
		action wire.RetryAction
		want   string
	}{
		"retry":             {wire.Subscription{Queue: "q"}, builtin.Capabilities, wire.ActionRetryAt, "retry m"},
		"FIFO retry":        {shardtest.FIFO("q", ""), builtin.Capabilities, wire.ActionRetryAt, "return m"},
		"dead letter":       {wire.Subscription{Queue: "q"}, builtin.Capabilities, wire.ActionDeadLetter, "dead-letter m"},
		"unknown action":    {wire.Subscription{Queue: "q"}, builtin.Capabilities, "future", "return m"},
		"purged execution":  {wire.Subscription{Queue: "purged"}, builtin.Capabilities, wire.ActionRetryAt, "discarded m"},
		"no retries":        {wire.Subscription{Queue: "q"}, driver.Capabilities{DeadLetters: true}, wire.ActionRetryAt, "dead-letter m"},
		"no retries or DLQ": {wire.Subscription{Queue: "q"}, driver.Capabilities{}, wire.ActionRetryAt, "discarded m"},
	} {
		f, b := newFixture(t), shardtest.NewBroker("b")
		b.Config.Capabilities = c.caps
		f.UseBroker(b)
		w, e := f.Subscribe("w", c.sub), f.NewEntry(b.Store, c.sub.Queue, 1, "m")
		f.Queues.Of(e).Add(e)
		f.fail(w)
		f.decide(t, c.action)
		shardtest.Equal(t, name, b.Store.Ops(), c.want)
		shardtest.Equal(t, name+": lost workers", f.Count(c.sub.Queue, ledger.WorkerLost), 1)
		shardtest.Equal(t, name+": deciding", f.Queues.Of(e).Deciding(), 0)
	}
}

func TestDecider_RepeatsTimedOutRequestAndIgnoresLateReply(t *testing.T) {
	f := newFixture(t)
	w := f.Subscribe("w", wire.Subscription{Queue: "q", Concurrency: 2})
	a := f.Enqueue("q", 0, "a")
	f.Enqueue("q", 0, "b")
	f.fail(w)
	f.Advance(decideTimeout)
	f.decider.Tick()
	f.decide(t, wire.ActionSettle)
	shardtest.Equal(t, "store after a late reply", f.Builtin.Ops(), "")
	shardtest.Equal(t, "limit while unavailable", f.decider.QueueLimit(), maxDecidingWhileUnavailable)
	f.Advance(minDecideBackoff)
	f.decider.Tick()
	shardtest.Equal(t, "requests", len(f.requests), 2)
	f.decide(t, wire.ActionRetryAt) // identical failures share one item
	shardtest.Equal(t, "store", f.Builtin.Ops(), "retry a, retry b")
	shardtest.Equal(t, "next attempt", f.Builtin.Metas[a].Attempt, 2)
	shardtest.Equal(t, "limit", f.decider.QueueLimit(), maxDeciding)
}

func TestDecider_AcceptsRepliesOfSlowService(t *testing.T) {
	f := newFixture(t)
	w := f.Subscribe("w", wire.Subscription{Queue: "q"})
	f.Enqueue("q", 0, "a")
	f.fail(w)
	for range 10 {
		f.Advance(3 * decideTimeout)
		f.decider.Tick()
		f.decide(t, wire.ActionRetryAt)
		f.Advance(maxDecideBackoff)
		f.decider.Tick()
	}
	shardtest.Equal(t, "store", f.Builtin.Ops(), "retry a")
}

func TestBlocks_GroupResumesWhenDeadLetterIsGone(t *testing.T) {
	f := newFixture(t)
	w, dead := f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock)), f.Enqueue("q", 1, "dead")
	f.Enqueue("q", 1, "next")
	f.fail(w)
	f.decide(t, wire.ActionDeadLetter)
	f.Queues.Of(dead).MarkFinished(dead)
	f.blocks.SetLocation(dead, false, false)

	successor := newFixture(t)
	successor.Ledger.CopyMetadata(f.Ledger)
	successor.blocks.Restore()
	successor.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
	_, _, _, blocked := successor.Queues.Lookup("q").GroupCounts()
	shardtest.Equal(t, "blocked groups after a failover", blocked, 1)

	for _, poll := range []struct {
		exists, redriven bool
		want             string
	}{{true, false, ""}, {false, true, ""}, {false, false, "next>w"}} {
		f.Advance(wire.LoadInterval)
		f.blocks.Tick()
		if poll.redriven {
			f.blocks.SetLocation(dead, false, false)
		}
		f.blocks.HandleReply(f.blocks.requestID, jsonMsg(t, wire.DLQExistsReply{Exists: []bool{poll.exists}}))
		shardtest.Equal(t, fmt.Sprintf("deliveries after %+v", poll), f.Deliveries(), poll.want)
	}
}

// noDeadLetters is a broker whose dead-letter queues are empty.
type noDeadLetters struct{ broker.Remote }

func (noDeadLetters) VisitDeadLetters(context.Context, string, driver.Visit) (driver.VisitResult, error) {
	return driver.VisitResult{}, nil
}

func TestBlocks_OutlastRedriveThatOvertakesItsHandover(t *testing.T) {
	f := newFixture(t)
	w, dead := f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock)), f.Enqueue("q", 1, "dead")
	f.Enqueue("q", 1, "next")
	f.fail(w)
	f.decide(t, wire.ActionDeadLetter)
	f.Queues.Of(dead).MarkFinished(dead)
	f.blocks.SetLocation(dead, false, true)

	redriven := f.NewEntry(f.Builtin, "q", 1, "dead")
	redriven.ID = dead.ID
	f.blocks.SetLocation(redriven, true, false)
	f.blocks.SetLocation(dead, false, false)

	f.Advance(wire.LoadInterval)
	f.blocks.Tick()
	f.blocks.HandleReply(f.blocks.requestID, jsonMsg(t, wire.DLQExistsReply{Exists: []bool{false}}))
	shardtest.Equal(t, "deliveries", f.Deliveries(), "")
}

// A spill advances a full prefetch window, so a redriven dead letter behind that window will still arrive.
func TestBlocks_WaitForRedrivenMessageDuringSpill(t *testing.T) {
	f, b := newFixture(t), shardtest.NewBroker("b")
	b.Remote = noDeadLetters{}
	f.UseBroker(b)
	f.Fake.Remote.Searched = *f.Brokers.Placement
	f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterBlock))
	dead := f.NewEntry(b.Store, "q", 1, "dead")
	q := f.Queues.Of(dead)
	f.blocks.add(q, dead)
	b.Store.Requeue(dead)
	f.blocks.SetLocation(dead, false, false)
	for range q.FifoPrefetch() {
		e := f.NewEntry(b.Store, "q", 1, "next")
		e.ID[1] = 1 // the fixture's ids repeat
		q.Add(e)
	}
	f.Fake.Remote.HasSpilled = true
	for _, poll := range []struct {
		ready int64
		want  string
	}{{1, ""}, {0, "next>w"}} {
		b.Held.Ready = poll.ready
		for range 2 {
			f.Advance(time.Duration(unexpectedAbsenceWait))
			f.blocks.Tick()
			f.RunPosted()
		}
		f.blocks.HandleReply(f.blocks.requestID, jsonMsg(t, wire.DLQExistsReply{Exists: []bool{false}}))
		shardtest.Equal(t, fmt.Sprintf("deliveries with %d ready messages on the broker", poll.ready), f.Deliveries(), poll.want)
	}
}

func TestDiversions_DeadLetterSuccessorsOfTheSameGroup(t *testing.T) {
	f := newFixture(t)
	w := f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterDivert))
	f.Enqueue("q", 1, "dead")
	next := f.Enqueue("q", 1, "next")
	f.fail(w)
	f.Enqueue("q", 2, "other")
	f.decide(t, wire.ActionDeadLetter)
	shardtest.Equal(t, "store", f.Builtin.Ops(), "dead-letter dead, dead-letter next")
	shardtest.Equal(t, "reason", f.Builtin.Metas[next].Reason, protocol.ReasonDiverted)
	shardtest.Equal(t, "deliveries", f.Deliveries(), "other>w")
}

func TestDiversions_ApplyToRemoteBacklogAfterFailover(t *testing.T) {
	f, b := newFixture(t), shardtest.NewBroker("b")
	f.UseBroker(b)
	w, first := f.Subscribe("w", shardtest.FIFO("q", protocol.DeadLetterDivert)), f.NewEntry(b.Store, "q", 1, "dead")
	q, earlier := f.Queues.Of(first), f.NewEntry(b.Store, "q", 1, "earlier")
	q.Add(first)
	f.fail(w)
	f.decide(t, wire.ActionDeadLetter)
	f.Advance(time.Second)
	later := f.NewEntry(b.Store, "q", 1, "later")
	f.diversions.Restore()
	shardtest.Equal(t, "earlier message diverted", f.diversions.ShouldDivert(q, earlier, b.Store.Message(earlier)), true)
	shardtest.Equal(t, "later message diverted", f.diversions.ShouldDivert(q, later, b.Store.Message(later)), false)
	f.diversions.Forget("q")
	f.diversions.Restore()
	shardtest.Equal(t, "records of a deleted queue", len(f.diversions.until), 0)
}

func TestActions_KeptMessageFollowsDeadLetterPolicy(t *testing.T) {
	for policy, want := range map[protocol.OnDeadLetter]string{protocol.DeadLetterContinue: "next>w", protocol.DeadLetterBlock: ""} {
		f, b := newFixture(t), shardtest.NewBroker("b")
		f.UseBroker(b)
		f.Subscribe("w", shardtest.FIFO("q", policy))
		kept, next := f.NewEntry(b.Store, "q", 1, "kept"), f.NewEntry(b.Store, "q", 1, "next")
		q := f.Queues.Of(kept)
		kept.Due = broker.DueKept
		q.MarkOutstanding(kept)
		q.Add(next)
		f.actions.PauseKept(q, kept)
		shardtest.Equal(t, "deliveries with "+string(policy), f.Deliveries(), want)
		blocked := f.Jobs.BlockedEntries(q, []*broker.Entry{kept, next}, func(e *broker.Entry) bool { return e != kept })
		shardtest.Equal(t, "the successor can be spilled with "+string(policy), len(blocked) == 1, want == "")
	}
}

func TestDiversions_ResumeOnlyIfFirstMessageWasDeadLettered(t *testing.T) {
	for decided, want := range map[bool]string{true: "dead-letter next", false: ""} {
		f := newFixture(t)
		first, next, later := f.NewEntry(f.Builtin, "q", 1, "first"), f.NewEntry(f.Builtin, "q", 1, "next"), f.NewEntry(f.Builtin, "q", 1, "later")
		q := f.Queues.Of(first)
		first.Decided = decided
		q.HoldForRecovery(next)
		q.HoldForRecovery(later)
		if err := f.Ledger.PutMetadata(divertKey(q, 1), diversion{first.Key, next.Key}.encode(), nil); err != nil {
			t.Fatal(err)
		}
		shardtest.Equal(t, "resumed", f.diversions.Resume(), true)
		shardtest.Equal(t, "store", f.Builtin.Ops(), want)
		shardtest.Equal(t, "remaining record", len(f.Ledger.Metadata(divertKey(q, 1))), 0)
	}
}

func TestMover_HoldsScheduledEntryUntilRetryServiceIsKnown(t *testing.T) {
	f := newFixture(t)
	f.Fake.Targets.AreUnknown = true
	f.mover.DeferUntilDue(f.NewEntry(f.Builtin, "q", 0, "m"))
	f.mover.Tick()
	shardtest.Equal(t, "store before", f.Builtin.Ops(), "")
	f.Fake.Targets.AreUnknown = false
	f.mover.Tick()
	shardtest.Equal(t, "store after", f.Builtin.Ops(), "retry m")
	shardtest.Equal(t, "paused entries", len(f.Backlog.PausedEntries()), 0)
}

func TestMover_HandsOverPausedEntriesInOrder(t *testing.T) {
	f := newFixture(t)
	schedule := func(body string, due int64) {
		e := f.NewEntry(f.Builtin, "q", 0, body)
		e.Due = due
		f.mover.DeferUntilDue(e)
	}
	f.Fake.Targets.AreUnknown = true
	schedule("b", 2)
	schedule("c", 2)
	schedule("a", 1)
	f.Fake.Targets.AreUnknown = false
	schedule("d", 2)
	f.mover.Tick()
	shardtest.Equal(t, "store", f.Builtin.Ops(), "retry a, retry b, retry c, retry d")
}

func TestMover_LeavesPausedRemoteEntryInPlace(t *testing.T) {
	f, b := newFixture(t), shardtest.NewBroker("b")
	f.UseBroker(b)
	f.Backlog.Pause(f.NewEntry(b.Store, "q", 0, "m"))
	f.mover.Tick()
	shardtest.Equal(t, "paused entries", len(f.Backlog.PausedEntries()), 1)
}

func TestMover_KeepsOrderOfDueEntriesBeforeFirstWorker(t *testing.T) {
	f := newFixture(t)
	e := f.NewEntry(f.Builtin, "q", 0, "m")
	e.Due = 1 // its commit took longer than its delay
	shardtest.Equal(t, "goes through the retry service", WouldOvertake(e), true)
}

func TestMover_ScheduledEntryIsNotReadyDuringCommit(t *testing.T) {
	f := newFixture(t)
	e := f.NewEntry(f.Builtin, "q", 0, "m")
	q := f.Queues.Of(e)
	q.Stored.Live = 1
	f.mover.DeferUntilDue(e)
	f.mover.Tick()
	shardtest.Equal(t, "ready", q.ReadyCount(), 0)
	shardtest.Equal(t, "scheduling before the commit", q.Scheduling, 1)
	f.mover.OnHandoverStarted(e)
	shardtest.Equal(t, "scheduling after the commit", q.Scheduling, 0)
}

func TestPausedAdmin_RepliesAfterCommit(t *testing.T) {
	for action, want := range map[string]string{shardhost.OpRelease: "return m", shardhost.OpCancel: "discarded m"} {
		f := newFixture(t)
		admin := PausedAdmin{Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Tracker: &f.tracker}
		f.Backlog.Pause(f.NewEntry(f.Builtin, "q", 0, "m"))
		f.Backlog.Pause(f.NewEntry(f.Builtin, "other", 0, "kept"))
		committed := make(chan int64, 1)
		step := shardhost.AdminBatch{}
		step.Action, step.Queue = action, "q"
		shardtest.Equal(t, "error", admin.Apply(&step, func(n int64) { committed <- n }), nil)
		shardtest.Equal(t, "replies before the commit", len(committed), 0)
		f.Ledger.Commit()
		shardtest.Equal(t, "affected messages", <-committed, 1)
		shardtest.Equal(t, "store", f.Builtin.Ops(), want)
	}
}

func TestPausedAdmin_KeepsToSnapshot(t *testing.T) {
	f := newFixture(t)
	admin := PausedAdmin{Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Tracker: &f.tracker}
	f.Backlog.Pause(f.NewEntry(f.Builtin, "q", 0, "a"))
	running := f.NewEntry(f.Builtin, "q", 0, "running")
	f.Backlog.Pause(f.NewEntry(f.Builtin, "q", 0, "b"))
	step := shardhost.AdminBatch{Action: shardhost.OpCancel, Queue: "q"}
	counted, err := admin.Count(&step)
	shardtest.Equal(t, "error of the count", err, nil)
	shardtest.Equal(t, "counted messages", counted.Count, 2)
	f.Backlog.Pause(running)
	f.Backlog.Pause(f.NewEntry(f.Builtin, "q", 0, "later"))
	step.Snapshot = counted.Snapshot
	shardtest.Equal(t, "error", admin.Apply(&step, func(int64) {}), nil)
	var kept []string
	for _, e := range f.Backlog.PausedIn("q") {
		kept = append(kept, string(f.Builtin.Message(e).Body))
	}
	slices.Sort(kept)
	shardtest.Equal(t, "kept messages", strings.Join(kept, " "), "later running")
}
