package router_test

import (
	"context"
	"encoding/json"
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router"
)

const shardCount = 4 // matches fixture.startRouter

// syncWorker sends a worker's record to a topic's shard and waits for the confirmation, as the
// registry does.
func (f *fixture) syncWorker(topic string, w wire.Worker) {
	f.Helper()
	f.announceWorker(w)
	f.mu.Lock()
	w.KVRevision = f.revision
	f.mu.Unlock()
	subject := wire.SubjectRouterShard + shardmap.Name("router", shardmap.TopicIndex(topic, shardCount)) + "." + wire.VerbSyncWorker
	f.await("the shard to confirm", func() bool {
		_, err := mesh.Request[protocol.Empty](f.timeoutContext(), f.nc, subject, wire.WorkerChanged{Worker: w})
		return err == nil
	})
}

// subscriber registers a worker that subscribes to a topic.
func (f *fixture) subscriber(topic, queue string, kind protocol.Kind) *fakeWorker {
	f.Helper()
	p := f.startWorker(queue, func(s *wire.Subscription) { s.Kind, s.Topic = kind, topic })
	f.syncWorker(topic, p.record)
	return p
}

func (f *fixture) publishTopic(topic string, data []byte) (protocol.PublishAck, *protocol.Error) {
	f.Helper()
	m, err := f.nc.RequestWithContext(f.timeoutContext(), clientwire.PublishTopicSubject(topic), data)
	f.must(err)
	if refused := protocol.ParseErrorBody(m.Data); refused != nil {
		return protocol.PublishAck{}, refused
	}
	var ack protocol.PublishAck
	f.must(json.Unmarshal(m.Data, &ack))
	return ack, nil
}

func (f *fixture) queueNamed(name string) wire.QueueInfo {
	f.Helper()
	pages, err := meshtest.Gather[wire.QueuesPage](f.timeoutContext(), f.nc, wire.OpQueues.Subject, wire.QueuesRequest{Queue: name}, 100*time.Millisecond)
	f.must(err)
	for _, page := range pages {
		for _, q := range page.Queues {
			return q
		}
	}
	return wire.QueueInfo{}
}

// A topic publish is stored in the topic's shard regardless of which router receives it. This
// includes a topic whose name ends with the first character of the "::" separator.
func TestTopic_PublishThroughEitherRouter(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	f.startRouter("b", nil)
	f.await("both routers to own shards", func() bool { return f.ownedShards("a") == shardCount/2 && f.ownedShards("b") == shardCount/2 })
	for i := range 8 {
		topic := "news." + strconv.Itoa(i)
		if i == 7 {
			topic = "odd:"
		}
		observer, group := f.subscriber(topic, topic+"::observer:x", protocol.KindObserve), f.subscriber(topic, topic+"::@g", protocol.KindObserve)
		for range 10 { // so that both routers receive publishes
			ack, refused := f.publishTopic(topic, []byte(topic))
			if refused != nil || ack.Listeners != 2 {
				t.Fatalf("%s: %+v, %v", topic, ack, refused)
			}
		}
		for _, p := range []*fakeWorker{observer, group} {
			for range 10 {
				m := p.next()
				if string(m.Data) != topic {
					t.Errorf("got payload %q on topic %s", m.Data, topic)
				}
				p.reply(m, protocol.Acknowledged)
			}
		}
	}
}

// One full queue refuses the publish for all subscribers, so that none misses a message. A body
// that several queues share counts once toward the storage quota.
func TestTopic_EnforcesLimits(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	const size, quota = 40_000, 1 << 20
	f.startRouter("a", func(o *router.Options) { o.Limits = router.Limits{QueueMessages: 5, StorageBytes: 3 * quota} })
	for i := range 10 {
		queue := "news::observer:" + strconv.Itoa(i)
		f.subscriber("news", queue, protocol.KindObserve).deregister()
		f.await("the observer to be detached", func() bool { return !f.queueNamed(queue).DetachedAt.IsZero() })
	}
	for range 5 {
		if ack, refused := f.publishTopic("news", make([]byte, size)); refused != nil || ack.Listeners != 10 {
			t.Fatalf("%+v, %v", ack, refused)
		}
	}
	if _, refused := f.publishTopic("news", nil); refused == nil || refused.Code != protocol.CodeQuotaExceeded {
		t.Fatalf("above the queue limit: got %v, want QUOTA_EXCEEDED", refused)
	}
	f.subscriber("other", "other::observer:x", protocol.KindObserve).deregister()
	for range 4 { // nine bodies in total, including the five published to the topic "news"
		if _, refused := f.publishTopic("other", make([]byte, size)); refused != nil {
			t.Fatal(refused)
		}
	}
	if _, refused := f.publishTopic("other", make([]byte, quota-9*size)); refused == nil || refused.Code != protocol.CodeQuotaExceeded {
		t.Errorf("above the storage quota: got %v, want QUOTA_EXCEEDED", refused)
	}
	for i := range 10 {
		if q := f.queueNamed("news::observer:" + strconv.Itoa(i)); q.Ready != 5 || q.Bytes != 5*size {
			t.Errorf("%+v", q)
		}
	}
}

