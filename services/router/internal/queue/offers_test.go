package queue_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// enqueueRefused adds a message whose grace period has just begun under a previous owner of the shard.
func enqueueRefused(f *shardtest.Fixture, group uint64, body string) {
	e, meta := f.Enqueue("q", group, body), broker.Meta{Snoozes: 1, IncompatibleSince: f.Clock.Wall}
	e.SetFailures(&meta)
	f.Builtin.Metas[e] = meta
}

// refuseFor refuses every delivery for d, in which only timers cause a dispatch. It counts the refusals by kind.
func refuseFor(f *shardtest.Fixture, d time.Duration) map[queue.Refusal]int {
	counts := make(map[queue.Refusal]int)
	for end := f.Clock.Now + int64(d); f.Clock.Now < end; {
		f.Consumers.Tick()
		f.Dispatch(func(e *broker.Entry, c *queue.Consumer, _ *broker.Message) {
			kind := c.Refuse(e, "unknown field", f.Clock.Now)
			counts[kind]++
			if kind == queue.RefusalFinal {
				c.Source.MarkFinished(e)
			} else {
				c.Source.Requeue(e)
			}
		})
		f.Advance(time.Duration(min(end, f.Consumers.NextDeadline()) - f.Clock.Now))
	}
	return counts
}

func TestOffers_PacesLargeBacklog(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("old", wire.Subscription{Queue: "q"})
	for range 100_000 {
		enqueueRefused(f, 0, "refused")
	}
	shardtest.Equal(t, "refusals in 10 s", refuseFor(f, 10*time.Second-time.Millisecond)[queue.RefusalRepeated], 1000)
	f.Enqueue("q", 0, "other")
	shardtest.Equal(t, "between probes", f.Deliveries(), "other>old")
	f.Subscribe("new", wire.Subscription{Queue: "q", Concurrency: 2})
	shardtest.Equal(t, "with a new worker", f.Deliveries(), "refused>new refused>new") //nolint:dupword // consecutive deliveries
}

func TestOffers_BacksOffForDefaultGracePeriod(t *testing.T) {
	f := shardtest.New(t)
	f.Queues.MarkRegistryLoaded()
	f.Subscribe("old", wire.Subscription{Queue: "q"})
	enqueueRefused(f, 0, "refused")
	// The offers are at 0, 1, 2, 4 ... 512 s, and then every 5 minutes.
	shardtest.Equal(t, "refusals", refuseFor(f, time.Hour)[queue.RefusalRepeated], 21)
	shardtest.Equal(t, "final refusals", refuseFor(f, time.Millisecond)[queue.RefusalFinal], 1)
	shardtest.Equal(t, "status", f.Queues.Lookup("q").Refusals().Status(), nil)
}

func TestOffers_FinalRefusalWaitsForUnknownAndBusyWorkers(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("old", wire.Subscription{Queue: "q"})
	enqueueRefused(f, 0, "refused")
	shardtest.Equal(t, "without the registry", refuseFor(f, time.Hour+time.Second)[queue.RefusalFinal], 0)
	busy := f.Subscribe("busy", wire.Subscription{Queue: "q"})
	f.Consumers.ConsumerOf(busy, f.Queues.Lookup("q")).HoldSlot(f.Clock.Now)
	f.Queues.MarkRegistryLoaded()
	shardtest.Equal(t, "with a busy worker", len(refuseFor(f, time.Hour)), 0)
	f.Consumers.Sync(busy, "", nil)
	shardtest.Equal(t, "while it may be restarting", refuseFor(f, 5*time.Minute)[queue.RefusalFinal], 0)
	shardtest.Equal(t, "after it has left", refuseFor(f, time.Second)[queue.RefusalFinal], 1)
}

func TestOffers_OverdueMessageSurvivesRestartOfBusyWorker(t *testing.T) {
	f := shardtest.New(t)
	f.Queues.MarkRegistryLoaded()
	f.Subscribe("old", wire.Subscription{Queue: "q"})
	c := f.Consumers.ConsumerOf(f.Subscribe("busy", wire.Subscription{Queue: "q"}), f.Queues.Lookup("q"))
	c.HoldSlot(f.Clock.Now)
	enqueueRefused(f, 0, "refused")
	refuseFor(f, 2*time.Hour)
	draining := c.Subscription
	draining.Draining = true
	f.Consumers.Sync(c.Worker, "", []wire.Subscription{draining})
	shardtest.Equal(t, "final refusals", refuseFor(f, time.Minute)[queue.RefusalFinal], 0)
	f.Subscribe("restarted", wire.Subscription{Queue: "q"})
	shardtest.Equal(t, "deliveries", f.Deliveries(), "refused>restarted")
}

func TestOffers_NewOwnerWaitsForWorkersToReconnect(t *testing.T) {
	f := shardtest.New(t)
	enqueueRefused(f, 0, "refused")
	f.Advance(2 * time.Hour)
	f.Queues.MarkRegistryLoaded()
	f.Subscribe("old", wire.Subscription{Queue: "q"})
	shardtest.Equal(t, "final refusals in 5 minutes", refuseFor(f, 5*time.Minute)[queue.RefusalFinal], 0)
	shardtest.Equal(t, "final refusals afterwards", refuseFor(f, time.Second)[queue.RefusalFinal], 1)
}

func TestOffers_TakesTurnsWithOtherGroups(t *testing.T) {
	f := shardtest.New(t)
	w := f.Subscribe("w", wire.Subscription{Queue: "q"})
	c := f.Consumers.ConsumerOf(w, f.Queues.Lookup("q"))
	for range 3 {
		enqueueRefused(f, 1, "a")
	}
	shardtest.Equal(t, "first delivery", f.Deliveries(), "a>w")
	f.Enqueue("q", 2, "b")
	f.Enqueue("q", 2, "b")
	for _, want := range []string{"b>w", "a>w", "b>w", "a>w"} {
		c.InFlight--
		f.Queues.MarkDispatchable(f.Queues.Lookup("q"))
		shardtest.Equal(t, "delivery", f.Deliveries(), want)
	}
}

func TestOffers_SortsInShortTurnsAfterWorkerChange(t *testing.T) {
	f := shardtest.New(t)
	f.Subscribe("old", wire.Subscription{Queue: "q"})
	for range 1000 {
		enqueueRefused(f, 0, "refused")
	}
	refuseFor(f, time.Millisecond)
	q := f.Queues.Lookup("q")
	f.Subscribe("new", wire.Subscription{Queue: "q"})
	shardtest.Equal(t, "messages moved by the subscription", q.UnsortedCount(), 0)
	(&queue.Selector{Clock: &f.Clock, Queues: &f.Queues, Jobs: &f.Jobs}).DeliverNext(q)
	if n := q.UnsortedCount(); n == 0 || n > 10 {
		t.Errorf("got %d messages moved by one turn, want 1 to 10", n)
	}
	shardtest.Equal(t, "deliveries", f.Deliveries(), "refused>new")
}
