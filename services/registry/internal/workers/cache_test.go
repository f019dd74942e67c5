package workers

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/registrytest"
)

// record returns a worker's record with one topic subscription for each queue.
func record(id string, revision uint64, queues ...string) *workerDoc {
	doc := &workerDoc{ID: id, Name: id, KVRevision: revision}
	for _, queue := range queues {
		doc.Subscriptions = append(doc.Subscriptions, wire.Subscription{ID: id + queue, Worker: id, Topic: "news", Queue: queue})
	}
	return doc
}

func removed(id string, revision uint64) *workerDoc {
	doc := record(id, revision)
	doc.Removed = true
	return doc
}

func TestCache_AppliesOnlyNewerRecords(t *testing.T) {
	c := newWorkerCache()
	for i, step := range []struct {
		doc     *workerDoc
		applied bool
		members int // of queue a
	}{
		{record("w", 2, "a"), true, 1},
		{record("w", 2, "b"), false, 1},
		{record("w", 3, "b"), true, 0},
		{record("w", 4, "a"), true, 1},
		{removed("w", 6), true, 0},
		{record("w", 5, "a"), false, 0},
		{record("w", 7, "a"), true, 1},
	} {
		if applied, members := c.apply(step.doc), len(c.members("a")); applied != step.applied || members != step.members {
			t.Errorf("step %d: got applied = %v and %d members, want %v and %d", i, applied, members, step.applied, step.members)
		}
	}
	registrytest.Equal(t, "drop of an older revision", c.drop("w", 6), false)
	registrytest.Equal(t, "drop of the cached revision", c.drop("w", 7), true)
	registrytest.Equal(t, "indexed queues", len(c.byQueue), 0)
}

func TestCache_TombstoneRejectsLateRegistrationUntilPruned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, start := newWorkerCache(), time.Now()
		c.recordDeregistration("w", 3)
		c.recordDeregistration("w", 2)
		c.apply(removed("w", 9))
		registrytest.Equal(t, "newer registration is rejected", c.isDeregistered("w", 4), false)
		<-time.After(minTombstoneAge)
		c.pruneTombstones(time.Now()) // kept: not older than minTombstoneAge
		<-time.After(time.Second)
		c.pruneTombstones(start) // kept: not created before the given time
		registrytest.Equal(t, "late registration is rejected", c.isDeregistered("w", 3), true)
		c.pruneTombstones(time.Now())
		registrytest.Equal(t, "rejected after pruning", c.isDeregistered("w", 3), false)
	})
}

func TestChangedQueues_ListsOnlyChangedTopicSubscriptions(t *testing.T) {
	before, now := record("w", 1, "same", "changed", "removed", "moved"), record("w", 2, "same", "changed", "added", "moved", "route")
	now.Subscriptions[1].MaxRetries, now.Subscriptions[3].Queue, now.Subscriptions[4].Topic = 7, "target", ""
	got := slices.Compact(slices.Sorted(slices.Values(changedQueues(false, before, now))))
	registrytest.Equal(t, "queues", got, []string{"added", "changed", "moved", "removed", "target"})
}

func TestPresence_ExpiresAfterTimeoutAndGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 10 * time.Second
		seen := newPresence(timeout)
		seen.Restart()
		<-time.After(time.Hour)
		start := time.Now()
		seen.touch("w")
		expired := func(grace, after time.Duration) bool {
			<-time.After(time.Until(start.Add(after)))
			return seen.isExpired("w", timeout, grace, time.Now())
		}
		registrytest.Equal(t, "expired before the timeout", expired(time.Minute, timeout-1), false)
		registrytest.Equal(t, "expired at the timeout", expired(time.Minute, timeout), true)
		seen.Restart()
		registrytest.Equal(t, "expired within one timeout after an outage", expired(0, 2*timeout-1), false)
		registrytest.Equal(t, "expired later", expired(0, 2*timeout), true)
		registrytest.Equal(t, "expired within the grace period", expired(time.Minute, timeout+time.Minute), false)
		registrytest.Equal(t, "expired after the grace period", expired(time.Minute, timeout+time.Minute+1), true)
	})
}

func TestFeed_ReportsOnlyChanges(t *testing.T) {
	f := &feed{changes: make(chan change, 8)}
	serving := func(ids ...string) *workerDoc {
		doc := record("w", 1)
		for _, id := range ids {
			doc.Functions = append(doc.Functions, clientwire.ServedFunction{ID: id})
		}
		return doc
	}
	f.workerChanged(nil, serving("a"))
	f.workerChanged(serving("a"), serving("a"))
	f.workerChanged(serving("a"), serving("b"))
	f.workerChanged(serving(), removed("w", 2))
	var got []any
	for len(f.changes) > 0 {
		c := <-f.changes
		for _, e := range eventsBetween(&c.before, &c.now) {
			got = append(got, e.body)
		}
	}
	w, a, b := wire.WorkerName{Name: "w", Namespace: protocol.DefaultNamespace}, []clientwire.FunctionSpec{{ID: "a"}}, []clientwire.FunctionSpec{{ID: "b"}}
	registrytest.Equal(t, "events", got, []any{
		wire.WorkersEvent{Change: wire.WorkerJoined, Worker: w},
		wire.FunctionsEvent{Worker: w, Added: a},
		wire.FunctionsEvent{Worker: w, Added: b, Removed: a},
		wire.WorkersEvent{Change: wire.WorkerLeft, Worker: w},
	})
}
