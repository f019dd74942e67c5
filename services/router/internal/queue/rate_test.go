package queue_test

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// limitedShard is a shard with the FIFO queue "q", whose worker finishes each delivery immediately.
type limitedShard struct {
	*shardtest.Fixture
	version int64
	onStart func(e *broker.Entry)
}

func newLimitedShard(t *testing.T) *limitedShard {
	t.Helper()
	return &limitedShard{Fixture: shardtest.New(t), onStart: func(*broker.Entry) {}}
}

func (f *limitedShard) setLimits(ofQueue, ofGroup protocol.RateLimit) {
	f.version++
	sub := shardtest.FIFO("q", "")
	sub.Stored.UpdatedAt = time.Unix(f.version, 0)
	sub.Stored.RateLimit, sub.Stored.GroupRateLimit = ofQueue, ofGroup
	f.Subscribe("w", sub)
}

// deliveriesAfter advances the clock and returns the bodies that are then delivered.
func (f *limitedShard) deliveriesAfter(d time.Duration) string {
	f.Advance(d)
	f.Queues.ReleaseThrottled()
	var bodies []string
	f.Dispatch(func(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
		c.Source.MarkOutstanding(e)
		c.Source.RecordDispatch(e, m)
		c.Source.MarkFinished(e)
		bodies = append(bodies, string(m.Body))
		f.onStart(e)
	})
	return strings.Join(bodies, " ")
}

// failOver replaces the shard with one that opens now and has a stored message of "q".
func (f *limitedShard) failOver(t *testing.T) {
	t.Helper()
	now, previous := f.Clock, f.Ledger
	f.Fixture = shardtest.New(t)
	f.Ledger.CopyMetadata(previous)
	f.Clock = now
	f.Queues.Open()
	f.Enqueue("q", 1, "m")
}

// The publishes come in bursts with idle periods, timers fire late, and failovers take no time.
func TestRateLimit_HoldsInEveryWindow(t *testing.T) {
	const n, period = 500, int64(time.Second)
	for name, limits := range map[string][2]protocol.RateLimit{
		"queue": {"500/1s", ""}, "group": {"", "500/1s"}, "queue burst": {"500/1s,burst=20", ""}, "group burst": {"", "500/1s,burst=20"},
	} {
		t.Run(name, func(t *testing.T) {
			f, random := newLimitedShard(t), rand.New(rand.NewPCG(1, 2))
			var starts []int64
			f.onStart = func(*broker.Entry) { starts = append(starts, f.Clock.Now) }
			f.setLimits(limits[0], limits[1])
			for range 60_000 {
				switch r := random.IntN(2000); {
				case r < 2:
					if r == 0 {
						f.Queues.Rates.Save()
					}
					f.failOver(t)
					f.setLimits(limits[0], limits[1])
				case r < 4:
					f.Advance(time.Duration(random.Int64N(period / 10)))
				case r < 160:
					for range 10 {
						f.Enqueue("q", 1, "m")
					}
				}
				f.deliveriesAfter(time.Duration(random.Int64N(int64(3 * time.Millisecond))))
			}
			shortest := clock.Never
			for i := n; i < len(starts); i++ {
				shortest = min(shortest, starts[i]-starts[i-n])
			}
			if shortest < period || shortest > period+period/100 {
				t.Errorf("the closest %d deliveries span %v, want 1s to 1.01s", n+1, time.Duration(shortest))
			}
		})
	}
}

func TestRateLimit_BurstSurvivesCleanRestartButNotCrash(t *testing.T) {
	for _, limits := range [][2]protocol.RateLimit{{"1000/24h,burst=30", ""}, {"", "1000/24h,burst=30"}} {
		f := newLimitedShard(t)
		wantStarts := func(what string, after time.Duration, published, want int) {
			t.Helper()
			f.setLimits(limits[0], limits[1])
			for range published {
				f.Enqueue("q", 1, "m")
			}
			shardtest.Equal(t, what, len(strings.Fields(f.deliveriesAfter(after))), want)
		}
		wantStarts("a new queue", 0, 20, 20)
		f.Queues.Rates.Save()
		f.failOver(t)
		wantStarts("after a clean restart", 0, 20, 10)
		f.failOver(t)
		wantStarts("after a crash", 89*time.Second, 50, 0)
		wantStarts("one interval later", time.Second, 0, 1)
		wantStarts("after an hour", time.Hour, 0, 30+9) // 1% of the period is slack
	}
}

