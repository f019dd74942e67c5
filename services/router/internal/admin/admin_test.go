package admin

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
)

var errDown = protocol.Errorf(protocol.CodeUnavailable, "broker is down")

// fakeRemote stores dead letters and delayed messages by queue.
type fakeRemote struct {
	broker.Remote

	down          bool
	ready         int64
	dead, delayed map[string][]driver.StoredMessage
}

func (*fakeRemote) Open(context.Context) error                              { return nil }
func (*fakeRemote) SameBroker(context.Context, driver.Driver) (bool, error) { return false, nil }
func (*fakeRemote) Info() driver.Info {
	return driver.Info{Capabilities: driver.Capabilities{DeadLetters: true, Delay: driver.DelayExact}, SeparateTopicStorage: true}
}

func (r *fakeRemote) Health() driver.Health {
	if r.down {
		return driver.Health{QueryErr: errDown}
	}
	return driver.Health{}
}

func (r *fakeRemote) Depth(_ context.Context, queue string, _ []int64) (driver.Depth, error) {
	return driver.Depth{Ready: r.ready, Dead: int64(len(r.dead[queue])), Delayed: int64(len(r.delayed[queue]))}, nil
}

// fakeShard serves fixed queues. Its methods return err.
type fakeShard struct {
	ReportShard

	err          error
	infos        []wire.QueueInfo
	queues       []brokerpool.Queue
	totals       shardhost.Totals
	unreconciled int
}

func (*fakeShard) Name() string                                        { return "router-00" }
func (s *fakeShard) Totals(context.Context) (shardhost.Totals, error)  { return s.totals, s.err }
func (s *fakeShard) PendingOps(context.Context, string) (int64, error) { return 1, s.err }
func (s *fakeShard) ListQueues(context.Context, wire.QueuesRequest) ([]wire.QueueInfo, error) {
	return s.infos, s.err
}

func (s *fakeShard) RemoteQueues(_ context.Context, match func(string) bool) ([]brokerpool.Queue, error) {
	return slices.DeleteFunc(slices.Clone(s.queues), func(q brokerpool.Queue) bool { return !match(q.QueueName) }), s.err
}

func (s *fakeShard) CheckDrained(_ context.Context, info *wire.BrokerInfo) error {
	for range s.unreconciled {
		info.UnreconciledQueues++
	}
	return s.err
}

// fixture has a shard with the queues a and b on the draining broker named "up", and the queue c on
// the unreachable broker named "down".
type fixture struct {
	*Reports

	up          *fakeRemote
	shard       *fakeShard
	owned, held []ReportShard
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{shard: &fakeShard{infos: []wire.QueueInfo{{Queue: "c"}, {Queue: "a", Ready: 1}, {Queue: "b"}}}, up: &fakeRemote{
		dead:    map[string][]driver.StoredMessage{"a": {stored(1, 30), stored(2, 10)}, "b": {stored(3, 20)}},
		delayed: map[string][]driver.StoredMessage{"a": {stored(4, 30)}, "b": {stored(5, 10), stored(6, 40)}},
	}}
	remotes := map[string]*fakeRemote{"up": f.up, "down": {down: true}}
	pool := brokerpool.New(brokerpool.Options{
		OnChange:  func(*brokerpool.Placement) {},
		NewBroker: func(b wire.PlacedBroker, _ *slog.Logger) (broker.Remote, error) { return remotes[b.ID], nil },
	})
	brokers := []wire.PlacedBroker{{ID: "up", Name: "up", State: wire.BrokerDraining}, {ID: "down", Name: "down", State: wire.BrokerActive}}
	if err := pool.Open(t.Context(), wire.Placement{Adapter: "builtin", Brokers: brokers}); err != nil {
		t.Fatal(err)
	}
	up, down := pool.Current().Connected[0], pool.Current().Connected[1]
	f.shard.queues = []brokerpool.Queue{{Broker: down, QueueName: "c"}, {Broker: up, QueueName: "a"}, {Broker: up, QueueName: "b"}}
	f.owned = []ReportShard{&fakeShard{err: publish.ErrShardMoving}, f.shard}
	f.held = f.owned
	f.Reports = &Reports{Pool: pool, Host: f, Limits: limits.NewEnforcer(limits.Limits{}, 1<<30)}
	return f
}

func (f *fixture) Shards() []ReportShard                    { return slices.Clone(f.owned) }
func (f *fixture) HeldShards(context.Context) []ReportShard { return slices.Clone(f.held) }
func (*fixture) ShardCount() int                            { return 4 }
func (*fixture) Outage() string                             { return "" }
func (*fixture) AcceptsFrames() bool                        { return true }
func (*fixture) AcceptsChains() bool                        { return true }

func (*fixture) ProcessStats() ProcessStats {
	return ProcessStats{Messages: 100, Refused: 7}
}

// stored returns a message that failed and is due at the given time.
func stored(number byte, at int64) driver.StoredMessage {
	return driver.StoredMessage{Message: &message.Message{ID: protocol.MessageID{number}}, Meta: message.Meta{LastFailure: at, Due: at}}
}

