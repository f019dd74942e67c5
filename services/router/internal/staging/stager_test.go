package staging

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

type fixture struct {
	*shardtest.Fixture
	shardtest.Items
	stager   Stager
	segments migrate.Segments

	replies []string
	lease   lease.State
}

// migratingRemote connects publishes to real migration segments.
type migratingRemote struct {
	queue.Remote
	segments *migrate.Segments
}

func (r migratingRemote) IsMigrating(q *queue.Queue) bool      { return r.segments.IsMigrating(q) }
func (r migratingRemote) PublishTag(q *queue.Queue) ledger.Key { return r.segments.PublishTag(q) }
func (migratingRemote) CheckOutbox(*queue.Queue) error         { return nil }

func (r migratingRemote) OnPublishFinished(q *queue.Queue, stagedAt ledger.Key) {
	r.segments.OnPublishFinished(q, stagedAt)
}

func newFixture(t *testing.T, l limits.Limits) *fixture {
	t.Helper()
	f := &fixture{Fixture: shardtest.New(t), lease: lease.Held}
	f.segments = migrate.Segments{Ledger: f.Ledger, Stores: &f.Brokers, Queues: &f.Queues, OnCommitted: func() { f.stager.ReleaseHeld() }}
	bindings := &topic.Bindings{Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Shard: &f.Fake.Shard}
	admission := &Admission{Items: new(item.Table), Executions: f, Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues}
	admission.Limits = limits.NewEnforcer(l, 1<<30)
	admission.Usage = admission.Limits.Tracker.Own("shard")
	f.stager = Stager{
		Executions: f, Clock: &f.Clock, Ledger: f.Ledger,
		Replier: publish.NewReplier(f, f.Log), Stores: &f.Stores, Queues: &f.Queues, Jobs: &f.Jobs, Bindings: bindings,
		Admission: admission, Shard: f, Pauses: f,
		Receipts: &Receipts{
			Stores: &f.Stores, Latencies: f.Queues.Latencies, Builtin: &f.Fake.Builtin, Conn: &shardtest.Conn{OnPublish: f.PublishMsg},
		},
	}
	f.Consumers.Listener = bindings
	f.Queues.Remote = migratingRemote{f.Queues.Remote, &f.segments}
	f.segments.Restore()
	bindings.Restore()
	return f
}

func (f *fixture) LeaseState() lease.State        { return f.lease }
func (*fixture) CheckOpen(*publish.Request) error { return nil }
func (*fixture) OnStaged(*publish.Request)        {}
func (*fixture) DeleteQueue(string) bool          { return true }
func (f *fixture) HasOwn(name string) bool        { return f.Queues.Lookup(name).IsPaused() }
func (*fixture) Feeds(_, _ string) bool           { return false }
func (*fixture) UserOf(string) string             { return "" }

func (f *fixture) PublishMsg(m *nats.Msg) error {
	f.replies = append(f.replies, string(m.Data))
	return nil
}

func (f *fixture) submit(to publish.Route, dedup string) {
	f.stager.Submit(&Publication{Route: &to, Reply: "reply", Dedup: dedup, Message: message.Message{Body: []byte(`{"k":1}`)}})
}

// wantReply checks that there was one reply since the last call, and that it contains all parts.
func (f *fixture) wantReply(t *testing.T, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if len(f.replies) != 1 || !strings.Contains(f.replies[0], part) {
			t.Errorf("got the replies %q, want one that contains %q", f.replies, part)
		}
	}
	f.replies = nil
}

func TestStager_RepliesOnlyWhenStored(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	f.submit(publish.Route{Queue: "q"}, "")
	f.submit(publish.Route{Queue: "q"}, "")
	shardtest.Equal(t, "replies before the commit", len(f.replies), 0)
	f.stager.OnStored(f.Builtin.Published[0].Tag, broker.Receipt{Seq: 7})
	f.wantReply(t, `"seq":7`, `"broker":"builtin"`, `"durability":"fsync"`)
	f.stager.OnRejected(f.Builtin.Published[1].Tag, protocol.Errorf(protocol.CodeTimeout, "unconfirmed"))
	f.wantReply(t, "unconfirmed")
	shardtest.Equal(t, "staged", f.Queues.Lookup("q").Staged(), 0)
}

func TestReceipts_RecordLatencyOfStoredPublishesWithoutAllocating(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	p := &Publication{Route: &publish.Route{Queue: "/queue/e/parse"}, receiptStore: f.Builtin}
	const runs = 100
	shardtest.Equal(t, "allocations", testing.AllocsPerRun(runs-1, func() { // it adds a warm-up run
		f.stager.Receipts.ack(p, broker.Receipt{}, 0)
		f.stager.Receipts.ack(p, broker.Receipt{Duplicate: true}, 0)
		f.stager.Receipts.ObserveLatencies(int64(time.Millisecond))
	}), 0)
	shardtest.Equal(t, "total latency", f.Queues.Latencies.Report().Routes["parse"][latency.Publish].SumMicros, runs*1000)
}

