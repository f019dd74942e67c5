package staging

import (
	"slices"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const name = "/queue/e/r"

var key = message.UniqueKey{Key: "k"}

type keysFixture struct {
	*shardtest.Fixture
	index   UniqueKeys
	queue   *queue.Queue
	expirer delivery.Expirer
}

func newKeysFixture(t *testing.T, sub wire.Subscription) *keysFixture {
	t.Helper()
	f := &keysFixture{Fixture: shardtest.New(t)}
	f.expirer = delivery.Expirer{Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Tracker: new(delivery.Tracker)}
	f.index = UniqueKeys{
		Blocks: &f.Fake.Blocks, Ledger: keyedLedger{f.Ledger}, Expirer: &f.expirer, Queues: &f.Queues, Backlog: &f.Backlog, Discard: f.discard,
		Mover: &f.Fake.Mover,
	}
	f.index.Open()
	f.Subscribe("w", sub)
	f.queue = f.Queues.GetOrCreate(name)
	return f
}

// awaitingShard reports the entries that await a key as outstanding.
type awaitingShard struct {
	*shardtest.Shard
	index *UniqueKeys
}

func (s awaitingShard) OutstandingEntries(q *queue.Queue) []*broker.Entry { return s.index.Awaiting(q) }

// keyedLedger reports the same unique key for every entry.
type keyedLedger struct{ *shardtest.Ledger }

func (keyedLedger) Meta(*ledger.Entry) (meta message.Meta) {
	meta.SetUniqueKey(key)
	return meta
}

func (f *keysFixture) discard(e *broker.Entry) bool {
	if queue.StateOf(e) == queue.StateSettled {
		return false
	}
	f.Backlog.Unlink(e)
	f.Backlog.Settle(e, f.queue, ledger.Discarded)
	return true
}

// store commits a message with the key. The message has not joined its queue.
func (f *keysFixture) store(group uint64, body string) *broker.Entry {
	e := f.NewEntry(f.Builtin, name, group, body)
	e.Unique = true
	f.commit(ledger.KindAccept, e)
	return e
}

// restoreExpiring stores a message that expires in a second, and holds it for recovery.
func (f *keysFixture) restoreExpiring(body string) *broker.Entry {
	e := f.store(0, body)
	f.Builtin.Messages[e].SetExpiry(time.Unix(0, f.Clock.Wall).Add(time.Second))
	f.queue.HoldForRecovery(e)
	return e
}

func (f *keysFixture) commit(kind ledger.Kind, e *broker.Entry) {
	f.index.Committed(&ledger.Commit{Kind: kind, Entries: []*broker.Entry{e}})
}

func (f *keysFixture) holder() protocol.MessageID {
	id, _ := f.index.Holder(name, key)
	return id
}

func (f *keysFixture) deliveries() string {
	f.index.Tick()
	return f.Deliveries()
}

func (f *keysFixture) start(e *broker.Entry) {
	f.queue.MarkOutstanding(e)
	queue.MarkInFlight(e, nil)
}

func TestHolder_FollowsMessageAndLeavesNoState(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name})
	first := f.store(0, "1")
	shardtest.Equal(t, "stored", f.holder(), first.ID)
	queue.MarkSettled(first)
	shardtest.Equal(t, "settled", f.holder(), protocol.MessageID{})
	f.index.Reserve(name, key, protocol.MessageID{2})
	f.commit(ledger.KindSettle, first)
	shardtest.Equal(t, "reserved", f.holder(), protocol.MessageID{2})
	f.commit(ledger.KindDecide, f.store(0, "2"))
	f.index.Tick()
	shardtest.Equal(t, "size", len(f.index.byKey)+len(f.index.byEntry)+len(f.index.contested), 0)
}

func TestUniqueKeys_DiscardsReplacedMessages(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name, Concurrency: 5})
	delayed := f.store(0, "1")
	delayed.Due = f.Clock.Wall + int64(time.Hour)
	f.Backlog.Pause(delayed)
	shardtest.Equal(t, "delayed", f.queue.Delayed, 1)
	f.queue.Add(f.store(0, "2"))
	f.queue.Add(f.store(0, "3"))
	shardtest.Equal(t, "deliveries", f.deliveries(), "3>w")
	shardtest.Equal(t, "operations", f.Builtin.Ops(), "discarded 1, discarded 2")
	shardtest.Equal(t, "replaced", f.Count(name, ledger.Replaced), 2)
	shardtest.Equal(t, "delayed", f.queue.Delayed, 0)
}

func TestUniqueKeys_SuccessorKeepsFIFOPositionWhileItWaits(t *testing.T) {
	f := newKeysFixture(t, shardtest.FIFO(name, ""))
	running := f.store(1, "1")
	f.start(running)
	f.queue.Add(f.store(2, "2"))
	f.Enqueue(name, 2, "later")
	shardtest.Equal(t, "deliveries while the first one runs", f.deliveries(), "")
	shardtest.Equal(t, "not stalled", f.queue.Waiting(func(*broker.Entry) bool { return false }).Busy, 2)
	queue.MarkReady(running) // its worker was lost
	f.queue.Add(running)
	shardtest.Equal(t, "deliveries", f.deliveries(), "2>w")
}

func TestUniqueKeys_RunningMessageRegainsKeyOfCancelledSuccessor(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name})
	running := f.store(0, "1")
	f.start(running)
	successor := f.store(0, "2")
	f.queue.Add(successor)
	f.index.Tick()
	f.discard(successor)
	f.commit(ledger.KindSettle, successor)
	shardtest.Equal(t, "holder", f.holder(), running.ID)
	queue.MarkReady(running)
	f.queue.Add(running)
	shardtest.Equal(t, "deliveries", f.deliveries(), "1>w")
}

