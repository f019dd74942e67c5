package brokertest

import (
	"strconv"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// pubSubCases are the parallel cases for a non-durable broker that supports only topics.
var pubSubCases = []testCase{
	{"QueuesRefused", (*suite).queuesRefused},
	{"TopicCapabilities", (*suite).topicCapabilities},
	{"TopicDelivers", (*suite).topicDelivers},
	{"TopicDedup", (*suite).pubSubDedup},
	{"TopicMissed", (*suite).topicMissed},
	{"TopicSingleAttempt", (*suite).topicSingleAttempt},
	{"Snooze_Listener", (*suite).snoozeOfListener},
	{"TopicNoDLQ", (*suite).topicNoDLQ},
	{"Control_PauseRefused", (*suite).controlsRefusePause},
	{"TopicFiltered", (*suite).topicFiltered},
	{"PoisonMessage", (*suite).poisonMessage},
	{"Revalidation", (*suite).revalidation},
	{"TopicRefused", (*suite).topicRefused},
}

// pubSubSerialCases are the cases for a topics-only broker that restart or disconnect the mesh.
var pubSubSerialCases = []testCase{
	{"TopicDisconnect", (*suite).topicDisconnect},
	{"TopicAfterRestart", (*suite).topicAfterRestart},
	{"RevalidationKeepsOnlyCopy", (*suite).revalidationKeepsOnlyCopy},
}

// RunPubSub runs the suite for a broker that supports only topics.
func RunPubSub(t *testing.T, target Target) {
	if !target.Capabilities.TopicsOnly {
		t.Fatal("the target supports queues; use Run instead")
	}
	run(t, target, pubSubCases, pubSubSerialCases)
}

// pubSubObserver returns the subscription of an observer (a named topic subscriber with its own
// queue) without a backoff, for a broker that does not retry.
func pubSubObserver(topic, id string) clientwire.SubscriptionSpec {
	spec := observe(topic, id)
	spec.BackoffMs = 0
	return spec
}

func (s *suite) unsupported(what string, refused *protocol.Error) {
	s.Helper()
	if refused == nil || refused.Code != protocol.CodeUnsupported {
		s.Errorf("%s: %v, want %s", what, refused, protocol.CodeUnsupported)
	}
}

// queuesRefused checks that execution queues and named queues are rejected with UNSUPPORTED.
func (s *suite) queuesRefused() {
	_, refused := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), []byte("x"), nil)
	s.unsupported("a publish", refused)
	s.unsupported("a subscription", s.unregistered().tryRegister(s.on("r")))
	s.unsupported("a definition", s.tryDefine(s.execution, `{}`))
	_, refused = s.tryPublish(clientwire.PublishJobSubject(s.execution, protocol.DefaultQueue), []byte("{}"), jobHeader("f"))
	s.unsupported("a job", refused)
	equal(s, "stored", s.queue(s.execution, "r").Counters[wire.CountPublished], 0)
}

// topicCapabilities checks that unsupported subscription and publish options are rejected.
func (s *suite) topicCapabilities() {
	topic := s.topic()
	for what, change := range map[string]func(*clientwire.SubscriptionSpec){
		"fifo":    func(p *clientwire.SubscriptionSpec) { p.Type = protocol.TypeFIFO },
		"retries": func(p *clientwire.SubscriptionSpec) { p.MaxRetries = 5 },
		"backoff": func(p *clientwire.SubscriptionSpec) { p.BackoffMs = 77 },
		"delay":   func(p *clientwire.SubscriptionSpec) { *p = tuned(topic, "late", `{"delaySeconds":1}`) },
	} {
		spec := pubSubObserver(topic, what)
		change(&spec)
		s.unsupported(what, s.unregistered().tryRegister(spec))
	}
	_, refused := s.tryPublish(clientwire.PublishTopicSubject(topic), nil, nats.Header{protocol.HeaderDelayMs: {"400"}})
	s.unsupported("a scheduled publish", refused)
}

