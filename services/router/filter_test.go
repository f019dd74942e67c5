package router_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// groupMember registers a consumer group member with a filter.
func (f *fixture) groupMember(topic, group, filter string, change func(*wire.Subscription)) *fakeWorker {
	f.Helper()
	p := f.startWorker(topic+"::@"+group, func(s *wire.Subscription) {
		s.Kind, s.Topic, s.Filters = protocol.KindObserve, topic, json.RawMessage(filter)
		if change != nil {
			change(s)
		}
	})
	f.syncWorker(topic, p.record)
	return p
}

// A member whose filter uses syntax from a newer version receives nothing, and messages that it
// might match are retained. Other members of its group are unaffected.
func TestFilter_UnknownSyntaxRetainsMessages(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.startRouter("a", nil)
	const queue = "news::@g"
	newer := f.groupMember("news", "g", `{"input.n":{"$resembles":"five"}}`, nil)
	current := f.groupMember("news", "g", `{"input.n":{"$lt":5}}`, nil)
	for i := range 10 {
		if _, refused := f.publishTopic("news", fmt.Appendf(nil, `{"n":%d}`, i)); refused != nil {
			t.Fatal(refused)
		}
	}
	for i := range 5 {
		m := current.next()
		if want := fmt.Sprintf(`{"n":%d}`, i); string(m.Data) != want {
			t.Errorf("%s, want %s", m.Data, want)
		}
		current.reply(m, protocol.Acknowledged)
	}
	f.await("the 5 unmatched messages to remain ready", func() bool { return f.queueNamed(queue).Ready == 5 && f.queueNamed(queue).InFlight == 0 })
	newer.record.Subscriptions[0].Filters = json.RawMessage(`{"input.n":{"$gt":6}}`)
	f.syncWorker("news", newer.record)
	for i := 7; i < 10; i++ {
		m := newer.next()
		if want := fmt.Sprintf(`{"n":%d}`, i); string(m.Data) != want {
			t.Errorf("%s, want %s", m.Data, want)
		}
		newer.reply(m, protocol.Acknowledged)
	}
	f.await("the remaining messages to be filtered", func() bool {
		q := f.queueNamed(queue)
		return q.Ready == 0 && q.Counters[wire.CountFiltered] == 2 && q.Counters[wire.CountAcknowledged] == 8
	})
	if n := len(current.deliveries) + len(newer.deliveries); n > 0 {
		t.Errorf("got %d extra deliveries", n)
	}
}

// After a failover, a backlog is loaded from disk for group members that have different filters and
// concurrency and fail some deliveries. The new owner loads the members one at a time. Each message
// must go to a matching member, or be filtered if there is none.
func TestFilter_DistributesBacklogToMatchingMembers(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	first := f.startRouter("a", nil)
	f.updateSettings(withRetention(3_600_000)) // keeps the queue receiving without subscribers until all messages are published
	const queue, messages, kinds = "news::@g", 3000, 6
	f.groupMember("news", "g", `{}`, nil).deregister()
	f.await("the queue to be detached", func() bool { return !f.queueNamed(queue).DetachedAt.IsZero() })
	pad := make([]byte, 2000)
	for i := range pad {
		pad[i] = 'x'
	}
	var publishing sync.WaitGroup
	for w := range 4 {
		publishing.Go(func() {
			for i := w; i < messages; i += 4 {
				m, err := f.nc.RequestWithContext(f.timeoutContext(), clientwire.PublishTopicSubject("news"), fmt.Appendf(nil, `{"kind":%d,"n":%d,"pad":%q}`, i%kinds, i, pad))
				if err != nil || protocol.ParseErrorBody(m.Data) != nil {
					f.Errorf("publishing: %v, %s", err, m.Data)
				}
			}
		})
	}
	publishing.Wait()
	f.must(first.Stop(f.timeoutContext()))

	var mu sync.Mutex
	acknowledged := map[int]int{}
	for i, wants := range [][]int{{0, 1}, {1, 2, 3}, {3, 4}} {
		filter, err := json.Marshal(map[string]any{"input.kind": map[string]any{"$in": wants}})
		f.must(err)
		p := f.startWorker(queue, func(s *wire.Subscription) {
			s.Kind, s.Topic, s.Filters, s.Concurrency, s.MaxRetries = protocol.KindObserve, "news", filter, 1+10*i, 100
		})
		random := rand.New(rand.NewPCG(uint64(i), 1))
		p.handleAll(func(m *nats.Msg) protocol.Outcome {
			var body struct {
				Kind int `json:"kind"`
				N    int `json:"n"`
			}
			f.check(json.Unmarshal(m.Data, &body))
			if body.Kind != wants[0] && body.Kind != wants[1] && body.Kind != wants[len(wants)-1] {
				f.Errorf("member with filter %v received kind %d", wants, body.Kind)
			}
			if random.IntN(10) == 0 {
				return protocol.Failed
			}
			mu.Lock()
			defer mu.Unlock()
			acknowledged[body.N]++
			return protocol.Acknowledged
		})
	}
	f.startRouter("b", nil)
	var q wire.QueueInfo
	f.await("the backlog to drain", func() bool {
		q = f.queueNamed(queue)
		return q.Consumers == 3 && q.Ready+q.InFlight == 0
	})
	mu.Lock()
	defer mu.Unlock()
	for i := range messages {
		if i%kinds == kinds-1 && acknowledged[i] != 0 || acknowledged[i] > 1 {
			t.Errorf("message %d was acknowledged %d times", i, acknowledged[i])
		}
	}
	retried := len(f.receivedBy("retry"))
	if len(acknowledged)+retried != messages/kinds*(kinds-1) || q.Counters[wire.CountFiltered] != messages/kinds || q.Counters[wire.CountRetried] != uint64(retried) {
		t.Errorf("unexpected totals: %d acknowledged, %d retried, queue %+v", len(acknowledged), retried, q)
	}
}
