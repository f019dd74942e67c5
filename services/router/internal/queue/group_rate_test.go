package queue_test

import (
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
)

// rateMesh connects two shards and one worker of the stage "r" to an issuer. Time advances in steps of 1 ms, and the
// round trip is 4 ms.
type rateMesh struct {
	t           *testing.T
	shards      []*routeShard
	clock       clock.Tick
	issuer      routerate.Issuer
	events      map[int][]func() // by time
	now         int              // in milliseconds
	handlerTime int
	demands     int
	starts      map[uint64][]int // by group
}

func newRateMesh(t *testing.T, concurrency int, o protocol.QueueOptions) *rateMesh {
	t.Helper()
	m := &rateMesh{t: t, events: map[int][]func(){}, handlerTime: 1, starts: map[uint64][]int{}}
	m.issuer = routerate.Issuer{Clock: &m.clock, Log: slog.New(slog.DiscardHandler), Ledger: m, Lease: m}
	m.issuer.Send = func(replyTo string, g routerate.Grant) {
		i, _ := strconv.Atoi(replyTo)
		m.after(2, func() { m.shards[i].Queues.Permits.Handle(&g) })
	}
	m.issuer.Open()
	w := allExecutions(concurrency, wire.StoredOptions{})
	for i := range 2 {
		s := newRouteShard(t)
		s.Queues.Permits.Send = func(d routerate.Demand) {
			m.demands++
			m.after(2, func() { m.issuer.Handle(&d, strconv.Itoa(i)) })
		}
		s.Advance(2 * time.Hour) // ends the intervals that a previous owner may have started
		s.Queues.Stages.Replace(wire.Declarations{"*/r": {Applied: o}})
		s.Queues.Routes.SyncWorker(w)
		m.shards = append(m.shards, s)
	}
	return m
}

func (*rateMesh) Epoch() uint64                          { return 1 }
func (*rateMesh) WorkerEpoch() uint64                    { return 1 }
func (*rateMesh) HoldsLease() bool                       { return true }
func (*rateMesh) AllMetadata() iter.Seq2[string, []byte] { return maps.All(map[string][]byte{}) }

func (m *rateMesh) PutMetadata(_ string, _ []byte, tag any) error {
	m.after(1, tag.(broker.CommitNotifier).Committed)
	return nil
}

func (m *rateMesh) after(ms int, f func()) { m.events[m.now+ms] = append(m.events[m.now+ms], f) }

// enqueue adds n messages of a group to a run, whose number selects its shard.
func (m *rateMesh) enqueue(run int, group uint64, n int) {
	for range n {
		m.shards[run%2].Enqueue(scope.ScopedName("run"+strconv.Itoa(run), "r"), group, "")
	}
}

func (m *rateMesh) advance(ms int) {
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
		for _, s := range m.shards {
			m.tick(s)
		}
	}
}

func (m *rateMesh) tick(s *routeShard) {
	for hasMore := true; hasMore; {
		s.RunPosted()
		s.Queues.ReleaseThrottled()
		s.Queues.Routes.ServeNewQueues()
		s.Queues.Permits.Tick()
		s.Dispatch(func(e *broker.Entry, c *queue.Consumer, msg *broker.Message) {
			q := c.Source
			c.Occupy(e)
			q.BeginDelivery(e)
			q.MarkOutstanding(e)
			q.RecordDispatch(e, msg)
			m.starts[q.GroupID(e)] = append(m.starts[q.GroupID(e)], m.now)
			m.after(m.handlerTime, func() {
				c.Release(e, nil)
				q.EndDelivery(e)
				q.MarkFinished(e)
				s.Queues.MarkDispatchable(q)
			})
		})
		hasMore = s.Queues.Permits.Flush()
		s.Queues.Routes.ReleaseUnusedSlots(hasMore)
	}
}

func (m *rateMesh) wantBetween(what string, got, low, high int) {
	m.t.Helper()
	if got < low || got > high {
		m.t.Errorf("%s: got %d, want %d to %d", what, got, low, high)
	}
}

// wantPerSecond checks that no second has more than count of the starts.
func (m *rateMesh) wantPerSecond(starts []int, count int) {
	m.t.Helper()
	for i := count; i < len(starts); i++ {
		m.wantBetween("milliseconds between starts", starts[i]-starts[i-count], 1000, m.now)
	}
}

func (m *rateMesh) allStarts() []int {
	return slices.Sorted(slices.Values(slices.Concat(slices.Collect(maps.Values(m.starts))...)))
}

