package router_test

import (
	"context"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const newsObserverQueue = "news::observer:x"

func withRetention(ms int64) func(*wire.Settings) {
	return func(s *wire.Settings) { s.SubscriberRetentionMs = ms }
}

func (f *fixture) publishAndCountListeners(topic, text string) int {
	f.Helper()
	ack, refused := f.publishTopic(topic, []byte(text))
	if refused != nil {
		f.Fatal(refused)
	}
	return ack.Listeners
}

func (f *fixture) observer() *fakeWorker {
	f.Helper()
	return f.subscriber("news", newsObserverQueue, protocol.KindObserve)
}

// expectAndAck acknowledges deliveries with exactly these payloads, in any order.
func (p *fakeWorker) expectAndAck(texts ...string) {
	p.f.Helper()
	wanted := map[string]bool{}
	for _, text := range texts {
		wanted[text] = true
	}
	for range texts {
		m := p.next()
		if !wanted[string(m.Data)] {
			p.f.Errorf("got %q", m.Data)
		}
		delete(wanted, string(m.Data))
		p.reply(m, protocol.Acknowledged)
	}
}

// After its last observer (durable topic subscriber) leaves, a queue keeps receiving the topic's
// messages for the retention period. Then it stops receiving but keeps its backlog. The next
// observer receives that backlog and new messages.
func TestRetention_ExpiresAndResumes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.updateSettings(withRetention(8000)) // long enough to inspect the queue before it expires
	f.observer().deregister()
	f.await("the observer to detach", func() bool { return !f.queueNamed(newsObserverQueue).DetachedAt.IsZero() })
	q := f.queueNamed(newsObserverQueue)
	if kept := q.RetainedUntil.Sub(q.DetachedAt); !q.Receiving || kept != 8*time.Second {
		t.Errorf("retention = %v, want 8s and receiving: %+v", kept, q)
	}
	if n := f.publishAndCountListeners("news", "inside"); n != 1 {
		t.Errorf("during the retention: got %d listeners, want 1", n)
	}
	f.await("the retention to end", func() bool { return !f.queueNamed(newsObserverQueue).Receiving })
	if late := time.Until(q.RetainedUntil); late > 0 {
		t.Errorf("retention ended %v early", late)
	}
	if n := f.publishAndCountListeners("news", "outside"); n != 0 {
		t.Errorf("after the retention: got %d listeners, want 0", n)
	}
	if q := f.queueNamed(newsObserverQueue); q.Ready != 1 || q.DetachedAt.IsZero() || q.Consumers != 0 {
		t.Errorf("after the retention: got %+v, want a detached queue with 1 ready", q)
	}
	again := f.observer()
	if n := f.publishAndCountListeners("news", "again"); n != 1 {
		t.Errorf("after reattaching: got %d listeners, want 1", n)
	}
	again.expectAndAck("inside", "again")
	if q := f.queueNamed(newsObserverQueue); !q.Receiving || !q.DetachedAt.IsZero() {
		t.Errorf("after reattaching: got %+v, want receiving", q)
	}
}

// With zero retention, a queue stops receiving when its observer leaves. A change of the setting
// applies only to observers that leave afterward.
func TestRetention_ChangeAffectsOnlyLaterDisconnects(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.updateSettings(withRetention(3_600_000))
	f.observer().deregister()
	f.await("the observer to detach", func() bool { return !f.queueNamed(newsObserverQueue).DetachedAt.IsZero() })
	f.updateSettings(withRetention(0))
	other := f.subscriber("news", "news::@g", protocol.KindObserve)
	other.deregister()
	f.await("the group to detach", func() bool { return !f.queueNamed("news::@g").DetachedAt.IsZero() })
	if q := f.queueNamed("news::@g"); q.Receiving {
		t.Errorf("with zero retention: got %+v, want not receiving", q)
	}
	if n := f.publishAndCountListeners("news", "x"); n != 1 {
		t.Errorf("got %d listeners, want 1", n)
	}
	if q := f.queueNamed(newsObserverQueue); !q.Receiving || q.RetainedUntil.Sub(q.DetachedAt) != time.Hour {
		t.Errorf("detached before the change: got %+v, want a retention of 1h", q)
	}
}