func TestRateLimit_LateTimersCostNoThroughput(t *testing.T) {
	for _, limits := range [][2]protocol.RateLimit{{"1000/1s", ""}, {"", "1000/1s"}} {
		f, started := newLimitedShard(t), 0
		f.onStart = func(*broker.Entry) { started++ }
		f.setLimits(limits[0], limits[1])
		for range 2000 {
			f.Enqueue("q", 1, "m")
		}
		for range 200 {
			f.deliveriesAfter(5 * time.Millisecond)
		}
		if started < 980 || started > 1000 {
			t.Errorf("%q: got %d deliveries in a second, want 980 to 1000", limits, started)
		}
	}
}

func TestRateLimit_GroupDoesNotDelayOthersAndLeavesNoState(t *testing.T) {
	f := newLimitedShard(t)
	f.setLimits("", "1/100s")
	f.Enqueue("q", 1, "a1")
	f.Enqueue("q", 1, "a2")
	f.Enqueue("q", 2, "b1")
	shardtest.Equal(t, "first deliveries", f.deliveriesAfter(0), "a1 b1")
	q := f.Queues.Lookup("q")
	_, groups, _, _ := q.GroupCounts()
	shardtest.Equal(t, "non-empty groups", groups, 1)
	f.Enqueue("q", 2, "b2")
	f.Enqueue("q", 3, "c1")
	shardtest.Equal(t, "within the interval", f.deliveriesAfter(100*time.Second), "c1")
	shardtest.Equal(t, "deadline", f.Queues.NextRateDeadline(), f.Clock.Now+int64(time.Second))
	shardtest.Equal(t, "after the interval", f.deliveriesAfter(time.Second), "a2 b2")
	f.deliveriesAfter(101 * time.Second)
	shardtest.Equal(t, "deadline when idle", f.Queues.NextRateDeadline(), clock.Never)
	shardtest.Equal(t, "groups in memory", q.GroupsInMemory(), 0)
}

func TestRateLimit_NewOwnerWaitsOneInterval(t *testing.T) {
	for _, limits := range [][2]protocol.RateLimit{{"1/100s", ""}, {"", "1/100s"}} {
		f := newLimitedShard(t)
		f.failOver(t)
		f.setLimits(limits[0], limits[1])
		shardtest.Equal(t, "within the interval", f.deliveriesAfter(100*time.Second), "")
		shardtest.Equal(t, "after the interval", f.deliveriesAfter(time.Second), "m")
	}
}

func TestRateLimit_CleanRestartDelaysOnlyUsedGroups(t *testing.T) {
	const groups = 3000 // they need several ledger entries
	f := newLimitedShard(t)
	f.setLimits("", "1/24h")
	for group := range uint64(groups) {
		f.Enqueue("q", group+1, "old")
	}
	f.deliveriesAfter(0)
	for restart := range uint64(2) {
		f.Advance(10 * time.Hour)
		f.Queues.Rates.Save()
		f.Clock.Now = int64(time.Second) // each process has its own clock
		f.failOver(t)
		f.setLimits("", "1/24h")
		for group := range uint64(5) {
			f.Enqueue("q", groups+1+5*restart+group, "new")
		}
		shardtest.Equal(t, "after a clean restart", f.deliveriesAfter(0), "new new new new new") //nolint:dupword // five deliveries
	}
	shardtest.Equal(t, "within the old group's interval", f.deliveriesAfter(4*time.Hour), "")
	shardtest.Equal(t, "after that interval", f.deliveriesAfter(15*time.Minute), "m")
	for _, what := range []string{"after a crash", "after a crash and a clean restart"} {
		f.failOver(t)
		f.setLimits("", "1/24h")
		shardtest.Equal(t, what, f.deliveriesAfter(time.Hour), "")
		f.Queues.Rates.Save()
	}
}

