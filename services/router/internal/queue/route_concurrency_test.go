package queue_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/queue/concurrency"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// limitMesh adds the issuer of the concurrency limits to a rateMesh.
type limitMesh struct {
	*rateMesh

	handlers concurrency.Issuer
	reports  int
	running  map[string]int // by "all", by "group N" and by queue
	peaks    map[string]int
	started  map[string]int
}

func newLimitMesh(t *testing.T, workerConcurrency int, o protocol.QueueOptions) *limitMesh {
	t.Helper()
	m := &limitMesh{rateMesh: newRateMesh(t, workerConcurrency, o), running: map[string]int{}, peaks: map[string]int{}, started: map[string]int{}}
	m.handlerTime = 20
	m.handlers = concurrency.Issuer{Clock: &m.clock, Lease: m, Epoch: 1, Shards: len(m.shards), Send: func(i int, g concurrency.Grant) {
		m.after(2, func() { m.shards[i].Queues.Concurrency.Handle(&g) })
	}}
	for i, s := range m.shards {
		s.Queues.Concurrency = concurrency.Holder{
			Clock: &s.Clock, Lease: m, Epoch: 1, Shard: i, HasCounted: func(string) bool { return true },
			Send: func(r concurrency.Report) {
				m.reports++
				m.after(2, func() { m.handlers.Handle(&r) })
			},
		}
		s.Queues.Permits.Send = func(d routerate.Demand) { m.after(2, func() { m.issuer.Handle(&d, strconv.Itoa(i)) }) }
	}
	return m
}

func (m *limitMesh) finalize() *limitMesh {
	for _, s := range m.shards {
		s.Queues.ShareConcurrency()
	}
	return m
}

func (m *limitMesh) queue(run int) *queue.Queue {
	return m.shards[run%2].Queues.Lookup(scope.ScopedName("run"+strconv.Itoa(run), "r"))
}

func (m *limitMesh) run(ms int) {
	for range ms {
		m.now++
		m.clock.Now += int64(time.Millisecond)
		for _, s := range m.shards {
			s.Advance(time.Millisecond)
		}
		for _, f := range m.events[m.now] {
			f()
		}
		delete(m.events, m.now)
		m.issuer.Tick()
		m.handlers.Tick()
		for _, s := range m.shards {
			for hasMore := true; hasMore; {
				s.RunPosted()
				s.Queues.ReleaseThrottled()
				s.Queues.Routes.ServeNewQueues()
				s.Queues.Permits.Tick()
				s.Queues.Concurrency.Tick()
				s.Dispatch(func(e *broker.Entry, c *queue.Consumer, msg *broker.Message) { m.deliver(s, e, c, msg) })
				hasMore = s.Queues.Permits.Flush()
				hasMore = s.Queues.Concurrency.Flush() || hasMore
				s.Queues.Routes.ReleaseUnusedSlots(hasMore)
			}
		}
	}
}

func (m *limitMesh) deliver(s *routeShard, e *broker.Entry, c *queue.Consumer, msg *broker.Message) {
	q := c.Source
	c.Occupy(e)
	q.BeginDelivery(e)
	q.MarkOutstanding(e)
	q.RecordDispatch(e, msg)
	keys := []string{"all", "group " + strconv.FormatUint(e.Group, 10), q.Name}
	for _, key := range keys {
		m.running[key]++
		m.started[key]++
		m.peaks[key] = max(m.peaks[key], m.running[key])
	}
	m.after(m.handlerTime, func() {
		for _, key := range keys {
			m.running[key]--
		}
		c.Release(e, nil)
		q.EndDelivery(e)
		q.MarkFinished(e)
		s.Queues.MarkDispatchable(q)
	})
}

