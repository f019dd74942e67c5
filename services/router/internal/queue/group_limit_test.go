package queue_test

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// tenantShard is a shard with one queue. The first letter of a message's name is its group, and the second one is
// its function or the value that filters select.
type tenantShard struct {
	*shardtest.Fixture
	name    string
	version int64
	holders map[*broker.Entry]*queue.Consumer
}

func newTenantShard(t *testing.T, name string) *tenantShard {
	t.Helper()
	f := &tenantShard{Fixture: shardtest.New(t), name: name, holders: map[*broker.Entry]*queue.Consumer{}}
	return f
}

func (f *tenantShard) subscribe(concurrency int, o protocol.QueueOptions) {
	f.version++
	f.Subscribe("w", wire.Subscription{Queue: f.name, Concurrency: concurrency, Stored: wire.StoredOptions{QueueOptions: o, UpdatedAt: time.Unix(f.version, 0)}})
}

func (f *tenantShard) serve(function string, concurrency int) {
	served := clientwire.ServedFunction{Deliver: "deliver." + function}
	served.FunctionSpec, served.Concurrency = clientwire.FunctionSpec{Namespace: protocol.DefaultNamespace, ID: function}, concurrency
	f.Jobs.SyncWorker(workers.JobWorker{Worker: &workers.Worker{ID: function}, Functions: []clientwire.ServedFunction{served}})
}

func (f *tenantShard) newEntry(name string) *broker.Entry {
	e := f.NewEntry(f.Builtin, f.name, uint64(name[0]), `{"k":"`+name[1:2]+`"}`)
	f.Builtin.Messages[e].Headers, f.Builtin.Messages[e].Group = map[string][]string{protocol.HeaderFunction: {name[1:2]}}, name
	return e
}

// start adds messages, and returns the names of the messages that are then delivered.
func (f *tenantShard) start(names string) string {
	for name := range strings.FieldsSeq(names) {
		e := f.newEntry(name)
		f.Queues.Of(e).Add(e)
	}
	f.Queues.ReleaseThrottled()
	var started []string
	f.Dispatch(func(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
		c.Source.MarkOutstanding(e)
		c.Occupy(e)
		c.Source.BeginDelivery(e)
		c.Source.RecordDispatch(e, m)
		f.Fake.Tracker.Running, f.holders[e], started = append(f.Fake.Tracker.Running, e), c, append(started, m.Group)
	})
	return strings.Join(started, " ")
}

// finish ends the oldest delivery n times, and returns the names of the messages that are delivered meanwhile.
func (f *tenantShard) finish(n int) string {
	var started []string
	for range n {
		e := f.Fake.Tracker.Running[0]
		f.Fake.Tracker.Running = f.Fake.Tracker.Running[1:]
		q := f.Queues.Of(e)
		f.holders[e].Release(e, nil)
		q.EndDelivery(e)
		q.MarkFinished(e)
		f.Queues.MarkDispatchable(q)
		started = append(started, strings.Fields(f.start(""))...)
	}
	return strings.Join(started, " ")
}

func TestGroups_TakeTurnsInBothQueueTypes(t *testing.T) {
	for _, kind := range []protocol.QueueType{protocol.TypeConcurrent, protocol.TypeFIFO} {
		f := newTenantShard(t, "q")
		f.subscribe(1, protocol.QueueOptions{Type: kind})
		shardtest.Equal(t, "first delivery", f.start("a1 a2 a3 b1 b2 b3"), "a1")
		f.start("c1")
		shardtest.Equal(t, string(kind), f.finish(6), "b1 c1 a2 b2 a3 b3")
	}
}

func TestGroups_TakeTurnsAfterRecovery(t *testing.T) {
	f := newTenantShard(t, "q")
	for name := range strings.FieldsSeq("a1 a2 a3 b1") {
		e := f.newEntry(name)
		f.Queues.Of(e).HoldForRecovery(e)
	}
	f.subscribe(9, protocol.QueueOptions{GroupConcurrency: 2})
	shardtest.Equal(t, "while the deliveries of the previous owner are unknown", f.start("a4 b2"), "")
	f.Queues.Lookup("q").FinishRecovery()
	shardtest.Equal(t, "after the recovery", f.start(""), "a1 b1 a2 b2")
}

func TestGroups_PassDeferredJobs(t *testing.T) {
	for _, function := range []string{"f", "g"} {
		f := newTenantShard(t, scope.JobsQueue("jobs"))
		f.Jobs.ApplyDefinition("jobs", &protocol.QueueOptions{QueueConcurrency: 1})
		f.start("af1 af2 af3 af4 af5") // they are deferred, because they have no worker
		f.serve("f", 0)
		f.serve("g", 0)
		shardtest.Equal(t, "first delivery", f.start(""), "af1")
		f.start("b" + function)
		shardtest.Equal(t, "next deliveries", f.finish(2), "b"+function+" af2")
	}
}

