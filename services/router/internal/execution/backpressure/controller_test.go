package backpressure

import (
	"cmp"
	"math"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const large = maxBudgetMessages + 1

// fixture has an execution with the stages a, b and c. Stage a has a ready message and a worker.
type fixture struct {
	*shardtest.Fixture

	t     *testing.T
	c     Controller
	items map[string]item.Counts // by route
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Fixture: shardtest.New(t), t: t}
	f.c = Controller{Clock: &f.Clock, Queues: &f.Queues, Executions: &f.Fake.Executions, Admission: &f.Fake.Admission, Limits: f, Items: f}
	f.Queues.Stages.Replace(wire.Declarations{"*/a": {}, "*/b": {}, "*/c": {}})
	f.Subscribe("a", wire.Subscription{Queue: f.queue("a").Name, Concurrency: 100})
	f.fill("a", 1)
	return f
}

func (*fixture) QueueCapacity() (messages, bytes int64) { return math.MaxInt64, math.MaxInt64 }

func (f *fixture) Counts(queueName string) item.Counts { return f.items[scope.Template(queueName)] }

func (f *fixture) setItems(route string, n item.Counts) {
	f.items = map[string]item.Counts{route: n}
	f.queue(route).Pressure().BacklogChanged()
}

func (f *fixture) queue(route string) *queue.Queue {
	defer f.Queues.Routes.ServeNewQueues()
	return f.Queues.GetOrCreate(scope.ScopedName("e", route))
}

func (f *fixture) fill(route string, n int) (all []*broker.Entry) {
	name := f.queue(route).Name
	for range n {
		all = append(all, f.Enqueue(name, 0, ""))
	}
	return all
}

func (f *fixture) emit(from, to string, n int) []*broker.Entry {
	f.c.Blocks(f.queue(from))
	f.c.Sent(f.queue(from), f.queue(to).Name, int64(n), 0)
	return f.fill(to, n)
}

func (f *fixture) remove(entries []*broker.Entry) {
	for _, e := range entries {
		f.Backlog.Unlink(e)
	}
}

// wantWait checks the routes for which a route waits, and then empties the dispatch round.
func (f *fixture) wantWait(route, want string) {
	f.t.Helper()
	f.c.Tick()
	shardtest.Equal(f.t, route+" is blocked", f.c.Blocks(f.queue(route)), want != "")
	shardtest.Equal(f.t, route+" waits for", strings.Join(f.queue(route).WaitsFor(), " "), want)
	for f.Queues.HasRound() {
		f.Queues.NextInRound()
	}
}

// wantResumed checks that the next tick schedules stage a.
func (f *fixture) wantResumed() {
	f.t.Helper()
	f.c.Tick()
	shardtest.Equal(f.t, "a is scheduled", f.Queues.NextInRound() == f.queue("a"), true)
	f.wantWait("a", "")
}

// fillWindow starts deliveries of stage a, as if prefetch had no limit, and returns the number in flight.
func (f *fixture) fillWindow() int {
	q := f.queue("a")
	for q.InFlight() < 10_000 && !f.c.Blocks(q) {
		q.BeginDelivery(nil)
		q.Consumers[0].InFlight++
		q.LastDispatch.At = f.Clock.Now
	}
	return q.InFlight()
}

func TestController_ResumesAtHalfOfTheThreshold(t *testing.T) {
	f := newFixture(t)
	backlog := f.emit("a", "b", maxBudgetMessages)
	f.wantWait("a", "")
	f.fill("b", 1)
	f.wantWait("a", "b")
	f.remove(backlog[:maxBudgetMessages/2])
	shardtest.Equal(t, "deadline while waiting", f.c.NextDeadline(), f.Clock.Now+recheckInterval)
	f.wantWait("a", "b")
	f.remove(backlog[maxBudgetMessages-1:])
	shardtest.Equal(t, "deadline after the drain", f.c.NextDeadline(), f.Clock.Now)
	f.wantResumed()
}

func TestController_ResumesWhenThresholdRises(t *testing.T) {
	f := newFixture(t)
	f.Fake.Admission.UsedShare = 1
	f.emit("a", "b", maxBudgetMessages/4)
	f.wantWait("a", "b")
	f.Fake.Admission.UsedShare = 0
	f.Clock.Now += recheckInterval
	f.wantResumed()
}

