package client

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// lineFixture records the events of a line with one slot. A delivery keeps its slot until finish is called.
type lineFixture struct {
	t          *testing.T
	line       *line
	intake     *intake // receives the deliveries of submit
	shard      string  // sends the deliveries of submit
	deliveries map[string]*Delivery

	mu     sync.Mutex
	events []string
}

func withLine(t *testing.T, scenario func(*lineFixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		var pool workerPool
		defer pool.close()
		f := &lineFixture{t: t, deliveries: map[string]*Delivery{}}
		f.line = newLine(&pool, f, protocol.MaxConcurrency)
		f.addIntake(1)
		f.submit("a")
		f.want(0, "start a")
		scenario(f)
	})
}

func (f *lineFixture) addIntake(limit int) {
	f.intake = f.line.addIntake(&limit, func(d *Delivery) {
		d.start()
		f.signal(d.record, "start")
	})
}

func (f *lineFixture) settle(j *deliveryRecord, end settlement) { f.signal(j, end.outcome) }

func (f *lineFixture) signalOverdue(j *deliveryRecord, _ string) { f.signal(j, protocol.SignalOverdue) }

func (f *lineFixture) signal(j *deliveryRecord, signal protocol.Outcome) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.events = append(f.events, string(signal)+" "+j.key)
}

func (f *lineFixture) submit(names ...string) {
	for _, name := range names {
		f.deliveries[name] = &Delivery{record: &deliveryRecord{key: name, shard: f.shard}, intake: f.intake, limit: time.Minute}
		f.line.submit(f.deliveries[name])
	}
}

// finish ends a handler. The line's goroutine would then take the next delivery.
func (f *lineFixture) finish(name string) {
	f.line.finish(f.deliveries[name], time.Now())
	f.line.mu.Lock()
	defer f.line.mu.Unlock()
	f.line.wake()
}

// want advances the time and checks the events since the previous call.
func (f *lineFixture) want(after time.Duration, want string) {
	f.t.Helper()
	<-time.After(after)
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	if got := strings.Join(f.events, ", "); got != want {
		f.t.Errorf("got the events %q, want %q", got, want)
	}
	f.events = nil
}

func TestLine_SendsNoSignalWithoutSurplus(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.want(time.Second, "")
		f.finish("a")
		f.submit("b")
		f.want(time.Second, "start b")
	})
}

func TestLine_DeclinesSurplusAndRotatesSlot(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.submit("b")
		f.want(maxLineWait-1, "")
		f.want(1, "hold b, declined b")
		f.submit("c")
		f.want(0, "hold c, declined c")
		f.finish("a")
		f.submit("slow")
		f.want(time.Second, "hold a, ready b, start slow")
		f.finish("slow")
		f.submit("fast")
		f.want(0, "hold slow, ready c, start fast")
		f.finish("fast")
		f.want(0, "ready a")
	})
}

func TestLine_SkipsRoutersWithoutMessages(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.submit("b", "c")
		f.want(maxLineWait, "hold b, declined b, hold c, declined c")
		f.finish("a")
		f.want(0, "hold a, ready b")
		f.want(refillWait, "ready c, ready a")
	})
}

func TestLine_ForgetsExpiredHolds(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.submit("b")
		f.want(maxLineWait+clientwire.HoldTimeout, "hold b, declined b")
		f.submit("c")
		f.want(0, "hold c, declined c, ready b")
	})
}

func TestLine_OverdueHandlerKeepsSlotUntilItEnds(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.want(time.Minute, "")
		f.line.expire(f.deliveries["a"])
		f.submit("b")
		f.want(0, "overdue a, hold b, declined b")
		f.finish("a")
		f.submit("c")
		f.want(0, "ready b, start c")
	})
}

func TestLine_WaitingDoesNotUseTimeout(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.deliveries["a"].deadline = time.Now().Add(maxLineWait / 2)
		f.submit("b")
		f.want(maxLineWait/2, "")
		f.finish("a")
		f.want(0, "overdue a, start b")
		if got := time.Until(f.deliveries["b"].deadline); got != time.Minute {
			f.t.Errorf("got a timeout of %v, want %v", got, time.Minute)
		}
	})
}

