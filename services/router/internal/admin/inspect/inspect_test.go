package inspect

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/admin/stall"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
)

func newInspector(f *shardtest.Fixture) *Inspector {
	return &Inspector{
		Clock: &f.Clock, Ledger: f.Ledger, Limits: limits.NewEnforcer(limits.Limits{QueueMessages: 4}, 1<<30),
		Stores: &f.Brokers, Queues: &f.Queues, Tracker: new(delivery.Tracker), Bindings: new(topic.Bindings), DepthCache: new(brokerpool.DepthCache),
		Stalls:       new(stall.Detector),
		LedgerCounts: func() shardhost.Counts { return shardhost.Counts{} },
	}
}

func TestListQueues_OmitsUnusedQueues(t *testing.T) {
	f := shardtest.New(t)
	f.Queues.GetOrCreate("unused")
	f.Subscribe("w", wire.Subscription{Queue: "q"})
	f.Enqueue("q", 0, "a")
	f.Enqueue("q", 0, "b")
	f.Deliveries()
	infos := newInspector(f).ListQueues(wire.QueuesRequest{})
	if len(infos) != 1 || infos[0].Ready != 1 || infos[0].InFlight != 1 || infos[0].Consumers != 1 {
		t.Errorf("got %+v, want one queue with a ready message, one in flight and a consumer", infos)
	}
}

// An operator can release a message that is listed as delayed. No service can release one before its handover ends.
func TestListQueues_ReportsUncommittedHandoverAsInHandover(t *testing.T) {
	f := shardtest.New(t)
	q := f.Queues.Of(f.NewEntry(f.Builtin, "q", 0, "m"))
	q.Stored.Live, q.Scheduling = 1, 1
	if info := newInspector(f).info(q); info.Ready != 0 || info.Delayed != 0 || info.InHandover != 1 {
		t.Errorf("got %+v, want only a message in handover", info)
	}
}

func TestDescribeQueue_ReportsRouteOptionsWithoutQueueState(t *testing.T) {
	f := shardtest.New(t)
	if err := f.Ledger.PutMetadata("route-options/r", []byte(`{"type": "fifo", "rate_limit": "2/1s"}`), nil); err != nil {
		t.Fatal(err)
	}
	f.Queues.RestoreOptions()
	info := newInspector(f).describeQueue(&ledger.Queue{Name: "/queue/e/r"})
	shardtest.Equal(t, "rate limit", info.RateLimits, wire.RateLimits{AllExecutions: wire.SharedRates{RateLimit: "2/1s"}})
	shardtest.Equal(t, "type", info.Type, protocol.TypeFIFO)
}

func TestListQueues_ReportsOldestReadyMessage(t *testing.T) {
	oldest := func(f *shardtest.Fixture) int64 {
		return newInspector(f).ListQueues(wire.QueuesRequest{Queue: "q"})[0].OldestReadyMs
	}
	t.Run("in flight", func(t *testing.T) {
		f := shardtest.New(t)
		f.Subscribe("w", wire.Subscription{Queue: "q"})
		f.Enqueue("q", 0, "a")
		f.Advance(time.Minute)
		shardtest.Equal(t, "age before the delivery", oldest(f), 60_000)
		f.Deliveries()
		shardtest.Equal(t, "age after the delivery", oldest(f), 0)
	})
	t.Run("behind a higher priority", func(t *testing.T) {
		f := shardtest.New(t)
		options := wire.StoredOptions{UpdatedAt: time.Unix(1, 0),
			MaxPriority: 9}
		f.Subscribe("w", wire.Subscription{Queue: "q", Stored: options})
		f.Enqueue("q", 0, "low")
		f.Advance(time.Minute)
		high := f.NewEntry(f.Builtin, "q", 0, "high")
		high.Priority = 5
		f.Queues.Of(high).Add(high)
		shardtest.Equal(t, "age", oldest(f), 60_000)
		shardtest.Equal(t, "deliveries", f.Deliveries(), "high>w")
	})
	t.Run("behind its FIFO group", func(t *testing.T) {
		f := shardtest.New(t)
		f.Subscribe("w", shardtest.FIFO("q", ""))
		f.Enqueue("q", 1, "a")
		f.Advance(time.Minute)
		f.Enqueue("q", 1, "b")
		f.Deliveries()
		f.Advance(time.Second)
		shardtest.Equal(t, "age", oldest(f), 1000)
	})
	t.Run("redriven on a remote broker", func(t *testing.T) {
		f, b := shardtest.New(t), shardtest.NewBroker("b")
		f.UseBroker(b)
		e := f.NewEntry(b.Store, "q", 0, "a")
		f.Advance(time.Hour)
		var meta message.Meta
		meta.AddEvent(message.Event{Kind: message.EventRedriven, At: f.Clock.Wall})
		e.Generation, b.Store.Messages[e].History = 1, meta.History
		f.Queues.Of(e).Add(e)
		f.Advance(time.Second)
		shardtest.Equal(t, "age", oldest(f), 1000)
	})
	t.Run("after a delay", func(t *testing.T) {
		f := shardtest.New(t)
		f.Enqueue("q", 0, "a").Due = f.Clock.Wall + int64(time.Hour)
		f.Advance(time.Hour + time.Second)
		shardtest.Equal(t, "age", oldest(f), 1000)
	})
}

