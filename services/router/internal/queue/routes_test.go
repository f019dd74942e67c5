package queue_test

import (
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// routeShard is a shard whose deliveries stay in flight until finish is called.
type routeShard struct {
	*shardtest.Fixture

	releases []func()
}

func newRouteShard(t *testing.T) *routeShard {
	t.Helper()
	return &routeShard{Fixture: shardtest.New(t)}
}

// allExecutions returns a worker that serves the route "r" in all executions.
func allExecutions(concurrency int, options wire.StoredOptions) workers.RouteWorker {
	slots := new(workers.Slots)
	slots.SetLimit(concurrency)
	sub := wire.Subscription{ID: "all", Execution: scope.AllExecutions, Route: "r", Concurrency: concurrency, Stored: options}
	return workers.RouteWorker{
		Worker: &workers.Worker{ID: "all"}, Subscriptions: map[string]workers.RouteSubscription{"all": {Subscription: sub, Slots: slots}},
	}
}

// enqueue adds n messages to the route "r" of an execution. Their body is the execution's id.
func (s *routeShard) enqueue(execution string, n int) {
	for range n {
		s.Enqueue(scope.ScopedName(execution, "r"), 0, execution)
	}
}

// tick runs the steps of a shard's tick and returns the bodies that it delivers.
func (s *routeShard) tick() string {
	var bodies []string
	s.RunPosted()
	s.Queues.Routes.ServeNewQueues()
	s.Queues.Permits.Tick()
	s.Dispatch(func(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
		c.Occupy(e)
		c.Source.RecordDispatch(e, m)
		bodies = append(bodies, string(m.Body))
		s.releases = append(s.releases, func() {
			c.Release(e, nil)
			s.Queues.MarkDispatchable(c.Source)
		})
	})
	s.Queues.Routes.ReleaseUnusedSlots(s.Queues.Permits.Flush())
	return strings.Join(bodies, " ")
}

// finish ends the deliveries that are in flight.
func (s *routeShard) finish() {
	for _, release := range s.releases {
		release()
	}
	s.releases = nil
}

func TestRoutes_ExecutionsTakeTurnsAcrossShards(t *testing.T) {
	t.Parallel()
	a, b, w := newRouteShard(t), newRouteShard(t), allExecutions(1, wire.StoredOptions{})
	a.enqueue("big", 100)
	a.Queues.Routes.SyncWorker(w)
	b.Queues.Routes.SyncWorker(w)
	shardtest.Equal(t, "first delivery", a.tick(), "big")
	a.enqueue("near", 2)
	b.enqueue("far", 2)
	shardtest.Equal(t, "deliveries at the limit", a.tick()+b.tick(), "")
	shardtest.Equal(t, "idle consumers of a waiting queue", b.Queues.Lookup("/queue/far/r").IdleConsumers().Any, false)
	for _, want := range []string{"near", "far", "big", "near", "far", "big", "big"} {
		a.finish()
		b.finish()
		shardtest.Equal(t, "next delivery", a.tick()+b.tick(), want)
	}
}

func TestRoutes_UnusedSlotPassesOn(t *testing.T) {
	t.Parallel()
	for name, block := range map[string]func(s *routeShard){
		"paused queue": func(s *routeShard) { s.Queues.Lookup("/queue/blocked/r").SetPaused(true) },
		"closed shard": func(s *routeShard) { s.Queues.Routes.Close() },
	} {
		a, b, w := newRouteShard(t), newRouteShard(t), allExecutions(1, wire.StoredOptions{})
		a.Queues.Routes.SyncWorker(w)
		b.Queues.Routes.SyncWorker(w)
		a.enqueue("first", 2)
		b.enqueue("blocked", 1)
		shardtest.Equal(t, name+": first delivery", a.tick()+b.tick(), "first")
		block(b)
		a.finish()
		shardtest.Equal(t, name+": next delivery", a.tick()+b.tick()+a.tick(), "first")
	}
}

func TestRoutes_ServesOnlyPermittedExecutionsOfItsRoute(t *testing.T) {
	t.Parallel()
	s, w := newRouteShard(t), allExecutions(10, wire.StoredOptions{})
	diagnostic := scope.DiagnosisPrefix + "1"
	w.Restrictions.Executions = []string{"mine", diagnostic}
	s.enqueue("other", 1)
	s.Queues.Routes.SyncWorker(w)
	s.enqueue("later", 1)
	s.enqueue(diagnostic, 1)
	s.enqueue("mine", 1)
	s.Enqueue("/queue/mine/r2", 0, "other route")
	shardtest.Equal(t, "deliveries", s.tick(), "mine")

	s.Queues.Routes.SyncWorker(workers.RouteWorker{Worker: w.Worker})
	s.enqueue("mine", 1)
	shardtest.Equal(t, "deliveries after the worker has left", s.tick(), "")
}

func TestRoutes_QueueOptionsOverrideRouteOptions(t *testing.T) {
	t.Parallel()
	s := newRouteShard(t)
	route := wire.StoredOptions{Type: protocol.TypeFIFO, MaxRetries: 5, UpdatedAt: time.Unix(1, 0)}
	w := allExecutions(1, route)
	s.Queues.Routes.SyncWorker(w)
	s.Subscribe("own", wire.Subscription{Queue: "/queue/e1/r", Stored: wire.StoredOptions{QueueOptions: protocol.QueueOptions{MaxRetries: 9}, UpdatedAt: time.Unix(2, 0)}})
	s.Queues.Routes.SyncWorker(workers.RouteWorker{Worker: w.Worker})
	s.enqueue("e2", 1)
	check := func(s *routeShard) {
		t.Helper()
		s.Queues.Routes.ServeNewQueues()
		for name, want := range map[string]int{"/queue/e1/r": 9, "/queue/e2/r": 5} {
			p := s.Queues.Lookup(name).Policy
			shardtest.Equal(t, "FIFO of "+name, p.FIFO, true)
			shardtest.Equal(t, "max retries of "+name, p.MaxRetries, want)
		}
	}
	check(s)

	next := newRouteShard(t) // the shard's next owner, which knows no workers
	next.Queues.Ledger = s.Ledger
	next.Queues.GetOrCreate("/queue/e2/r")
	next.Queues.RestoreOptions()
	check(next)
}

// RabbitMQ cannot add priorities to a queue after the first demand has declared it.
func TestRoutes_FirstDemandHasQueueAndRouteOptions(t *testing.T) {
	t.Parallel()
	priorities := wire.StoredOptions{MaxPriority: 5, UpdatedAt: time.Unix(1, 0)}
	for name, options := range map[string]struct{ route, own wire.StoredOptions }{"route": {route: priorities}, "queue": {own: priorities}} {
		s := newRouteShard(t)
		log := demandLog{Remote: s.Queues.Remote}
		s.Queues.Remote = &log
		s.Queues.Routes.SyncWorker(allExecutions(1, options.route))
		s.Subscribe("own", wire.Subscription{Queue: "/queue/e/r", Stored: options.own})
		shardtest.Equal(t, "max priority set for the "+name, log.demands[0].MaxPriority, 5)
	}
}

func TestRoutes_OptionsOfUnusedRouteExpire(t *testing.T) {
	t.Parallel()
	const day, name = 24 * time.Hour, "/queue/e/r"
	s, w := newRouteShard(t), allExecutions(1, wire.StoredOptions{MaxRetries: 5, UpdatedAt: time.Unix(1, 0)})
	s.Queues.MarkRegistryLoaded()
	hasOptionsAfter := func(d time.Duration) bool {
		s.Advance(time.Hour)
		s.Queues.Routes.ExpireOptions()
		s.Advance(d)
		s.Queues.Routes.ExpireOptions()
		return s.Queues.Routes.Options(name).MaxRetries == 5
	}
	failOver := func() {
		next := newRouteShard(t)
		next.Clock, next.Queues.Ledger = s.Clock, s.Queues.Ledger
		next.Queues.RestoreOptions()
		next.Queues.MarkRegistryLoaded()
		s = next
	}
	s.Queues.Routes.SyncWorker(w)
	shardtest.Equal(t, "with a worker", hasOptionsAfter(31*day), true)
	s.Queues.Routes.SyncWorker(workers.RouteWorker{Worker: w.Worker})
	q := s.Queues.GetOrCreate(name)
	shardtest.Equal(t, "with a queue", hasOptionsAfter(31*day), true)
	s.Queues.Remove(q)
	shardtest.Equal(t, "unused for 29 days", hasOptionsAfter(29*day), true)
	s.Queues.Routes.SyncWorker(w)
	s.Queues.Routes.SyncWorker(workers.RouteWorker{Worker: w.Worker})
	shardtest.Equal(t, "29 days after a brief worker", hasOptionsAfter(29*day), true)
	failOver()
	shardtest.Equal(t, "30 days, across a failover", hasOptionsAfter(day), false)
	failOver()
	shardtest.Equal(t, "restored after the deletion", s.Queues.Routes.Options(name), protocol.QueueOptions{})
}

// demandLog records the demand of each updated queue.
type demandLog struct {
	queue.Remote
	demands []broker.Demand
}

func (l *demandLog) UpdateDemand(q *queue.Queue) { l.demands = append(l.demands, q.Demand()) }

func TestRoutes_OrderingOfUnusedRouteDoesNotExpire(t *testing.T) {
	t.Parallel()
	s, w := newRouteShard(t), allExecutions(1, wire.StoredOptions{Type: protocol.TypeFIFO, UpdatedAt: time.Unix(1, 0)})
	s.Queues.MarkRegistryLoaded()
	s.Queues.Routes.SyncWorker(w)
	s.Queues.Routes.SyncWorker(workers.RouteWorker{Worker: w.Worker})
	for range 2 {
		s.Advance(100 * 24 * time.Hour)
		s.Queues.Routes.ExpireOptions()
	}
	shardtest.Equal(t, "type", s.Queues.Routes.Options("/queue/e/r").Type, protocol.TypeFIFO)
}
