package brokerpool

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

var errRefused = protocol.Errorf(protocol.CodeUnavailable, "connection refused")

// fakeServer is the broker behind an address.
type fakeServer struct {
	down        atomic.Bool
	hangs       int // number of connection attempts that time out
	connections atomic.Int64
	ready       int64
}

type fakeRemote struct {
	broker.Remote

	server *fakeServer
}

func (r fakeRemote) Open(context.Context) error {
	r.server.connections.Add(1)
	if r.server.hangs > 0 {
		r.server.hangs--
		<-time.After(2 * slowConnectThreshold)
		return errRefused
	}
	return r.Health().PublishErr
}

func (r fakeRemote) Close(context.Context) error {
	r.server.connections.Add(-1)
	return nil
}

func (r fakeRemote) Health() driver.Health {
	if r.server.down.Load() {
		return driver.Health{PublishErr: errRefused, QueryErr: errRefused}
	}
	return driver.Health{}
}

func (r fakeRemote) SameBroker(_ context.Context, other driver.Driver) (bool, error) {
	return other == driver.Driver(r), nil
}

func (r fakeRemote) Depth(context.Context, string, []int64) (driver.Depth, error) {
	return driver.Depth{Ready: r.server.ready}, nil
}

// newTestPool returns a pool that connects to servers by address.
func newTestPool(servers map[string]*fakeServer) *Pool {
	return New(Options{
		Log: slog.New(slog.DiscardHandler), OnChange: func(*Placement) {}, WantedRevision: func() uint64 { return 0 },
		NewBroker: func(b wire.PlacedBroker, _ *slog.Logger) (broker.Remote, error) {
			return fakeRemote{server: servers[b.Address]}, nil
		},
	})
}

// startPool runs a test pool. Call it within synctest.Test.
func startPool(t *testing.T, servers map[string]*fakeServer) *Pool {
	t.Helper()
	pool := newTestPool(servers)
	go pool.Run(t.Context()) // synctest.Test waits for it
	return pool
}

func placed(id, address string, state wire.BrokerState) wire.PlacedBroker {
	return wire.PlacedBroker{ID: id, Name: id, Address: address, State: state}
}

func placementOf(brokers ...wire.PlacedBroker) wire.Placement {
	return wire.Placement{Adapter: "builtin", Brokers: brokers}
}

func TestOpen_ConnectsToNoBrokerDuringPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, paused := new(fakeServer), new(pause.State)
		pool := newTestPool(map[string]*fakeServer{"up": server})
		pool.opts.Pause = paused
		paused.Set(true)
		if err := pool.Open(t.Context(), placementOf(placed("a", "up", wire.BrokerActive))); err != nil {
			t.Fatal(err)
		}
		go pool.Run(t.Context())
		for _, want := range []int64{0, 1} {
			<-time.After(time.Minute)
			if got := server.connections.Load(); got != want {
				t.Errorf("got %d connections, want %d", got, want)
			}
			paused.Set(false)
		}
	})
}

func TestOpen_RequiresDistinctReachableActiveBrokers(t *testing.T) {
	const active, draining = wire.BrokerActive, wire.BrokerDraining
	for name, c := range map[string]struct {
		second wire.PlacedBroker
		ok     bool
	}{
		"active and down":    {placed("b", "down", active), false},
		"draining and down":  {placed("b", "down", draining), true},
		"active duplicate":   {placed("b", "up", active), false},
		"draining duplicate": {placed("b", "up", draining), true},
		"times out once":     {placed("b", "slow", active), true},
		"times out twice":    {placed("b", "hung", active), false},
	} {
		synctest.Test(t, func(t *testing.T) {
			servers := map[string]*fakeServer{"up": {}, "down": {}, "slow": {hangs: 1}, "hung": {hangs: 2}}
			servers["down"].down.Store(true)
			pool := newTestPool(servers)
			if err := pool.Open(t.Context(), placementOf(placed("a", "up", active), c.second)); (err == nil) != c.ok {
				t.Errorf("%s: got %v, want success = %t", name, err, c.ok)
			}
			if err := pool.Close(t.Context()); err != nil {
				t.Error(err)
			}
			for address, s := range servers {
				if n := s.connections.Load(); n != 0 {
					t.Errorf("%s: got %d connections to %s after Close, want 0", name, n, address)
				}
			}
		})
	}
}