// topicDelivers checks that each connected observer, each listener (a subscriber without a durable
// queue) and one member of each consumer group receive an identical copy of a message.
func (s *suite) topicDelivers() {
	topic := s.topic()
	copies := map[string]*worker{"one": s.worker(pubSubObserver(topic, "one")), "two": s.worker(pubSubObserver(topic, "two")), "raw": s.worker(listenTo(topic))}
	member := s.worker(pubSubObserver(topic, "@g"))
	for _, payload := range [][]byte{{0, 255, '{', 10, 0}, []byte(`{"a": "<é>"}`), nil} {
		ack := s.publishTopic(topic, payload, trickyHeaders...)
		equal(s, "listeners", ack.Listeners, 4)
		equal(s, "durability", ack.Durability, protocol.DurabilityNone)
		equal(s, "broker", ack.Broker, s.Broker)
		for name, w := range copies {
			d := w.next()
			equal(s, "message id", d.id(), ack.MessageID)
			equal(s, "attempt", d.attempt(), 1)
			s.checkUnchanged(name, d.Data, d.Header, payload)
			d.end(protocol.Acknowledged)
		}
		member.next().end(protocol.Acknowledged)
	}
	for _, queue := range []string{s.observerQueue(topic, "one"), s.observerQueue(topic, "two"), groupQueue(topic, "g")} {
		s.expectCounters(queue, 3, 3, 0)
	}
	equal(s, "deliveries", len(member.deliveries), 0)
}

// pubSubDedup checks that a deduplication ID is accepted once per topic.
func (s *suite) pubSubDedup() {
	topic := s.topic()
	w := s.worker(pubSubObserver(topic, "a"))
	first := s.publishTopic(topic, []byte("x"), protocol.HeaderDedup, "1")
	again := s.publishTopic(topic, []byte("y"), protocol.HeaderDedup, "1")
	equal(s, "duplicate", again.Duplicate, true)
	equal(s, "message id", again.MessageID, first.MessageID)
	s.publishTopic(topic, []byte("z"), protocol.HeaderDedup, "2")
	for _, want := range []string{"x", "z"} {
		d := w.next()
		equal(s, "payload", string(d.Data), want)
		d.end(protocol.Acknowledged)
	}
	s.expectCounters(s.observerQueue(topic, "a"), 2, 2, 0)
}

// topicMissed checks that a message published without subscribers is lost, even if they reconnect
// later.
func (s *suite) topicMissed() {
	topic := s.topic()
	equal(s, "listeners", s.publishTopic(topic, []byte("0")).Listeners, 0)
	for i := range 2 {
		w := s.worker(pubSubObserver(topic, "a"), listenTo(topic))
		equal(s, "listeners", s.publishTopic(topic, []byte(strconv.Itoa(i+1))).Listeners, 2)
		for range 2 {
			d := w.next()
			equal(s, "payload", string(d.Data), strconv.Itoa(i+1))
			d.end(protocol.Acknowledged)
		}
		w.deregister()
		equal(s, "listeners", s.publishTopic(topic, []byte("missed")).Listeners, 0)
	}
}

// topicSingleAttempt checks that a failed message is discarded after one attempt.
func (s *suite) topicSingleAttempt() {
	topic := s.topic()
	w, raw := s.worker(pubSubObserver(topic, "a")), s.worker(listenTo(topic))
	for _, how := range []protocol.Outcome{protocol.Failed, protocol.Rejected} {
		s.publishTopic(topic, []byte(how))
		w.next().end(how)
		raw.next().end(how)
	}
	q := s.settled(s.observerQueue(topic, "a"), 0)
	s.eventually("the counters", func() bool {
		q = s.queueNamed(s.observerQueue(topic, "a"))
		return q.Counters[wire.CountDiscarded] == 2
	})
	for counter, want := range map[string]uint64{
		wire.CountPublished: 2, wire.CountDelivered: 2, wire.CountFailed: 1, wire.CountRejected: 1,
		wire.CountRetried: 0, wire.CountDeadLettered: 0, wire.CountDropped: 0,
	} {
		equal(s, counter, q.Counters[counter], want)
	}
	s.publishTopic(topic, []byte("next"))
	for _, x := range []*worker{w, raw} {
		d := x.next()
		equal(s, "payload", string(d.Data), "next")
		d.end(protocol.Acknowledged)
	}
}