func TestRouteConcurrency_SpansRunsAndShards(t *testing.T) {
	const runs, perGroup = 6, 4
	for name, c := range map[string]struct {
		options                   protocol.QueueOptions
		worker, all, group, inRun int // the worker's concurrency, and the most handlers at once
	}{
		"queue_concurrency": {protocol.QueueOptions{QueueConcurrency: 3}, 100, 3, 3, 3},
		"group_concurrency": {protocol.QueueOptions{GroupConcurrency: 2}, 100, 4, 2, 4},
		"both":              {protocol.QueueOptions{QueueConcurrency: 3, GroupConcurrency: 2}, 100, 3, 2, 3},
		"FIFO":              {protocol.QueueOptions{Type: protocol.TypeFIFO, GroupConcurrency: 3}, 100, 6, 3, 2},
		"serial":            {protocol.QueueOptions{Type: protocol.TypeFIFO, Serial: protocol.Some(true), GroupConcurrency: 3}, 100, 3, 3, 1},
		"run_concurrency":   {protocol.QueueOptions{RunConcurrency: 1}, 100, runs, runs, 1},
		"busy worker":       {protocol.QueueOptions{QueueConcurrency: 3, GroupConcurrency: 2}, 1, 1, 1, 1},
		"rate limits":       {protocol.QueueOptions{QueueConcurrency: 1, GroupConcurrency: 1, RateLimit: "200/1s", GroupRateLimit: "100/1s"}, 100, 1, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			m := newLimitMesh(t, c.worker, c.options).finalize()
			for run := range runs {
				m.enqueue(run, 1, perGroup)
				m.enqueue(run, 2, perGroup)
			}
			const messages = 2 * runs * perGroup
			m.run(2 * messages * m.handlerTime / c.all)
			shardtest.Equal(t, "deliveries at half of the ideal throughput", m.started["all"], messages)
			shardtest.Equal(t, "most handlers", m.peaks["all"], c.all)
			m.wantBetween("most handlers of a group", max(m.peaks["group 1"], m.peaks["group 2"]), 1, c.group)
			for run := range runs {
				m.wantBetween("most handlers of a run", m.peaks[m.queue(run).Name], 1, c.inRun)
			}
			m.run(100)
			reports := m.reports
			m.run(2000)
			shardtest.Equal(t, "reports while idle", m.reports, reports)
		})
	}
}

func TestRouteConcurrency_AppliesToEachRunUntilFinalized(t *testing.T) {
	m := newLimitMesh(t, 100, protocol.QueueOptions{QueueConcurrency: 3, RunConcurrency: 2})
	for run := range 4 {
		m.enqueue(run, 0, 2)
	}
	m.run(100)
	shardtest.Equal(t, "most handlers before", m.peaks["all"], 8)
	shardtest.Equal(t, "reports before", m.reports, 0)
	clear(m.peaks)
	for run := range 4 {
		m.finalize().enqueue(run, 0, 2)
	}
	m.run(200)
	shardtest.Equal(t, "most handlers and deliveries afterwards", [2]int{m.peaks["all"], m.started["all"]}, [2]int{3, 16})
}

func TestRouteConcurrency_DefinitionOfOneRunOnlyAddsToIt(t *testing.T) {
	m := newLimitMesh(t, 100, protocol.QueueOptions{GroupConcurrency: 3}).finalize()
	m.shards[0].define("run0", protocol.QueueOptions{GroupConcurrency: 1})
	m.shards[1].define("run1", protocol.QueueOptions{GroupConcurrency: 50})
	m.enqueue(0, 1, 5)
	m.enqueue(1, 1, 50)
	m.run(1000)
	shardtest.Equal(t, "most handlers of both and of run0", [2]int{m.peaks["all"], m.peaks[m.queue(0).Name]}, [2]int{3, 1})
	shardtest.Equal(t, "limits", m.queue(0).Limiter.Limits(), wire.RateLimits{GroupConcurrency: 1, AllExecutions: wire.SharedRates{GroupConcurrency: 3}})
}

func TestRouteConcurrency_NamesTheLimitAndEndsWithIt(t *testing.T) {
	for _, o := range []protocol.QueueOptions{{QueueConcurrency: 1}, {GroupConcurrency: 1}} {
		m := newLimitMesh(t, 100, o).finalize()
		m.handlerTime = 10_000
		m.enqueue(0, 1, 1)
		m.run(100)
		m.enqueue(1, 1, 1)
		m.run(4000)
		q := m.queue(1)
		got := [3]bool{q.Gate() == queue.GateConcurrency, q.Limiter.HoldsForConcurrency(), q.Limiter.IsConcurrencyUnavailable()}
		shardtest.Equal(t, "gate, held group and stall", got, [3]bool{o.QueueConcurrency > 0, o.GroupConcurrency > 0, false})
		m.shards[1].Queues.Stages.Replace(wire.Declarations{"*/r": {}})
		m.run(1)
		shardtest.Equal(t, "deliveries without the limit", m.started["all"], 2)
		shardtest.Equal(t, "limiter", q.Limiter, nil)
	}
}

func TestRouteConcurrency_RunWithManyGroupsLeavesTheirPermitsFree(t *testing.T) {
	m := newLimitMesh(t, 2, protocol.QueueOptions{GroupConcurrency: 1}).finalize()
	const groups = 500
	for group := range uint64(groups) {
		m.enqueue(0, group+1, 1)
	}
	m.run(100)
	m.enqueue(1, groups, 1)
	m.run(10 * m.handlerTime)
	shardtest.Equal(t, "deliveries of the later run", m.started[m.queue(1).Name], 1)
	m.wantBetween("all deliveries", m.started["all"], 26, 30)
}