func TestGroups_BodyIsLoadedAheadOfDeferredBacklog(t *testing.T) {
	f := newTenantShard(t, scope.JobsQueue("jobs"))
	f.Jobs.ApplyDefinition("jobs", &protocol.QueueOptions{QueueConcurrency: 1})
	f.start(strings.Repeat("af ", 5000)) // more than one load examines
	f.serve("f", 0)
	f.start("")
	e := f.newEntry("bf")
	body := f.Builtin.Messages[e]
	delete(f.Builtin.Messages, e)
	f.Queues.Of(e).Add(e)
	f.finish(1)
	if got := queue.StateOf(e); got != queue.StateLoading {
		t.Fatalf("got state %d, want the body of the other group's job to be loading", got)
	}
	f.Builtin.Messages[e] = body
	f.Backlog.OnLoaded(e, body, nil)
	shardtest.Equal(t, "next delivery", f.finish(1), "bf")
}

func TestGroups_DeferredFunctionsTakeTurns(t *testing.T) {
	f := newTenantShard(t, scope.JobsQueue("jobs"))
	f.Jobs.ApplyDefinition("jobs", &protocol.QueueOptions{QueueConcurrency: 1})
	f.start("af1 af2 af3 bg1 bg2")
	f.serve("f", 0)
	f.serve("g", 0)
	shardtest.Equal(t, "deliveries", f.start("")+" "+f.finish(4), "af1 bg1 af2 bg2 af3")
}

func TestGroups_PassMessagesDeferredForFilters(t *testing.T) {
	f := newTenantShard(t, "q")
	for _, id := range []string{"x", "y"} {
		sub := wire.Subscription{Queue: "q"}
		sub.Filters = []byte(`{"input.k":{"$eq":"` + id + `"}}`)
		f.Subscribe(id, sub)
	}
	shardtest.Equal(t, "first deliveries", f.start("ax1 ax2 ax3 ax4 ax5 ay1"), "ax1 ay1")
	f.start("bx1")
	f.Fake.Tracker.Running = f.Fake.Tracker.Running[:1] // y stays busy, so only x can examine the new message
	shardtest.Equal(t, "next deliveries", f.finish(3), "ax2 bx1 ax3")
}

func TestGroupConcurrency_CountsDeliveriesFromBeforeTheLimit(t *testing.T) {
	f := newTenantShard(t, "q")
	f.subscribe(9, protocol.QueueOptions{})
	shardtest.Equal(t, "without a limit", f.start("a1 a2 a3"), "a1 a2 a3")
	f.subscribe(9, protocol.QueueOptions{GroupConcurrency: 2})
	shardtest.Equal(t, "with a limit", f.start("a4 a5 a6 b1"), "b1")
	q := f.Queues.Lookup("q")
	shardtest.Equal(t, "waiting", q.Waiting(nil), queue.Waiting{Busy: 3})
	shardtest.Equal(t, "starved", f.Jobs.IsStarved(q), true)
	shardtest.Equal(t, "at the limit", f.finish(1), "")
	shardtest.Equal(t, "below the limit", f.finish(1), "a4")
	f.subscribe(9, protocol.QueueOptions{GroupConcurrency: 3})
	shardtest.Equal(t, "with a higher limit", f.start(""), "a5")
	shardtest.Equal(t, "remaining deliveries", f.finish(5), "a6")
	shardtest.Equal(t, "groups in memory", q.GroupsInMemory(), 0)
}

func TestGroupConcurrency_SpansFunctionsAndIgnoresUnservedJobs(t *testing.T) {
	f := newTenantShard(t, scope.JobsQueue("jobs"))
	f.Jobs.ApplyDefinition("jobs", &protocol.QueueOptions{QueueConcurrency: 9, GroupConcurrency: 1})
	f.serve("g", 0)
	shardtest.Equal(t, "without a worker for f", f.start("af1 af2 bf1 ag1"), "ag1")
	f.serve("f", 0)
	shardtest.Equal(t, "with a worker for f", f.start(""), "bf1")
	shardtest.Equal(t, "after the group's first job", f.finish(1), "af1")
	shardtest.Equal(t, "after its second job", f.finish(2), "af2")
}

func TestGroupRateLimit_AllowsConcurrentDeliveries(t *testing.T) {
	f := newTenantShard(t, "q")
	f.subscribe(9, protocol.QueueOptions{GroupRateLimit: "101/100s,burst=2"})
	shardtest.Equal(t, "bursts", f.start("a1 a2 a3 a4 b1"), "a1 b1 a2")
	f.Advance(time.Second)
	shardtest.Equal(t, "within the interval", f.start(""), "")
	f.Advance(10 * time.Millisecond)
	shardtest.Equal(t, "after the interval", f.start(""), "a3")
	f.subscribe(9, protocol.QueueOptions{GroupRateLimit: protocol.RateLimitNone})
	shardtest.Equal(t, "without a limit", f.start(""), "a4")
	shardtest.Equal(t, "deadline", f.Queues.NextRateDeadline(), clock.Never)
}

func TestGroupRateLimit_SerialQueueIsOneGroup(t *testing.T) {
	f := newTenantShard(t, "q")
	f.subscribe(9, protocol.QueueOptions{Type: protocol.TypeFIFO, Serial: protocol.Some(true), GroupRateLimit: "1/100s"})
	shardtest.Equal(t, "within the interval", f.start("a1 a2 b1")+f.finish(1), "a1")
	f.Advance(101 * time.Second)
	shardtest.Equal(t, "after the interval", f.start("")+f.finish(1), "a2")
}