func TestController_Threshold(t *testing.T) {
	for name, tc := range map[string]struct {
		fullness       float64
		size           int64
		inFlight, want int
		refillTime     time.Duration
	}{
		"a quarter of the quota":    {fullness: 0.25, want: 2048},
		"exceeded quota":            {fullness: 1.5, want: 32},
		"large messages":            {size: 1 << 20, want: 16},
		"large messages, no quota":  {size: 1 << 20, fullness: 1, want: 0},
		"many workers and no quota": {fullness: 1, inFlight: 1000, want: 4032},
		"slow predecessor":          {inFlight: 10, refillTime: 5 * time.Second, want: 4096 + 10_000 + 40},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.Fake.Admission.UsedShare = tc.fullness
			f.wantWait("a", "")
			f.c.Acknowledged(f.queue("a"), tc.refillTime)
			f.emit("a", "b", 0)
			b := f.queue("b")
			f.c.Acknowledged(b, 10*time.Millisecond)
			for range tc.inFlight {
				b.BeginDelivery(nil)
			}
			b.AddStaged(int64(tc.want), int64(tc.want)*tc.size)
			f.wantWait("a", "")
			b.AddStaged(1, tc.size)
			f.wantWait("a", "b")
		})
	}
}

func TestController_WaitsInsideCycleForHeavierBacklog(t *testing.T) {
	const pageSize = 40_000
	f := newFixture(t)
	f.emit("b", "a", large) // links
	f.c.Sent(f.queue("a"), f.queue("b").Name, large, large*pageSize)
	pages := f.fill("b", large)
	f.wantWait("a", "b")
	f.wantWait("b", "")
	f.emit("b", "exit", large)
	f.wantWait("b", "exit")
	f.remove(pages)
	f.wantWait("a", "")
}

func TestController_DeliversNewestOfLargeRecursion(t *testing.T) {
	for backlog, isNewest := range map[int]bool{10: false, large: true} {
		f := newFixture(t)
		newest := f.emit("a", "a", backlog)[backlog-1]
		f.wantWait("a", "")
		f.Queues.MarkDispatchable(f.queue("a"))
		var first *broker.Entry
		f.Dispatch(func(e *broker.Entry, _ *queue.Consumer, _ *broker.Message) { first = cmp.Or(first, e) })
		shardtest.Equal(t, "the newest of "+strconv.Itoa(backlog)+" is first", first == newest, isNewest)
	}
}

func TestController_CountsItemsElsewhere(t *testing.T) {
	for name, tc := range map[string]struct {
		items  item.Counts
		budget int64
		want   string
	}{
		"retries":                {items: item.Counts{Absent: large}, want: "b"},
		"scheduled":              {items: item.Counts{Absent: large, Scheduled: large}},
		"on a broker":            {items: item.Counts{Pending: large}, want: "b"},
		"failed":                 {items: item.Counts{Failed: large}, want: "b"},
		"within the budget":      {items: item.Counts{Failed: large}, budget: large},
		"budget spent by a skip": {items: item.Counts{Failed: large, Skipped: 1}, budget: large, want: "b"},
		"skipped":                {items: item.Counts{Skipped: large}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.Queues.Stages.Replace(wire.Declarations{"*/a": {}, "*/b": {Applied: protocol.QueueOptions{MaxFailed: protocol.Some(tc.budget)}}})
			f.emit("a", "b", 0)
			f.setItems("b", tc.items)
			f.wantWait("a", tc.want)
		})
	}
}

func TestController_CountsBlockedFIFOGroupsWithTheirDeadLetters(t *testing.T) {
	f := newFixture(t)
	f.Subscribe("b", shardtest.FIFO(f.queue("b").Name, protocol.DeadLetterBlock))
	f.emit("a", "b", large)
	f.wantWait("a", "b")
	f.queue("b").Block(0, protocol.MessageID{1, 1})
	f.wantResumed()
	f.setItems("b", item.Counts{Failed: 1})
	f.wantWait("a", "b")
	f.queue("b").Unblock(0)
	f.wantWait("a", "b")
}

func TestController_CountsDelayedFIFOGroups(t *testing.T) {
	f := newFixture(t)
	q := f.queue("b")
	f.Subscribe("b", shardtest.FIFO(q.Name, protocol.DeadLetterBlock))
	first := f.emit("a", "b", large)[0]
	f.wantWait("a", "b")
	f.Backlog.Unlink(first)
	q.MarkOutstanding(first)
	f.Backlog.Pause(first)
	f.wantWait("a", "b")
}

func TestController_IgnoresDelayedMessagesAndOtherExecutions(t *testing.T) {
	f := newFixture(t)
	other := f.Queues.GetOrCreate("/queue/other/b")
	for _, e := range f.emit("a", "b", large) {
		f.Backlog.Unlink(e)
		f.Backlog.Pause(e)
	}
	other.AddStaged(large, 0)
	f.c.Sent(f.queue("a"), other.Name, large, 0)
	f.wantWait("a", "")
}