func TestGroupRate_SpansExecutions(t *testing.T) {
	for name, c := range map[string]struct {
		options     protocol.QueueOptions
		concurrency int
		handlerTime int
	}{
		"concurrent":        {protocol.QueueOptions{}, 10, 1},
		"FIFO":              {protocol.QueueOptions{Type: protocol.TypeFIFO}, 10, 1},
		"priorities":        {protocol.QueueOptions{MaxPriority: 3}, 10, 1},
		"group_concurrency": {protocol.QueueOptions{GroupConcurrency: 1}, 10, 30},
		"rate_limit":        {protocol.QueueOptions{RateLimit: "50/1s"}, 10, 1},
		"one slot":          {protocol.QueueOptions{}, 1, 20},
	} {
		t.Run(name, func(t *testing.T) {
			c.options.GroupRateLimit = "5/1s"
			m := newRateMesh(t, c.concurrency, c.options)
			m.handlerTime = c.handlerTime
			for run := range 4 {
				m.enqueue(run, 1, 50)
			}
			m.enqueue(0, 2, 50)
			m.shards[1].define("run1", protocol.QueueOptions{GroupRateLimit: protocol.RateLimitNone})
			m.advance(5000)
			for _, group := range []uint64{1, 2} {
				m.wantBetween("starts of a group", len(m.starts[group]), 23, 25)
				m.wantPerSecond(m.starts[group], 5)
			}
			m.enqueue(0, 3, 1)
			m.advance(100)
			m.wantBetween("starts of a new group", len(m.starts[3]), 1, 1)
		})
	}
}

func TestGroupRate_SerialQueuesShareOneGroup(t *testing.T) {
	m := newRateMesh(t, 10, protocol.QueueOptions{Type: protocol.TypeFIFO, Serial: protocol.Some(true), GroupRateLimit: "5/1s"})
	for i := range 40 {
		m.enqueue(i%4, uint64(i), 1)
	}
	m.advance(5000)
	m.wantBetween("starts", len(m.starts[0]), 23, 25)
}

func TestGroupRate_MeetsThePermitsOfTheRoute(t *testing.T) {
	m := newRateMesh(t, 10, protocol.QueueOptions{RateLimit: "10/1s", GroupRateLimit: "5/1s"})
	for i := range 20 {
		m.enqueue(i, uint64(i%5), 20)
	}
	m.advance(5000)
	m.wantBetween("starts", len(m.allStarts()), 45, 50)
	m.wantPerSecond(m.allStarts(), 10)
	for _, starts := range m.starts {
		m.wantPerSecond(starts, 5)
	}
}

func TestGroupRate_BusyWorkerCausesFewDemandsAndGroupsTakeTurns(t *testing.T) {
	m := newRateMesh(t, 2, protocol.QueueOptions{GroupRateLimit: "100/1s"})
	m.handlerTime = 100
	for group := range uint64(1000) {
		m.enqueue(0, group, 2)
	}
	m.advance(5000)
	n := len(m.allStarts())
	m.wantBetween("starts", n, 92, 100)
	m.wantBetween("groups with a start", len(m.starts), n, n)
	m.wantBetween("demands", m.demands, n, 4*n)
}

func TestGroupRate_ThrottledGroupsDoNotHoldUpOthers(t *testing.T) {
	const groups = 5000
	m := newRateMesh(t, 1000, protocol.QueueOptions{GroupRateLimit: "1/1h"})
	for group := range uint64(groups) {
		m.enqueue(0, group, 1)
	}
	m.advance(300)
	m.wantBetween("groups with a start", len(m.starts), groups, groups)
	for group := range uint64(groups + 1) {
		m.enqueue(1, group, 1)
	}
	m.advance(300)
	m.wantBetween("starts, with the last group of the second run", len(m.allStarts()), groups+1, groups+1)
}

func TestGroupRate_ChangesReleaseWaitingGroups(t *testing.T) {
	for _, limit := range []protocol.RateLimit{"100/1s", protocol.RateLimitNone} {
		m := newRateMesh(t, 10, protocol.QueueOptions{GroupRateLimit: "1/1h"})
		m.enqueue(0, 1, 5)
		m.advance(100)
		m.shards[0].define("run0", protocol.QueueOptions{GroupConcurrency: 2}) // replaces the limiter
		m.advance(100)
		m.wantBetween("starts before the change", len(m.starts[1]), 1, 1)
		m.shards[0].define("*", protocol.QueueOptions{GroupRateLimit: limit})
		m.advance(200)
		m.wantBetween("starts with "+string(limit), len(m.starts[1]), 5, 5)
	}
}
