package delivery

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

const name = "/queue/e/r"

type expiryFixture struct {
	*shardtest.Fixture
	expirer Expirer
}

func newExpiryFixture(t *testing.T) *expiryFixture {
	t.Helper()
	f := &expiryFixture{Fixture: shardtest.New(t)}
	f.expirer = Expirer{
		Clock: &f.Clock, Ledger: f.Ledger, Stores: &f.Stores, Queues: &f.Queues, Backlog: &f.Backlog, Tracker: &Tracker{},
	}
	return f
}

// track stores a message that expires after ttl. Its entry has not joined its queue.
func (f *expiryFixture) track(s *shardtest.Store, body string, ttl time.Duration) *broker.Entry {
	e := f.NewEntry(s, name, 0, body)
	s.Messages[e].SetExpiry(time.Unix(0, f.Clock.Wall).Add(ttl))
	f.expirer.Track(e)
	return e
}

func (f *expiryFixture) publish(body string, ttl time.Duration) *broker.Entry {
	e := f.track(f.Builtin, body, ttl)
	f.Queues.Of(e).Add(e)
	return e
}

// expiredAfter advances the clock, runs the expirer and returns the total of expired messages.
func (f *expiryFixture) expiredAfter(d time.Duration) uint64 {
	f.Advance(d)
	f.expirer.Tick()
	return f.Count(name, ledger.ExpiredUnstarted)
}

func TestExpirer_RemovesOnlyUnstartedMessages(t *testing.T) {
	t.Parallel()
	f := newExpiryFixture(t)
	f.publish("expired", time.Minute)
	f.publish("failed", time.Minute).Attempt = 2
	f.publish("lost", time.Minute).SetFailures(&broker.Meta{WorkerLost: 1})
	f.publish("redriven", time.Minute).Generation = 1
	f.publish("later", time.Hour)
	shardtest.Equal(t, "deadline", f.expirer.NextDeadline(), f.Clock.Now+int64(time.Minute))
	shardtest.Equal(t, "expired early", f.expiredAfter(time.Minute-1), 0)
	shardtest.Equal(t, "expired", f.expiredAfter(1), 1)
	f.Subscribe("w", wire.Subscription{Queue: name, Concurrency: 10})
	shardtest.Equal(t, "deliveries", f.Deliveries(), "failed>w lost>w redriven>w later>w")
}

func TestExpirer_WaitsForRecoveryAndHolds(t *testing.T) {
	t.Parallel()
	f := newExpiryFixture(t)
	e := f.track(f.Builtin, "a", time.Second)
	q := f.Queues.Of(e)
	q.HoldForRecovery(e)
	shardtest.Equal(t, "expired while it may be running", f.expiredAfter(time.Minute), 0)
	q.FinishRecovery()
	q.SetHold(queue.HoldDeliveries)
	shardtest.Equal(t, "expired during a hold", f.expiredAfter(recheckInterval), 0)
	q.SetHold(queue.HoldNone)
	shardtest.Equal(t, "expired", f.expiredAfter(recheckInterval), 1)
	shardtest.Equal(t, "deadline", f.expirer.NextDeadline(), clock.Never)
}

// In an overloaded group, the next message expires before the removal of the previous one is committed.
func TestExpirer_AdvancesFIFOGroupBeforeCommit(t *testing.T) {
	t.Parallel()
	f := newExpiryFixture(t)
	f.Subscribe("w", shardtest.FIFO(name, ""))
	swept := f.publish("swept", time.Second)
	skipped := f.publish("skipped", 2*time.Second)
	f.publish("first", time.Hour)
	f.publish("second", time.Hour)
	shardtest.Equal(t, "expired by the sweep", f.expiredAfter(time.Second), 1)
	f.Advance(time.Second)
	var delivered string
	deliver := func(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
		if !f.expirer.DiscardIfExpired(e, m) {
			c.Source.MarkOutstanding(e)
			delivered += string(m.Body)
		}
	}
	f.Dispatch(deliver)
	shardtest.Equal(t, "delivered before the commits", delivered, "first")
	f.Queues.Of(swept).MarkFinished(swept)
	f.Queues.Of(skipped).MarkFinished(skipped)
	f.Dispatch(deliver)
	shardtest.Equal(t, "delivered after the commits", delivered, "first")
}

func TestDiscardIfExpired_CoversWhatTheSweepHasNotReached(t *testing.T) {
	t.Parallel()
	f := newExpiryFixture(t)
	f.publish("kept", time.Hour)
	for range 2 * maxPerSweep {
		f.publish("expired", time.Second)
	}
	shardtest.Equal(t, "expired by one sweep", f.expiredAfter(time.Second), maxPerSweep)
	f.Subscribe("w", wire.Subscription{Queue: name})
	var delivered string
	f.Dispatch(func(e *broker.Entry, _ *queue.Consumer, m *broker.Message) {
		if !f.expirer.DiscardIfExpired(e, m) {
			delivered += string(m.Body)
		}
	})
	shardtest.Equal(t, "delivered", delivered, "kept")
	shardtest.Equal(t, "expired", f.expiredAfter(time.Second), 2*maxPerSweep)
}

func TestTrack_DropsTimersOfSettledMessages(t *testing.T) {
	t.Parallel()
	f := newExpiryFixture(t)
	for range 3 * minPruneSize {
		f.Builtin.Settle(f.track(f.Builtin, "a", time.Hour), ledger.Acknowledged)
	}
	if got := len(f.expirer.timers); got > minPruneSize {
		t.Errorf("got %d timers, want at most %d", got, minPruneSize)
	}
}

func TestHistories_KeepTheLatestRemoteMessages(t *testing.T) {
	t.Parallel()
	f := newExpiryFixture(t)
	b := shardtest.NewBroker("b")
	f.UseBroker(b)
	entries := make([]*broker.Entry, historySlots+1)
	for i := range entries {
		e := f.track(b.Store, "a", time.Second)
		e.ID[1], entries[i] = byte(i>>8), e
		f.Queues.Of(e).Add(e)
	}
	shardtest.Equal(t, "expired", f.expiredAfter(time.Second), historySlots+1)
	f.Ledger.Commit()
	shardtest.Equal(t, "histories of the oldest", len(f.expirer.Histories(entries[0].ID)), 0)
	if got := f.expirer.Histories(entries[1].ID); len(got) != 1 || len(got[0].Events) != 1 || got[0].Events[0].Kind != wire.EventExpired {
		t.Errorf("got %+v, want one history with an expiry", got)
	}
}

func TestExpiry_EndsWithFirstAttempt(t *testing.T) {
	t.Parallel()
	f := newExpiryFixture(t)
	e := f.publish("m", time.Minute)
	shardtest.Equal(t, "expiry", f.expirer.Expiry(e), f.Clock.Wall+int64(time.Minute))
	e.Attempt = 2
	shardtest.Equal(t, "expiry of a retry", f.expirer.Expiry(e), 0)
}