func TestAdmission_CountsStagedPublishesButAdmitsRepeats(t *testing.T) {
	f := newFixture(t, limits.Limits{QueueMessages: 1})
	f.submit(publish.Route{Queue: "q"}, "first")
	f.submit(publish.Route{Queue: "q"}, "second")
	f.wantReply(t, string(protocol.CodeQuotaExceeded))
	f.submit(publish.Route{Queue: "q"}, "first")
	shardtest.Equal(t, "publishes passed to the store", len(f.Builtin.Published), 2)
}

// No depth poll finishes, because the test does not call RunPosted.
func TestAdmission_DoesNotCountResendsToStalledBroker(t *testing.T) {
	for _, to := range []publish.Route{{Queue: "q"}, {Topic: "t"}} {
		f, b := newFixture(t, limits.Limits{QueueMessages: 2}), shardtest.NewBroker("b")
		f.UseBroker(b)
		f.Subscribe("observer", wire.Subscription{Queue: shardtest.Observer})
		for range 3 {
			f.submit(to, "")
			if len(f.replies) > 0 {
				t.Fatalf("%+v: got %q, want no refusal", to, f.replies)
			}
			f.stager.OnRejected(b.Store.Published[len(b.Store.Published)-1].Tag, protocol.Errorf(protocol.CodeTimeout, "unconfirmed"))
			f.wantReply(t, "unconfirmed")
		}
		for _, dedup := range []string{"first", "first", "first", "second"} {
			f.submit(to, dedup)
		}
		shardtest.Equal(t, "refusals below the limit", len(f.replies), 0)
		f.submit(to, "third")
		f.wantReply(t, string(protocol.CodeQuotaExceeded))
	}
}

func TestStager_RefusesRemotePublishWithoutLease(t *testing.T) {
	f, b := newFixture(t, limits.Limits{}), shardtest.NewBroker("b")
	f.UseBroker(b)
	f.lease = lease.Expired
	f.submit(publish.Route{Queue: "q"}, "")
	f.wantReply(t, "lease")
	shardtest.Equal(t, "publishes passed to the broker", len(b.Store.Published), 0)
}

func TestStager_StoresTopicRemoteFirstAndReportsWeakestCopy(t *testing.T) {
	f, b := newFixture(t, limits.Limits{}), shardtest.NewBroker("b")
	f.UseBroker(b)
	f.Subscribe("listener", wire.Subscription{Queue: shardtest.Listener})
	f.Subscribe("observer", wire.Subscription{Queue: shardtest.Observer})
	f.submit(publish.Route{Topic: "t"}, "")
	shardtest.Equal(t, "builtin parts before the broker confirms", len(f.Builtin.Published), 0)
	f.stager.OnStored(b.Store.Published[0].Tag, broker.Receipt{})
	shardtest.Equal(t, "replies before the last part", len(f.replies), 0)
	f.stager.OnStored(f.Builtin.Published[0].Tag, broker.Receipt{})
	f.wantReply(t, `"broker":"b"`, `"durability":"`+protocol.DurabilityInterval, `"listeners":2`)
}

// The broker's durability is interval.
func TestReceipts_ReportWeakerOfBrokerAndMesh(t *testing.T) {
	const fsync, interval, memory = protocol.DurabilityFsync, protocol.DurabilityInterval, protocol.DurabilityMemory
	for name, c := range map[string]struct {
		to         publish.Route
		due        int64
		mesh, want string
	}{
		"queue":             {publish.Route{Queue: "q"}, 0, memory, memory},
		"topic":             {publish.Route{Topic: "t"}, 0, memory, memory},
		"stronger mesh":     {publish.Route{Queue: "q"}, 0, fsync, interval},
		"scheduled":         {publish.Route{Queue: "q"}, 1, fsync, interval},
		"scheduled (topic)": {publish.Route{Topic: "t"}, 1, fsync, interval},
	} {
		t.Run(name, func(t *testing.T) {
			f, b := newFixture(t, limits.Limits{}), shardtest.NewBroker("b")
			f.UseBroker(b)
			f.Fake.Builtin.Level = c.mesh
			f.Subscribe("observer", wire.Subscription{Queue: shardtest.Observer})
			p := &Publication{Route: &c.to, Reply: "reply", Due: c.due}
			f.stager.Submit(p)
			f.stager.OnStored(p, broker.Receipt{})
			f.wantReply(t, `"durability":"`+c.want)
		})
	}
}