func TestRun_ConnectsPendingBrokerOnceItIsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := new(fakeServer)
		server.down.Store(true)
		pool, b, start := startPool(t, map[string]*fakeServer{"x": server}), placed("b", "x", wire.BrokerDraining), time.Now()
		if err := pool.Open(t.Context(), placementOf(b)); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Minute)
		before := pool.Current()
		warnings := before.UnavailableBrokers()
		if since := before.Describe(b).Since; pool.HasBrokers() || len(warnings) != 1 || !since.Equal(start) {
			t.Errorf("got warnings %q since %v, want one since %v", warnings, since, start)
		}
		server.down.Store(false)
		<-time.After(2 * brokerRetryDelay)
		if p := pool.Current(); !pool.HasBrokers() || len(p.Pending) != 0 || p.Sequence != before.Sequence+1 {
			t.Errorf("got %+v, want the next placement with the broker connected", p)
		}
	})
}

func TestRun_ReportsOutageOfActiveBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := new(fakeServer)
		pool, b := startPool(t, map[string]*fakeServer{"x": server}), placed("b", "x", wire.BrokerActive)
		if err := pool.Open(t.Context(), placementOf(b)); err != nil {
			t.Fatal(err)
		}
		server.down.Store(true)
		want := time.Now().Add(brokerMaintenanceInterval)
		<-time.After(time.Minute)
		warnings := pool.Current().UnavailableBrokers()
		if since := pool.Current().Describe(b).Since; len(warnings) != 1 || !since.Equal(want) {
			t.Errorf("got warnings %q since %v, want one since %v", warnings, since, want)
		}
	})
}

func TestPrepare_KeepsConnectionUntilItIsUnused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := new(fakeServer)
		pool := startPool(t, map[string]*fakeServer{"x": server})
		var prepared *Broker
		expect := func(when string, after time.Duration, want int64) {
			t.Helper()
			<-time.After(after)
			if got := server.connections.Load(); got != want {
				t.Errorf("%s: got %d connections, want %d", when, got, want)
			}
		}
		for range 2 {
			_, err := pool.Prepare(t.Context(), placementOf(placed("b", "x", wire.BrokerActive)), func(_ context.Context, p *Placement) error {
				prepared = p.Connected[0]
				return nil
			})
			if err != nil || pool.HasBrokers() {
				t.Fatalf("got %v, want success without activation", err)
			}
			expect("recently prepared", unusedBrokerTTL-time.Second, 1)
		}
		prepared.AttachedShards.Add(1)
		expect("attached", time.Minute, 1)
		prepared.AttachedShards.Add(-1)
		expect("unused", time.Second, 0)
	})
}

func TestDepthCache_TracksStallsAndFailedPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cache DepthCache
		server, now := new(fakeServer), clock.New()
		queue := Queue{Broker: &Broker{Remote: fakeRemote{server: server}, ID: "b"}, QueueName: "q"}
		for i, step := range []struct {
			ready     int64
			settled   uint64
			down      bool
			wantReady int64
			wantSince time.Duration
		}{
			{5, 0, false, 5, time.Second},
			{6, 0, false, 6, time.Second},
			{7, 1, false, 7, 3 * time.Second},
			{0, 1, true, 7, 3 * time.Second},
			{0, 1, false, 0, 0},
		} {
			<-time.After(time.Second)
			server.ready = step.ready
			server.down.Store(step.down)
			cache.Refresh(t.Context(), now, []DepthTarget{{Queue: queue, Settled: step.settled}})
			if got := cache.Get("b", "q"); got.Ready != step.wantReady || got.StalledSince != int64(step.wantSince) || got.Fresh == step.down {
				t.Errorf("step %d: got %+v, want %+v", i, got, step)
			}
		}
		cache.Refresh(t.Context(), now, nil)
		if got := cache.Get("b", "q"); got != (DepthSample{}) {
			t.Errorf("removed queue: got %+v, want no sample", got)
		}
	})
}

func TestAdjustedDepth_CountsMessagesInTransitAsDelayed(t *testing.T) {
	q := Queue{Broker: &Broker{Remote: fakeRemote{server: &fakeServer{ready: 2}}}, InTransit: 5}
	if got, err := q.AdjustedDepth(t.Context()); err != nil || got.Ready != 2 || got.Delayed != 3 {
		t.Errorf("got %+v and %v, want 2 ready and 3 delayed", got, err)
	}
}
