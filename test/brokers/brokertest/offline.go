package brokertest

import (
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// stableNamesAreKept checks that an offline observer with a chosen id and an offline consumer group receive their topic without
// a time limit, until an operator expires them.
func (s *suite) stableNamesAreKept() {
	topic := s.topic()
	for id, queue := range map[string]string{"a": s.observerQueue(topic, "a"), "@g": groupQueue(topic, "g")} {
		s.worker(observe(topic, id)).leave(queue)
		s.publishTopic(topic, []byte("kept"))
		o := mustRequest[wire.ObserversPage](s, wire.OpObservers.Subject, wire.ObserversRequest{Queue: queue}).Observers[0]
		if o.State != wire.ObserverRetained || o.Retention != protocol.RetentionForever || !o.RetainedUntil.IsZero() {
			s.Errorf("%s: got the state %s with the retention %s until %v, want it retained forever", queue, o.State, o.Retention, o.RetainedUntil)
		}
		mustRequest[wire.ObserverExpireReply](s, wire.OpObserverExpire.Subject, wire.ObserverExpireRequest{Queue: queue})
		equal(s, "listeners after the expiry", s.publishTopic(topic, []byte("missed")).Listeners, 0)
		s.wantReady(queue, 1)
	}
}

// pastOfflineFilter checks that the messages of a group's offline member wait for it, and do not block the other member.
func (s *suite) pastOfflineFilter(b Backlog) {
	topic := s.topic()
	queue, absent := groupQueue(topic, "g"), filtered(topic, "@g", `{"input.n":{"$gte":0}}`)
	absent.Concurrency = new(32)
	first, other := s.worker(absent), s.worker(filtered(topic, "@g", `{"input.n":{"$lt":0}}`))
	first.deregister()
	s.eventually("the member to leave", func() bool { return s.queueNamed(queue).Consumers == 1 })
	ids := s.publishBacklog(b, clientwire.PublishTopicSubject(topic), func(int) nats.Header { return nil })
	s.awaitUnblocked(other, s.publishTopic(topic, []byte(`{"n":-1}`)).MessageID)
	s.drainOnce(s.worker(absent), ids)
	s.expectHandledOnce(queue, len(ids)+1)
}

// offlineFilterIsReplaced checks that a member's new filter replaces its old one, and applies to its waiting messages.
func (s *suite) offlineFilterIsReplaced() {
	topic := s.topic()
	member := func(id, kind string) *worker {
		spec := filtered(topic, "@g", fmt.Sprintf(`{"input":{"$eq":%q}}`, kind))
		spec.ObserverID = id
		return s.worker(spec)
	}
	member("stays", "other")
	member("changes", "old").deregister()
	s.eventually("the member to leave", func() bool { return s.queueNamed(groupQueue(topic, "g")).Consumers == 1 })
	s.publishTopic(topic, []byte(`"old"`))
	s.wantReady(groupQueue(topic, "g"), 1)
	member("changes", "new")
	s.expectCounters(groupQueue(topic, "g"), 1, 0, 1)
}