func TestTotals_SumDepthsOverExecutions(t *testing.T) {
	f := shardtest.New(t)
	f.Queues.GetOrCreate("unused")
	f.Subscribe("w", wire.Subscription{Queue: "/queue/a/parse"})
	for _, name := range []string{"/queue/a/parse", "/queue/b/parse", "/queue/a/parse"} {
		f.Enqueue(name, 0, "m")
		f.Advance(time.Second)
	}
	f.Deliveries()
	got := newInspector(f).Totals().Depths
	shardtest.Equal(t, "routes", len(got), 1)
	shardtest.Equal(t, "depth", got["parse"], wire.RouteDepth{Ready: 2, InFlight: 1, Consumers: 1, OldestReadyMs: 2000})
}

func TestDescribeEntry_ReportsState(t *testing.T) {
	f := shardtest.New(t)
	paused, decided := f.NewEntry(f.Builtin, "q", 0, ""), f.NewEntry(f.Builtin, "q", 0, "")
	f.Backlog.Pause(paused)
	decided.Decided = true
	for key, want := range map[ledger.Key]string{
		paused.Key: wire.StatePaused, decided.Key: wire.StateInHandover, f.Enqueue("q", 0, "").Key: wire.StateReady, 99: "",
	} {
		shardtest.Equal(t, "state", newInspector(f).DescribeEntry(key).State, want)
	}
}

func TestTotals_ReportStalledQueueWithoutConsumers(t *testing.T) {
	f := shardtest.New(t)
	f.Enqueue("q", 0, "m")
	in := newInspector(f)
	in.Totals()
	f.Advance(time.Minute)
	got := in.Totals()
	shardtest.Equal(t, "queues without consumers", got.WithoutConsumers, 1)
	shardtest.Equal(t, "stalled", got.Stalled, time.Minute)
	shardtest.Equal(t, "used fraction of the limit", got.MessagesRatio, 0.25)
}

func TestValidate_AppliesBrokerCapabilities(t *testing.T) {
	f, b := shardtest.New(t), shardtest.NewBroker("b")
	b.Config.Capabilities.FIFO, b.Config.Capabilities.Retries = false, false
	f.UseBroker(b)
	sub := wire.Subscription{Queue: "q", Type: protocol.TypeFIFO}
	_, err := newInspector(f).Validate(wire.ValidateRequest{Subscriptions: []wire.Subscription{sub}})
	shardtest.Equal(t, "error", protocol.CodeOf(err), protocol.CodeUnsupported)
	reply, err := newInspector(f).Validate(wire.ValidateRequest{Subscriptions: []wire.Subscription{sub}, Effective: true})
	shardtest.Equal(t, "error for the effective policy", err, nil)
	shardtest.Equal(t, "effective attempts", reply.Effective[0].MaxRetries, 1)
	shardtest.Equal(t, "queue was created", f.Queues.Lookup("q") != nil, false)
}

func TestValidate_ChecksPrioritiesOfExistingQueue(t *testing.T) {
	for name, c := range map[string]struct {
		declared, immutable, enabled bool
		backlog, writtenOff          int
		kind                         protocol.QueueType
		code                         protocol.Code
		warnings                     int
	}{
		"new queue":                {immutable: true},
		"short backlog":            {declared: true, backlog: 256},
		"short backlog, immutable": {declared: true, immutable: true, backlog: 256, warnings: 1},
		"long backlog":             {declared: true, backlog: 257, code: protocol.CodeUnsupported},
		"loss accepted":            {declared: true, backlog: 257, writtenOff: 257},
		"already enabled":          {declared: true, immutable: true, enabled: true, backlog: 257, warnings: 1},
		"fifo":                     {declared: true, immutable: true, backlog: 257, kind: protocol.TypeFIFO},
	} {
		t.Run(name, func(t *testing.T) {
			f, b := shardtest.New(t), shardtest.NewBroker("b")
			b.Config.Capabilities.Priorities, b.Config.ImmutableQueues = true, c.immutable
			f.UseBroker(b)
			q := f.Queues.GetOrCreate("q")
			if c.enabled {
				q.Policy = &queue.Policy{MaxPriority: 9}
			}
			b.Store.Declared["q"] = c.declared
			for range c.backlog {
				f.Queues.Count(q, ledger.Published)
			}
			for range c.writtenOff {
				f.Queues.Count(q, ledger.WrittenOff)
			}
			sub := wire.Subscription{Queue: "q", Type: c.kind, MaxPriority: 9}
			reply, err := newInspector(f).Validate(wire.ValidateRequest{Subscriptions: []wire.Subscription{sub}})
			shardtest.Equal(t, "error", protocol.CodeOf(err), c.code)
			shardtest.Equal(t, "warnings", len(reply.Warnings), c.warnings)
			if err != nil {
				shardtest.Equal(t, "remedy for deleted messages", strings.Contains(err.Error(), "reconcile --accept-loss --queue q`"), true)
			}
		})
	}
}