func TestStager_DoesNotStoreFilteredTopicMessage(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	sub := wire.Subscription{Queue: shardtest.Observer}
	sub.Filters = []byte(`{"input.k":{"$eq":2}}`)
	f.Subscribe("w", sub)
	f.Queues.MarkRegistryLoaded()
	f.submit(publish.Route{Topic: "t"}, "")
	f.wantReply(t, `"durability":"none"`, `"listeners":1`)
	shardtest.Equal(t, "filtered", f.Count(sub.Queue, ledger.Filtered), 1)
}

func TestStager_HoldsPublishesWhileSegmentsAreUncommitted(t *testing.T) {
	f, previous := newFixture(t, limits.Limits{}), shardtest.NewBroker("previous")
	q := f.Queues.GetOrCreate("q")
	f.UseBroker(previous)
	previous.Store.Declared["q"] = true
	f.segments.Refresh(q)
	f.submit(publish.Route{Queue: "q"}, "")
	shardtest.Equal(t, "publishes before the commit", len(f.Builtin.Published), 0)
	f.Ledger.Commit()
	shardtest.Equal(t, "publishes after the commit", len(f.Builtin.Published), 1)
}

func TestStager_ResendInSlotCreatesNoQueue(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	slot := ledger.NewSlotKey("", clientwire.PublishSlot{Number: 1})
	for i, to := range []publish.Route{{Queue: "q"}, {Queue: "other"}, {Topic: "unobserved"}} {
		f.stager.Submit(&Publication{Route: &to, Reply: "reply", Slot: slot})
		f.stager.OnStored(f.Builtin.Published[i].Tag, broker.Receipt{Seq: 7, Duplicate: i > 0})
		f.wantReply(t, `"seq":7`, `"durability":"fsync"`)
	}
	shardtest.Equal(t, "the other queue exists", f.Queues.Lookup("other") != nil, false)
}

func TestStager_RefusesJobWithOutdatedGroup(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	f.Jobs.ApplyDefinition("q", &protocol.QueueOptions{Type: protocol.TypeFIFO, GroupField: "new"})
	f.stager.Submit(&Publication{
		Route: &publish.Route{Queue: "/jobs/q"}, Reply: "reply", Definition: &protocol.QueueOptions{GroupField: "old"},
	})
	f.wantReply(t, "ordering is being changed")
}

func TestSubmit_BuiltinQueueNeverCallsRemote(t *testing.T) {
	f := newFixture(t, limits.Limits{QueueMessages: 10})
	q := f.Queues.GetOrCreate("q")
	f.UseBroker(shardtest.NewBroker("b")) // for other queues
	f.Queues.Remote = nil
	p := &Publication{Route: &publish.Route{Queue: q.Name}}
	f.stager.Submit(p)
	shardtest.Equal(t, "stored publishes", len(f.Builtin.Published), 1)
	f.stager.OnStored(p, broker.Receipt{})
}

// scheduledTo returns a publish to the named queue that is due in an hour.
func (f *fixture) scheduledTo(name string) *Publication {
	return &Publication{Route: &publish.Route{Queue: name}, Due: f.Clock.Wall + int64(time.Hour)}
}

func TestCheckFollowUp_RefusesFirstScheduledMessageOfRemoteFIFORoute(t *testing.T) {
	f, b := newFixture(t, limits.Limits{}), shardtest.NewBroker("b")
	f.UseBroker(b)
	sub := shardtest.FIFO("", "")
	sub.Route = "ordered"
	f.Queues.Routes.SyncWorker(workers.RouteWorker{Worker: &workers.Worker{ID: "w"}, Subscriptions: map[string]workers.RouteSubscription{
		"s": {Subscription: sub, Slots: new(workers.Slots)},
	}})
	_, err := f.stager.CheckFollowUp(f.scheduledTo("/queue/e/ordered"))
	shardtest.Equal(t, "FIFO route", protocol.CodeOf(err), protocol.CodeUnsupported)
	shardtest.Equal(t, "consumers of the refused queue", len(f.Queues.Lookup("/queue/e/ordered").Consumers), 0)
	_, err = f.stager.CheckFollowUp(f.scheduledTo("/queue/e/unknown"))
	shardtest.Equal(t, "route of unknown type", err, nil)
}

func TestCheckFollowUp_DoesNotScheduleForQueueDelay(t *testing.T) {
	f := newFixture(t, limits.Limits{})
	sub := shardtest.FIFO("/queue/e/r", "")
	sub.Stored.DelayMs.Value = 1000
	f.Subscribe("w", sub)
	p := &Publication{Route: &publish.Route{Queue: sub.Queue}}
	_, err := f.stager.CheckFollowUp(p)
	shardtest.Equal(t, "error", err, nil)
	shardtest.Equal(t, "due time after the check", p.Due, 0)
}