func TestRateLimit_ChangeShortensWaitButGrantsNoExtraDelivery(t *testing.T) {
	for _, isGroup := range []bool{false, true} {
		f := newLimitedShard(t)
		set := func(limit protocol.RateLimit) {
			if isGroup {
				f.setLimits("", limit)
			} else {
				f.setLimits(limit, "")
			}
		}
		set("1/1h")
		for _, body := range []string{"1", "2", "3", "4"} {
			f.Enqueue("q", 1, body)
		}
		shardtest.Equal(t, "first delivery", f.deliveriesAfter(0), "1")
		set("1/1h")
		shardtest.Equal(t, "with the same limit", f.deliveriesAfter(time.Minute), "")
		set("1/1s")
		shardtest.Equal(t, "directly after a change", f.deliveriesAfter(0), "")
		shardtest.Equal(t, "one new interval later", f.deliveriesAfter(2*time.Second), "2")
		set(protocol.RateLimitNone)
		shardtest.Equal(t, "without a limit", f.deliveriesAfter(0), "3 4")
		shardtest.Equal(t, "limits", f.Queues.Lookup("q").Limiter.Limits(), wire.RateLimits{})
		shardtest.Equal(t, "deadline", f.Queues.NextRateDeadline(), clock.Never)
	}
}

func TestRateLimit_RefundsOnlyLatestDelivery(t *testing.T) {
	f := newLimitedShard(t)
	f.setLimits("1/100s", "1/1h")
	a, q, started := f.Enqueue("q", 1, "a"), f.Queues.Lookup("q"), f.Clock.Now
	f.Enqueue("q", 2, "b")
	shardtest.Equal(t, "first delivery", f.deliveriesAfter(0), "a")
	q.Limiter.Refund(a, started)
	q.Requeue(a)
	shardtest.Equal(t, "after the refund", f.deliveriesAfter(0), "a")
	shardtest.Equal(t, "after the interval", f.deliveriesAfter(101*time.Second), "b")
	q.Limiter.Refund(a, started)
	q.Requeue(a)
	shardtest.Equal(t, "after a late refund", f.deliveriesAfter(0), "")
}

func TestRateLimit_RemovedQueueLeavesNoTimer(t *testing.T) {
	f := newLimitedShard(t)
	f.setLimits("1/1h", "1/1h")
	f.Enqueue("q", 1, "m")
	f.deliveriesAfter(0)
	f.Queues.Remove(f.Queues.Lookup("q"))
	shardtest.Equal(t, "deadline", f.Queues.NextRateDeadline(), clock.Never)
}

// A group that advances often is otherwise not blocked, and would hide the groups behind it on the broker.
func TestRateLimit_WaitingGroupCountsAsBlocked(t *testing.T) {
	f := newLimitedShard(t)
	f.setLimits("", "10/1s")
	f.Enqueue("q", 1, "first")
	waiting := []*broker.Entry{f.Enqueue("q", 1, "second"), f.Enqueue("q", 1, "third")}
	f.deliveriesAfter(0)
	q := f.Queues.Lookup("q")
	shardtest.Equal(t, "starved", f.Jobs.IsStarved(q), true)
	shardtest.Equal(t, "blocked entries", len(f.Jobs.BlockedEntries(q, waiting, func(*broker.Entry) bool { return true })), 2)
}

func TestRateTimers_AreRemovedOnceHalfAreStale(t *testing.T) {
	f := shardtest.New(t)
	for i := range 10 {
		name := strconv.Itoa(i)
		f.Subscribe(name, wire.Subscription{Queue: name, Concurrency: 2, Stored: wire.StoredOptions{QueueOptions: protocol.QueueOptions{RateLimit: "1/1m"}, UpdatedAt: time.Now()}})
		f.Enqueue(name, 0, "a")
		f.Enqueue(name, 0, "b")
	}
	f.Dispatch(func(e *broker.Entry, c *queue.Consumer, m *broker.Message) { c.Source.RecordDispatch(e, m) })
	for i, want := range []int{10, 10, 10, 10, 5, 5} {
		f.Queues.Remove(f.Queues.Lookup(strconv.Itoa(i)))
		shardtest.Equal(t, "timers", f.Queues.RateTimerCount(), want)
	}
	f.Advance(2 * time.Minute)
	f.Queues.ReleaseThrottled()
	shardtest.Equal(t, "timers after their time", f.Queues.RateTimerCount(), 0)
}