func TestListQueues_AddsRemoteDepthsAndMarksPartialCounts(t *testing.T) {
	f := newFixture(t)
	f.up.ready = 5
	page, err := f.ListQueues(t.Context(), wire.QueuesRequest{})
	if err != nil || len(page.Queues) != 3 || page.More || len(page.Shards) != 1 || page.Total != 4 {
		t.Fatalf("got %+v and %v, want 3 queues from 1 of 4 shards", page, err)
	}
	if a, c := page.Queues[0], page.Queues[2]; a.Ready != 6 || a.Dead != 2 || a.Delayed != 1 || a.PartialReason != "" || c.PartialReason == "" {
		t.Errorf("got %+v and %+v, want 6 ready, 2 dead and 1 delayed in a, and a partial count for c", a, c)
	}
	if page, err = f.ListQueues(t.Context(), wire.QueuesRequest{Limit: 2}); err != nil || len(page.Queues) != 2 || !page.More {
		t.Errorf("limit 2: got %+v and %v, want 2 queues and more", page, err)
	}
	f.shard.err = errDown // has the same code as publish.ErrShardMoving
	if _, err = f.ListQueues(t.Context(), wire.QueuesRequest{}); err == nil {
		t.Error("failing shard: got nil, want an error")
	}
}

func TestListBrokers_ReconcilesDrainingBrokerOnceItIsEmpty(t *testing.T) {
	f := newFixture(t)
	f.shard.unreconciled = 1
	f.owned, f.held = []ReportShard{f.shard}, []ReportShard{f.shard}
	list := func(id string) wire.BrokerInfo {
		t.Helper()
		page, err := f.ListBrokers(t.Context(), wire.BrokersRequest{ID: id, Count: true})
		if err != nil || len(page.Brokers) != 1 {
			t.Fatalf("got %+v and %v, want broker %s", page, err, id)
		}
		return page.Brokers[0]
	}
	if got := list("up"); !got.Counted || got.Queues != 2 || got.Dead != 3 || got.Delayed != 3 || got.PendingOps != 1 || got.UnreconciledQueues != 0 {
		t.Errorf("got %+v, want 2 queues with 3 dead and 3 delayed, and 1 pending operation", got)
	}
	f.up.dead, f.up.delayed = nil, nil
	if got := list("up"); !got.Counted || got.UnreconciledQueues != 1 {
		t.Errorf("empty: got %+v, want 1 unreconciled queue", got)
	}
	if got := list("down"); got.Counted || got.UnavailableReason == "" {
		t.Errorf("unreachable: got %+v, want a reason and no counts", got)
	}
}

// closingShard closes after its first query.
type closingShard struct{ *fakeShard }

func (s closingShard) ListQueues(ctx context.Context, q wire.QueuesRequest) ([]wire.QueueInfo, error) {
	defer func() { s.err = publish.ErrShardMoving }()
	return s.fakeShard.ListQueues(ctx, q)
}

func (s closingShard) RemoteQueues(ctx context.Context, match func(string) bool) ([]brokerpool.Queue, error) {
	defer func() { s.err = publish.ErrShardMoving }()
	return s.fakeShard.RemoteQueues(ctx, match)
}

func TestListings_CoverOnlyHeldShardsThatAnsweredEveryQuery(t *testing.T) {
	for name, held := range map[string]func(*fakeShard) []ReportShard{
		"lease not held": func(*fakeShard) []ReportShard { return nil },
		"closing shard": func(s *fakeShard) []ReportShard {
			return []ReportShard{closingShard{&fakeShard{infos: []wire.QueueInfo{{Queue: "/queue/e/r"}}, queues: s.queues}}}
		},
	} {
		f := newFixture(t)
		f.held = held(f.shard)
		queues, errQueues := f.ListQueues(t.Context(), wire.QueuesRequest{})
		f.held = held(f.shard)
		brokers, errBrokers := f.ListBrokers(t.Context(), wire.BrokersRequest{Count: true})
		if err := errors.Join(errQueues, errBrokers); err != nil {
			t.Fatal(err)
		}
		if len(queues.Shards)+len(brokers.Shards) > 0 {
			t.Errorf("%s: queues cover %v and brokers %v, want no shards", name, queues.Shards, brokers.Shards)
		}
	}
}

func TestStats_CombinesLedgersAndBrokers(t *testing.T) {
	f := newFixture(t)
	f.shard.totals = shardhost.Totals{InFlight: 1, InHandover: 2, Remote: shardhost.RemoteTotals{Live: 10, Ready: 20, Dead: 4}}
	stats, err := f.Stats(t.Context(), protocol.Empty{})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]float64{"messages_ready": 127, "messages_in_flight": 1, "messages_dead": 4, "shards": 1} {
		if got := stats.Gauges[name]; got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
	if _, listed := stats.Counters[ledger.Lost.String()]; !listed || stats.Counters[ledger.Refused.String()] != 7 {
		t.Errorf("got %v, want 7 refusals and the zero counters", stats.Counters)
	}
}

func TestStats_OmitsDepthsUntilNewShardIsPolled(t *testing.T) {
	f := newFixture(t)
	f.shard.totals.Remote.Brokers = map[string]wire.BrokerStats{"up": {UnpolledQueues: 1}}
	for _, isPolled := range []bool{false, true} {
		if stats, err := f.Stats(t.Context(), protocol.Empty{}); err != nil || (stats.Depths != nil) != isPolled {
			t.Errorf("got depths %#v and error %v, want depths: %t", stats.Depths, err, isPolled)
		}
		f.polled.Store(new(f.Shards()))
	}
}
