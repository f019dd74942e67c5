package topic

import (
	"fmt"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

var (
	observer = shardtest.Observer
	listener = shardtest.Listener
)

// newBindings restores the bindings in f's ledger and connects them to f's consumers.
func newBindings(f *shardtest.Fixture) *Bindings {
	b := &Bindings{
		Clock: &f.Clock, Log: f.Log, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Tracker: &f.Fake.Tracker,
		Shard: &f.Fake.Shard, Workers: registry{}, Presence: registry{},
	}
	f.Consumers.Listener = b
	b.Restore()
	return b
}

// registry is a view of the workers that is always current.
type registry struct{ reconnected int64 }

func (registry) RefreshedSince(int64) bool { return true }
func (r registry) LastReset() int64        { return r.reconnected }

func TestBindings_ObserverReceivesUntilRetentionEnds(t *testing.T) {
	f := shardtest.New(t)
	b, sub := newBindings(f), wire.Subscription{Queue: observer, Naming: wire.NamingFunction}
	f.Consumers.Sync(f.Subscribe("w", sub), "", nil)
	f.Advance(f.Settings.SubscriberRetention() - 1)
	b.Tick()
	shardtest.Equal(t, "receives just before the end", b.Lookup("t") != nil, true)
	f.Advance(1)
	b.Tick()
	shardtest.Equal(t, "receives at the end", b.Lookup("t") != nil, false)
	b.RecordPublish("t")
	f.Subscribe("w", sub)
	b.RecordPublish("t")
	b.Tick()
	shardtest.Equal(t, "receives after resubscribing", b.Lookup("t") != nil, true)
	shardtest.Equal(t, "missed", f.Count(observer, ledger.Missed), 1)
}

func TestBindings_DepartedListenerIsDiscardedAndDeleted(t *testing.T) {
	f := shardtest.New(t)
	b := newBindings(f)
	w := f.Subscribe("w", wire.Subscription{Queue: listener})
	q := f.Queues.Of(f.Enqueue(listener, 0, "m"))
	shardtest.Equal(t, "defunct while connected", b.IsDefunct(q), false)
	f.Consumers.Sync(w, "", nil)
	shardtest.Equal(t, "store", f.Builtin.Ops(), "discarded m")
	b.Tick()
	shardtest.Equal(t, "exists before the delay", f.Queues.Owns(q), true)
	f.Advance(time.Duration(queueDeleteDelay))
	b.Tick()
	shardtest.Equal(t, "exists after the delay", f.Queues.Owns(q), false)
	shardtest.Equal(t, "remaining state", len(b.byQueue)+len(b.byTopic)+len(b.deleteScheduled), 0)
}

func TestBindings_RestoredListenerGetsTimeToReconnect(t *testing.T) {
	old, f := shardtest.New(t), shardtest.New(t)
	newBindings(old)
	old.Subscribe("w", wire.Subscription{Queue: listener})
	f.Ledger.CopyMetadata(old.Ledger)
	b := newBindings(f)
	b.Tick()
	shardtest.Equal(t, "receives after the failover", b.Lookup("t") != nil, true)
	f.Advance(time.Duration(workers.Timeout))
	b.Tick()
	shardtest.Equal(t, "receives after the timeout", b.Lookup("t") != nil, false)
}

func TestBindings_DeleteRefusesActiveObserver(t *testing.T) {
	f := shardtest.New(t)
	b := newBindings(f)
	w := f.Subscribe("w", wire.Subscription{Queue: observer})
	q := f.Queues.Of(f.Enqueue(observer, 0, "m"))
	_, err := b.DeleteObserverQueue(observer)
	shardtest.Equal(t, "error with a consumer", protocol.CodeOf(err), protocol.CodeConflict)
	f.Consumers.Sync(w, "", nil)
	reply, err := b.DeleteObserverQueue(observer)
	shardtest.Equal(t, "error without a consumer", err, nil)
	shardtest.Equal(t, "discarded", reply.Discarded, 1)
	shardtest.Equal(t, "defunct", b.IsDefunct(q), true)
	f.Subscribe("w", wire.Subscription{Queue: observer})
	shardtest.Equal(t, "defunct after resubscribing", b.IsDefunct(q), false)
}

func TestWaiters_WaitForCommitAndBroker(t *testing.T) {
	f, remote := shardtest.New(t), shardtest.NewBroker("b")
	f.UseBroker(remote)
	b := newBindings(f)
	f.Subscribe("w", wire.Subscription{Queue: observer})
	var done []string
	b.Waiters.AfterBound(map[string]bool{observer: true}, func(error) { done = append(done, "own") })
	b.Waiters.AfterBound(nil, func(error) { done = append(done, "other") })
	shardtest.Equal(t, "completed before the commit", len(done), 0)
	f.Ledger.Commit()
	shardtest.Equal(t, "completed after the commit", fmt.Sprint(done), "[other]")
	remote.Store.Binds[0]()
	shardtest.Equal(t, "completed after the bind", fmt.Sprint(done), "[other own]")
}

func TestOrphans_DiscardNewAndDeadLetterRedrivenMessages(t *testing.T) {
	f := shardtest.New(t)
	b := newBindings(f)
	f.Fake.Targets.AreUnknown = true
	orphans := Orphans{
		Clock: &f.Clock, Stores: &f.Stores, Queues: &f.Queues, Bindings: b, Targets: &f.Fake.Targets, Tracker: &f.Fake.Tracker,
		Mover: &f.Fake.Mover,
	}
	fresh, redriven := f.NewEntry(f.Builtin, listener, 0, "new"), f.NewEntry(f.Builtin, listener, 0, "redriven")
	redriven.Generation = 1
	orphans.Add(fresh, f.Queues.Of(fresh))
	orphans.Add(redriven, f.Queues.Of(redriven))
	shardtest.Equal(t, "store without a DLQ", f.Builtin.Ops(), "discarded new")
	f.Fake.Targets.AreUnknown = false
	orphans.Tick()
	shardtest.Equal(t, "store with a DLQ", f.Builtin.Ops(), "dead-letter redriven")
}

func TestBindings_ObserverGetsGracePeriodAfterNATSOutage(t *testing.T) {
	f := shardtest.New(t)
	b := newBindings(f)
	f.Consumers.Sync(f.Subscribe("w", wire.Subscription{Queue: observer, Naming: wire.NamingFunction}), "", nil)
	f.Advance(f.Settings.SubscriberRetention()) // the retention expires during the outage
	b.Presence = registry{reconnected: f.Clock.Now}
	f.Advance(f.Settings.ObserverGrace() - 1)
	b.Tick()
	shardtest.Equal(t, "receives just before the grace period ends", b.Lookup("t") != nil, true)
	f.Advance(1)
	b.Tick()
	shardtest.Equal(t, "receives after the grace period", b.Lookup("t") != nil, false)
}