// A shard's new owner restores which queues receive each topic. It then removes the queue of a
// listener (non-durable subscriber) that is no longer registered.
func TestBindings_SurviveFailover(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	s := f.startRouter("a", nil)
	f.updateSettings(func(s *wire.Settings) { s.Observers.ObserverGraceMs = 1000 }) // shortens the time allowed for reconnecting
	observer, listener := f.subscriber("news", "news::observer:x", protocol.KindObserve), f.subscriber("news", "news::listen:y", protocol.KindListen)
	f.must(s.Stop(context.Background()))
	for _, p := range []*fakeWorker{observer, listener} { // both deregister while no router is running
		p.deregister()
	}
	f.startRouter("b", nil)
	ack, refused := f.publishTopic("news", []byte("x"))
	if refused != nil || ack.Listeners != 2 {
		t.Fatalf("%+v, %v", ack, refused)
	}
	f.await("the listener to be unbound", func() bool {
		ack, refused := f.publishTopic("news", []byte("x"))
		return refused == nil && ack.Listeners == 1
	})
	f.await("the observer to be detached", func() bool {
		q := f.queueNamed("news::observer:x")
		return !q.DetachedAt.IsZero() && q.Ready > 0
	})
	f.await("the listener's queue to be deleted", func() bool { return f.queueNamed("news::listen:y").Queue == "" })
	all, err := meshtest.Gather[wire.Stats](f.timeoutContext(), f.nc, wire.OpStats.Subject, protocol.Empty{}, 100*time.Millisecond)
	f.must(err)
	if n := all[0].Counters[wire.CountDiscarded]; n == 0 {
		t.Error("the listener's messages were not counted as discarded")
	}
}

// A worker record that is older than the cached one has no effect.
func TestSyncWorker_IgnoresOlderRecord(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	p := f.subscriber("news", "news::listen:y", protocol.KindListen)
	old := p.record
	f.mu.Lock()
	old.KVRevision = f.revision
	f.mu.Unlock()
	now := p.record
	now.Subscriptions = nil
	f.syncWorker("news", now)
	subject := wire.SubjectRouterShard + shardmap.Name("router", shardmap.TopicIndex("news", shardCount)) + "." + wire.VerbSyncWorker
	_, err := mesh.Request[protocol.Empty](f.timeoutContext(), f.nc, subject, wire.WorkerChanged{Worker: old})
	f.must(err)
	if ack, refused := f.publishTopic("news", nil); refused != nil || ack.Listeners != 0 {
		t.Errorf("%+v, %v", ack, refused)
	}
	p.deregister()
	f.mu.Lock()
	f.workers[old.ID] = old // simulates a stale listing
	f.mu.Unlock()
	body, err := json.Marshal(wire.WorkerChanged{Worker: old})
	f.must(err)
	f.must(f.nc.Publish(wire.SubjectWorkerChanged, body))
	_, err = mesh.Request[protocol.Empty](f.timeoutContext(), f.nc, subject, wire.WorkerChanged{Worker: old})
	f.must(err)
	if ack, refused := f.publishTopic("news", nil); refused != nil || ack.Listeners != 0 {
		t.Errorf("after deregistration: got %+v, %v, want 0 listeners", ack, refused)
	}
	if _, err := mesh.Request[protocol.Empty](f.timeoutContext(), f.nc, subject, "nonsense"); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("invalid request: got %v, want INVALID_ARGS", err)
	}
}