func TestController_RestoresEdges(t *testing.T) {
	f := newFixture(t)
	for i := range 100 {
		f.Fake.Executions.Edges = append(f.Fake.Executions.Edges, [2]string{"a", strconv.Itoa(i)})
		f.fill(strconv.Itoa(i), 1)
	}
	f.fill("99", large)
	f.wantWait("a", "99")
	f.c.Forget(f.queue("99"))
	f.wantResumed()
	for _, q := range f.Queues.All() {
		f.c.Forget(q)
	}
	shardtest.Equal(t, "graphs", len(f.c.graphs), 0)
}

func TestController_StageOptsOut(t *testing.T) {
	f := newFixture(t)
	f.emit("a", "b", large)
	f.wantWait("a", "b")
	f.Queues.Stages.Replace(wire.Declarations{"*/a": {Applied: protocol.QueueOptions{Backpressure: protocol.Some(false)}}})
	f.wantResumed()
}

func TestController_WaitIsNoStall(t *testing.T) {
	f := newFixture(t)
	f.emit("a", "b", large)
	f.wantWait("a", "b")
	f.queue("a").StalledFor(f.Clock.Now)
	f.Advance(time.Hour)
	shardtest.Equal(t, "stalled for", f.queue("a").StalledFor(f.Clock.Now), 0)
}

func TestController_DeliversAwaitedMessageIfSuccessorIsStuck(t *testing.T) {
	f := newFixture(t)
	f.emit("a", "b", large)
	awaited := f.fill("a", 1)[0]
	f.c.Await(awaited, time.Minute)
	f.wantWait("a", "b") // without a worker, no handler of b can be waiting
	f.Subscribe("b", wire.Subscription{Queue: f.queue("b").Name})
	f.queue("b").LastDispatch.At = f.Clock.Now
	f.wantWait("a", "b")
	f.Advance(time.Second)
	f.wantResumed()
	queue.MarkSettled(awaited)
	f.wantWait("a", "b")
}

func TestController_IgnoresSuccessorTemporarily(t *testing.T) {
	f := newFixture(t)
	f.emit("a", "b", large)
	f.wantWait("a", "b")
	f.c.Ignore(f.queue("b"), time.Second)
	f.wantResumed()
	f.Advance(time.Second)
	f.emit("a", "b", 1)
	f.wantWait("a", "b")
}

func TestWindow_FollowsFanOut(t *testing.T) {
	for name, tc := range map[string]struct {
		output   size
		duration time.Duration
		fullness float64
		want     int
	}{
		"last stage":           {want: 10_000},
		"no fan-out":           {output: size{1, 100}, want: 4096},
		"no fan-out, no quota": {output: size{1, 100}, fullness: 1, want: 100},
		"fan-out":              {output: size{1000, 0}, want: 4},
		"fan-out, no quota":    {output: size{1000, 0}, fullness: 1, want: 1},
		"large follow-ups":     {output: size{2, 1 << 20}, want: 16},
		"medium handler":       {output: size{1000, 0}, duration: time.Second / 2, fullness: 1, want: 20},
		"slow handler":         {output: size{1000, 0}, duration: time.Second, want: 100},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.Fake.Admission.UsedShare = tc.fullness
			f.wantWait("a", "")
			for range 1000 {
				f.c.Sent(f.queue("a"), f.queue("b").Name, tc.output.messages, tc.output.bytes)
				f.c.Acknowledged(f.queue("a"), tc.duration)
			}
			if got := f.fillWindow(); got < tc.want || got > tc.want*11/10 {
				t.Errorf("got %d deliveries in flight, want %d to a tenth more", got, tc.want)
			}
		})
	}
}

func TestWindow_OpensForSlowHandlerBeforeItsFirstOutcome(t *testing.T) {
	f := newFixture(t)
	shardtest.Equal(t, "first deliveries", f.fillWindow(), 16)
	for _, want := range []int{32, 64, 100} {
		f.Advance(growthInterval)
		shardtest.Equal(t, "deadline", f.c.NextDeadline(), f.Clock.Now)
		f.c.Tick()
		shardtest.Equal(t, "later deliveries", f.fillWindow(), want)
	}
	shardtest.Equal(t, "deadline with busy handlers", f.c.NextDeadline(), clock.Never)
}

func TestController_MessageAllocatesNothing(t *testing.T) {
	f := newFixture(t)
	f.emit("a", "b", 1)
	a, b := f.queue("a"), f.queue("b")
	a.BeginDelivery(nil)
	shardtest.Equal(t, "allocations", testing.AllocsPerRun(100, func() {
		f.c.Blocks(a)
		f.c.Sent(a, b.Name, 1, 1)
		f.c.Acknowledged(a, time.Millisecond)
		b.AddStaged(1, 1)
		f.c.Tick()
	}), 0)
}