// topicNoDLQ checks that every dead letter operation on a topic or subscriber fails with
// UNSUPPORTED, with or without subscribers.
func (s *suite) topicNoDLQ() {
	topic := s.topic()
	s.worker(pubSubObserver(topic, "a"))
	letter := protocol.DeadLetter{MessageID: "01900000-0000-7000-8000-000000000000", Queue: s.observerQueue(topic, "a")}
	for what, err := range map[string]error{
		"list":    expectError[wire.DLQPage](s, wire.OpDLQList.Subject, wire.DLQListRequest{Topic: topic}),
		"of one":  expectError[wire.DLQPage](s, wire.OpDLQList.Subject, wire.DLQListRequest{Queue: s.observerQueue(topic, "a")}),
		"unknown": expectError[wire.DLQPage](s, wire.OpDLQList.Subject, wire.DLQListRequest{Topic: s.topic()}),
		"redrive": expectError[wire.DLQOpReply](s, wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Topic: topic}),
		"edit":    expectError[protocol.DeadLetter](s, wire.OpDLQEdit.Subject, wire.DLQEditRequest{MessageID: letter.MessageID, Queue: letter.Queue, Payload: []byte("x")}),
		"discard": expectError[wire.DLQOpReply](s, wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: s.observerQueue(topic, "a")}),
	} {
		s.unsupported(what, protocol.AsError(err))
	}
}

func expectError[R any](s *suite, subject string, q any) error {
	s.Helper()
	_, err := request[R](s, subject, q)
	if err == nil {
		s.Errorf("%s with %+v succeeded, want an error", subject, q)
	}
	return err
}

// topicFiltered checks that an observer receives only the messages that match its filter.
func (s *suite) topicFiltered() {
	topic := s.topic()
	spec := filtered(topic, "some", `{"input.n":{"$gt":1}}`)
	spec.BackoffMs = 0
	w := s.worker(spec)
	for _, payload := range []string{`{"n":1}`, `{"n":2}`, `x`, `{"n":3}`} {
		s.publishTopic(topic, []byte(payload))
	}
	for _, want := range []string{`{"n":2}`, `{"n":3}`} {
		d := w.next()
		equal(s, "payload", string(d.Data), want)
		d.end(protocol.Acknowledged)
	}
	s.eventually("one filtered message, and the rejection of the one that is not JSON", func() bool {
		n := s.queueNamed(s.observerQueue(topic, "some")).Counters
		return n[wire.CountPublished] == 4 && n[wire.CountAcknowledged] == 2 && n[wire.CountFiltered] == 1 && n[wire.CountRejected] == 1
	})
}

// topicDisconnect checks that delivery resumes after a lost connection without operator action.
func (s *suite) topicDisconnect() {
	topic := s.topic()
	w := s.worker(pubSubObserver(topic, "a"))
	s.Disconnect(s.T)
	s.awaitDeliveryResumes(topic, w)
}

// topicAfterRestart checks that delivery resumes after a restart of the mesh.
func (s *suite) topicAfterRestart() {
	topic := s.topic()
	w := s.worker(pubSubObserver(topic, "a"))
	s.Restart(s.T)
	s.awaitDeliveryResumes(topic, w)
}

func (s *suite) awaitDeliveryResumes(topic string, w *worker) {
	s.Helper()
	s.eventually("delivery to resume", func() bool {
		if _, refused := s.tryPublish(clientwire.PublishTopicSubject(topic), []byte("x"), nil); refused != nil {
			return false
		}
		select {
		case d := <-w.deliveries:
			d.end(protocol.Acknowledged)
			return true
		default:
			return false
		}
	})
}