func TestLine_CloseDeclinesWithoutHolds(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.submit("b")
		f.line.close(f.intake)
		f.submit("c")
		f.want(time.Second, "declined b, declined c")
	})
}

func TestLine_DeclinesLaterDeliveriesOfSameQueue(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.submit("b")
		f.want(maxLineWait/2, "")
		f.submit("c")
		f.shard = "other"
		f.submit("d")
		f.want(maxLineWait/2, "hold b, declined b, hold c, declined c")
		f.finish("a")
		f.want(0, "hold a, start d")
	})
}

func TestLine_EnforcesMeshDefault(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		n := f.line.addIntake(nil, f.intake.run)
		submit := func(name string, concurrency uint32) {
			f.line.submit(&Delivery{record: &deliveryRecord{key: name}, intake: n, meshConcurrency: concurrency})
		}
		submit("b", 1)
		submit("c", 1)
		f.want(0, "start b")
		submit("d", 2)
		f.want(maxLineWait, "start c, hold d, declined d")
	})
}

func TestLine_SharesCapacityInOrderOfArrival(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.line.capacity = 2
		f.submit("b") // its intake is full
		f.addIntake(2)
		f.submit("x", "y", "z")
		f.want(0, "start x")
		f.finish("x")
		f.want(0, "start y")
		f.finish("a")
		f.want(0, "start b")
		f.finish("b")
		f.want(time.Second, "start z")
	})
}

func TestLine_RotatesCapacityAmongIntakes(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.line.capacity = 1
		f.addIntake(1)
		f.submit("x")
		f.want(maxLineWait, "hold x, declined x")
		f.finish("a")
		f.submit("y")
		f.want(time.Second, "hold a, ready x, start y")
		f.finish("y")
		f.want(0, "hold y, ready a")
	})
}

func TestLine_IsHungWhenOverdueHandlersFillCapacity(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.line.capacity = 2
		f.addIntake(2)
		f.submit("x")
		f.want(0, "start x")
		for _, name := range []string{"x", "a"} {
			f.line.expire(f.deliveries[name])
			if got, want := f.line.isHung(f.intake), name == "a"; got != want {
				f.t.Errorf("after the timeout of %s, got hung = %t, want %t", name, got, want)
			}
		}
	})
}

func TestLine_DeclinedPrefetchDoesNotDelayOtherRouter(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.submit("b", "c")
		f.shard = "other"
		f.submit("x")
		f.want(maxLineWait, "hold b, declined b, hold c, declined c, hold x, declined x")
		f.finish("a")
		f.shard = ""
		f.submit("b")
		f.want(time.Second, "hold a, ready b, start b")
		f.finish("b")
		f.want(0, "hold b, ready x")
	})
}

func TestLine_DeliveryInTransitDoesNotOvertakeDeclinedOne(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.submit("b", "c")
		f.want(maxLineWait/2, "")
		f.finish("a")
		f.want(maxLineWait/2, "start b, hold c, declined c")
		f.submit("d")
		f.want(0, "hold d, declined d")
	})
}

func TestLine_ReleasesOneHoldPerSharedSlot(t *testing.T) {
	withLine(t, func(f *lineFixture) {
		f.line.capacity = 1
		for _, name := range []string{"b", "c"} {
			f.addIntake(1)
			f.submit(name)
		}
		f.want(maxLineWait, "hold b, declined b, hold c, declined c")
		f.finish("a")
		f.want(0, "hold a, ready b")
	})
}

// A line calls releaseHolds twice for each delivery.
func BenchmarkLine_ReleaseHoldsOf200Queues(b *testing.B) {
	l, now := newLine(nil, nil, 0), time.Now()
	for range 200 {
		l.holds.add(l.addIntake(nil, nil), &deliveryRecord{}, now)
	}
	for b.Loop() {
		l.releaseHolds(0, now)
	}
}