// A retention period in progress continues across a restart and ends on time. A queue whose
// retention had already expired does not resume receiving.
func TestRetention_SurvivesRestart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", nil)
	f.updateSettings(withRetention(1000))
	ended := f.subscriber("news", "news::@ended", protocol.KindObserve)
	ended.deregister()
	f.await("the retention to end", func() bool {
		q := f.queueNamed("news::@ended")
		return q.Queue != "" && !q.Receiving
	})
	f.updateSettings(withRetention(15000)) // long enough to restart the router
	f.observer().deregister()
	f.await("the observer to detach", func() bool { return !f.queueNamed(newsObserverQueue).DetachedAt.IsZero() })
	until := f.queueNamed(newsObserverQueue).RetainedUntil
	f.must(s.Stop(context.Background()))
	f.startRouter("b", nil)
	if n := f.publishAndCountListeners("news", "x"); n != 1 {
		t.Errorf("after the restart: got %d listeners, want 1", n)
	}
	if q := f.queueNamed(newsObserverQueue); !q.RetainedUntil.Equal(until) || q.Ready != 1 {
		t.Errorf("after the restart: got %+v, want 1 ready and retention until %v", q, until)
	}
	if q := f.queueNamed("news::@ended"); q.Queue == "" || q.Receiving || q.Ready != 0 {
		t.Errorf("expired before the restart: got %+v, want an empty queue that is not receiving", q)
	}
	f.await("the retention to end", func() bool { return !f.queueNamed(newsObserverQueue).Receiving })
	if n := f.publishAndCountListeners("news", "y"); n != 0 {
		t.Errorf("after the retention: got %d listeners, want 0", n)
	}
}

// A subscription without an explicit delivery timeout follows the current mesh-wide
// ActivationTimeoutMs setting.
func TestActivationTimeout_FollowsSetting(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.updateSettings(func(s *wire.Settings) { s.Observers.ActivationTimeoutMs = 3_000_000 })
	limited := func(s *wire.Subscription) {
		s.Kind, s.Topic, s.TimeoutMs = protocol.KindObserve, "news", 0
	}
	p := f.startWorker(newsObserverQueue, limited)
	f.syncWorker("news", p.record)
	own := f.startWorker("news::observer:own", func(s *wire.Subscription) {
		limited(s)
		s.TimeoutMs = 7000
	})
	f.syncWorker("news", own.record)
	limit := func(p *fakeWorker) string {
		f.publishAndCountListeners("news", "x")
		m := p.next()
		p.reply(m, protocol.Acknowledged)
		return m.Header.Get(protocol.HeaderTimeout)
	}
	if got := limit(p); got != "3000000" {
		t.Errorf("default timeout = %s, want 3000000", got)
	}
	if got := limit(own); got != "7000" {
		t.Errorf("explicit timeout = %s, want 7000", got)
	}
	f.updateSettings(func(s *wire.Settings) { s.Observers.ActivationTimeoutMs = 100 })
	f.await("the new timeout to apply", func() bool {
		f.publishAndCountListeners("news", "x")
		return p.next().Header.Get(protocol.HeaderTimeout) == "100"
	})
	f.await("a delivery to time out", func() bool { return f.queueNamed(newsObserverQueue).Counters[wire.CountFailed] > 0 })
}

func TestMissed_ResetsWhenObserverIsRecreated(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.updateSettings(withRetention(0))
	missed := func() uint64 { return f.queueNamed(newsObserverQueue).Counters[wire.CountMissed] }
	subject := wire.SubjectRouterShard + shardmap.Name("router", shardmap.TopicIndex("news", shardCount)) + "." + wire.VerbDeleteQueue
	for range 2 {
		observer := f.observer()
		if got := missed(); got != 0 {
			t.Fatalf("new observer: got %d missed messages, want 0", got)
		}
		observer.deregister()
		f.await("the retention to expire", func() bool { return !f.queueNamed(newsObserverQueue).Receiving })
		f.publishAndCountListeners("news", "x")
		f.await("one missed message", func() bool { return missed() == 1 })
		_, err := mesh.Request[wire.DeleteQueueReply](f.timeoutContext(), f.nc, subject, wire.DeleteQueueRequest{Queue: newsObserverQueue})
		f.must(err)
	}
}