func TestUniqueKeys_WaitsForRecovery(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name, Concurrency: 5})
	f.queue.HoldForRecovery(f.store(0, "1"))
	f.queue.Add(f.store(0, "2"))
	shardtest.Equal(t, "deliveries while the first one may be running", f.deliveries(), "")
	f.queue.FinishRecovery()
	shardtest.Equal(t, "deliveries", f.deliveries(), "2>w")
}

// A crash has lost the removal of the first message, and a worker reports that it has finished the second.
func TestUniqueKeys_DiscardsStaleMessageAfterCrash(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name})
	f.queue.HoldForRecovery(f.store(0, "1"))
	finished := f.store(0, "2")
	f.Backlog.Settle(finished, f.queue, ledger.Acknowledged)
	shardtest.Equal(t, "holder", f.holder(), protocol.MessageID{})
	f.commit(ledger.KindSettle, finished)
	f.queue.FinishRecovery()
	shardtest.Equal(t, "deliveries", f.deliveries(), "")
}

func TestUniqueKeys_DiscardsRecoveringMessageOnceANewerOneRuns(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name})
	f.queue.HoldForRecovery(f.store(0, "1"))
	f.start(f.store(0, "2"))
	f.queue.Add(f.store(0, "3"))
	shardtest.Equal(t, "deliveries", f.deliveries(), "")
	shardtest.Equal(t, "operations", f.Builtin.Ops(), "discarded 1")
}

// Expiry and purging settle the successor in the same way as a cancellation.
func TestUniqueKeys_RecoveringMessageSurvivesReleaseAndCancellationOfSuccessor(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name})
	recovering := f.store(0, "1")
	f.queue.HoldForRecovery(recovering)
	successor, tracker := f.store(0, "2"), delivery.Tracker{Queues: &f.Queues}
	tracker.HoldUntilRecorded(successor)
	f.index.Tick()
	shardtest.Equal(t, "state after the release", queue.StateOf(recovering), queue.StateRecovering)
	tracker.Free(successor)
	f.queue.Add(successor)
	f.discard(successor)
	shardtest.Equal(t, "holder after the cancellation", f.holder(), recovering.ID)
	f.commit(ledger.KindSettle, successor)
	f.queue.FinishRecovery()
	shardtest.Equal(t, "deliveries", f.deliveries(), "1>w")
}

func TestSuccessors_IncludeMessageThatAwaitsKey(t *testing.T) {
	f := newKeysFixture(t, shardtest.FIFO(name, protocol.DeadLetterDivert))
	running := f.store(1, "1")
	f.start(running)
	successor, later := f.store(1, "2"), f.NewEntry(f.Builtin, name, 1, "3")
	f.queue.Add(successor)
	f.queue.Add(later)
	f.index.Tick()
	if got, want := f.queue.Successors(running), []*broker.Entry{successor, later}; !slices.Equal(got, want) {
		t.Errorf("got the successors %v, want %v", got, want)
	}
}

// After a failover, a shard may learn only from a worker's subscription that a queue is FIFO.
func TestAwaiting_KeepsPositionWhenQueueBecomesFIFO(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name})
	f.Queues.Shard = awaitingShard{&f.Fake.Shard, &f.index}
	f.start(f.store(1, "1"))
	f.queue.Add(f.store(2, "2"))
	f.Enqueue(name, 2, "later")
	f.index.Tick()
	f.Subscribe("fifo", shardtest.FIFO(name, ""))
	shardtest.Equal(t, "deliveries", f.deliveries(), "")
}

func TestHolder_IgnoresExpiredMessageDuringRecovery(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name, Concurrency: 5})
	expired := f.restoreExpiring("1")
	shardtest.Equal(t, "holder before the expiry", f.holder(), expired.ID)
	f.Advance(time.Second)
	shardtest.Equal(t, "holder after the expiry", f.holder(), protocol.MessageID{})
	next := f.store(0, "2")
	f.queue.Add(next)
	shardtest.Equal(t, "next holder", f.holder(), next.ID)
	shardtest.Equal(t, "deliveries while the first one may be running", f.deliveries(), "")
	f.queue.FinishRecovery()
	shardtest.Equal(t, "deliveries", f.deliveries(), "2>w")
	shardtest.Equal(t, "expired", f.Count(name, ledger.ExpiredUnstarted), 1)
	shardtest.Equal(t, "replaced", f.Count(name, ledger.Replaced), 0)
}

func TestHolder_StartedMessageKeepsKeyAfterExpiry(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{Queue: name})
	e := f.restoreExpiring("1")
	f.Advance(time.Second)
	f.queue.RemoveRecovering(e)
	f.start(e)
	shardtest.Equal(t, "holder during the first attempt", f.holder(), e.ID)
	e.Attempt = 2
	queue.MarkReady(e)
	shardtest.Equal(t, "holder before the retry", f.holder(), e.ID)
}

func TestAdd_RedrivenMessageNeverReplacesHolder(t *testing.T) {
	f := newKeysFixture(t, wire.Subscription{})
	holder, redriven := f.store(0, "new"), f.NewEntry(f.Builtin, name, 0, "old")
	redriven.Unique, redriven.Generation = true, 1
	f.commit(ledger.KindAccept, redriven)
	f.queue.Add(holder)
	f.queue.Add(redriven)
	f.index.Tick()
	shardtest.Equal(t, "refused", f.Fake.Mover.Refused, redriven)
	shardtest.Equal(t, "holder", f.holder(), holder.ID)
}
