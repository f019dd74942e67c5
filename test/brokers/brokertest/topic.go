package brokertest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// topic returns a new, unique topic name.
func (s *suite) topic() string {
	topic := s.topicPrefix() + strconv.Itoa(len(s.topics))
	s.topics = append(s.topics, topic)
	return topic
}

// topicPrefix starts the names of the case's topics.
func (s *suite) topicPrefix() string { return "topic." + s.execution + "." }

// observe returns the subscription of an observer (a topic subscriber with its own durable queue)
// with a 1 ms backoff. An id that starts with "@" names a consumer group.
//
// Cases hold deliveries while they publish or restart the mesh, which can outlast the default
// observer timeout of 30 s on a loaded machine. The subscription therefore uses the suite's
// timeout, and cases that test delivery timeouts set their own.
func observe(topic, id string) clientwire.SubscriptionSpec {
	spec := clientwire.SubscriptionSpec{
		Ref: topic + "/" + id, Kind: protocol.KindObserve, Topic: topic, ObserverID: id, BackoffMs: 1, TimeoutMs: testTimeout.Milliseconds(),
	}
	if id != "" && id[0] == '@' {
		spec.ObserverID, spec.Group = "", id[1:]
	}
	return spec
}

func listenTo(topic string) clientwire.SubscriptionSpec {
	return clientwire.SubscriptionSpec{Ref: topic, Kind: protocol.KindListen, Topic: topic}
}

// observerQueue returns the name of an observer's queue. The mesh prefixes the id with the name of
// the worker's user, if it has one.
func (s *suite) observerQueue(topic, id string) string {
	if s.consumer.name != "" {
		id = s.consumer.name + ":" + id
	}
	return topic + "::observer:" + id
}

func groupQueue(topic, group string) string { return topic + "::@" + group }

// publishTopic publishes to a topic and expects it to be stored.
func (s *suite) publishTopic(topic string, data []byte, headers ...string) protocol.PublishAck {
	s.Helper()
	ack, refused := s.tryPublish(clientwire.PublishTopicSubject(topic), data, pairs(headers))
	if refused != nil {
		s.Fatalf("publishing to the topic %s: %v", topic, refused)
	}
	return ack
}

// rejectedSubscriptions registers specs and returns the subscriptions that the registry rejected.
func (w *worker) rejectedSubscriptions(specs ...clientwire.SubscriptionSpec) []clientwire.RefusedSubscription {
	w.s.Helper()
	w.mu.Lock()
	w.revision++
	req := clientwire.RegisterRequest{WorkerID: w.id, Name: w.name, Revision: w.revision, Subscriptions: specs}
	w.mu.Unlock()
	return registryRequest[clientwire.RegisterReply](w.s, clientwire.SubjectRegister, req).Refused
}

// topicCopies checks that every subscriber of a topic receives exactly one identical copy of a
// message, whichever execution (pipeline run) the subscriber belongs to.
func (s *suite) topicCopies() {
	topic, payload := s.topic(), []byte{0, 255, '{', 10, 0}
	inOne, inOther := observe(topic, "one"), listenTo(topic)
	inOne.Execution, inOther.Execution = s.execution, s.execution+"b"
	copies := map[string]*worker{"one": s.worker(inOne), "other": s.worker(inOther), "none": s.worker(observe(topic, "three"))}
	ack := s.publishTopic(topic, payload, trickyHeaders...)
	equal(s, "listeners", ack.Listeners, 3)
	for name, w := range copies {
		d := w.next()
		equal(s, "message id", d.id(), ack.MessageID)
		s.checkUnchanged(name, d.Data, d.Header, payload)
		d.end(protocol.Acknowledged)
	}
	for _, id := range []string{"one", "three"} {
		q := s.settled(s.observerQueue(topic, id), 0)
		equal(s, "delivered", q.Counters[wire.CountDelivered], 1)
		equal(s, "topic", q.Topic, topic)
	}
}

// topicNoSubscribers checks that a publish to a topic without subscribers succeeds and stores
// nothing.
func (s *suite) topicNoSubscribers() {
	topic := s.topic()
	ack := s.publishTopic(topic, []byte("x"))
	equal(s, "listeners", ack.Listeners, 0)
	equal(s, "stream", ack.Stream, "WAYBILL_"+s.Broker)
	equal(s, "durability", ack.Durability, protocol.DurabilityNone)
	w := s.worker(observe(topic, "late"))
	s.consistently("nothing delivered", func() bool { return len(w.deliveries) == 0 })
	equal(s, "listeners", s.publishTopic(topic, []byte("y")).Listeners, 1)
	w.next().end(protocol.Acknowledged)
}

// topicRefused checks that invalid topic publishes and subscriptions are rejected.
func (s *suite) topicRefused() {
	for _, topic := range []string{"*", "a.>", "a::b", "a.dlq", "observer:x", "ä"} {
		_, refused := s.tryPublish(clientwire.SubjectPublishTopic+topic, nil, nil)
		if refused == nil || refused.Code != protocol.CodeInvalidName {
			s.Errorf("publishing to %q: %v", topic, refused)
		}
	}
	_, refused := s.tryPublish(clientwire.PublishTopicSubject("t"), nil, nats.Header{"x-delivery-attempt": {"1"}})
	if refused == nil || refused.Code != protocol.CodeReservedHeader {
		s.Errorf("a reserved header: %v", refused)
	}
	for what, spec := range map[string]clientwire.SubscriptionSpec{
		"topic":       observe("a b", "x"),
		"id":          observe("t", "x::y"),
		"group":       observe("t", "@a b"),
		"kind":        {Ref: "r", Kind: "peep", Topic: "t"},
		"route":       {Ref: "r", Kind: protocol.KindObserve, Topic: "t", Route: "r"},
		"no topic":    {Ref: "r", Kind: protocol.KindListen},
		"retries":     {Ref: "r", Kind: protocol.KindListen, Topic: "t", QueueOptions: protocol.QueueOptions{MaxRetries: 3}},
		"a queue":     {Ref: "r", Execution: "e", Route: "r", Topic: "t"},
		"too long":    {Ref: "r", Kind: protocol.KindObserve, Topic: "t", QueueOptions: protocol.QueueOptions{TimeoutMs: protocol.MaxObserverTimeoutMs + 1}},
		"a listeners": {Ref: "r", Kind: protocol.KindListen, Topic: "t", ObserverID: "x"},
	} {
		w := s.unregistered()
		_, err := request[clientwire.RegisterReply](s, clientwire.SubjectRegister,
			clientwire.RegisterRequest{WorkerID: w.id, Revision: 1, Subscriptions: []clientwire.SubscriptionSpec{spec}})
		if code := protocol.CodeOf(err); code != protocol.CodeInvalidName && code != protocol.CodeInvalidArgs {
			s.Errorf("%s: %v", what, err)
		}
	}
}

// topicDedup checks that a deduplication ID is accepted once per topic.
func (s *suite) topicDedup() {
	topic := s.topic()
	w := s.worker(observe(topic, "a"), observe(topic, "b"))
	first := s.publishTopic(topic, []byte("x"), protocol.HeaderDedup, "1")
	again := s.publishTopic(topic, []byte("y"), protocol.HeaderDedup, "1")
	equal(s, "duplicate", again.Duplicate, true)
	equal(s, "message id", again.MessageID, first.MessageID)
	other := s.publishTopic(topic+".other", []byte("z"), protocol.HeaderDedup, "1")
	equal(s, "another topic's duplicate", other.Duplicate, false)
	for range 2 {
		d := w.next()
		equal(s, "payload", string(d.Data), "x")
		d.end(protocol.Acknowledged)
	}
	s.consistently("no further delivery", func() bool { return len(w.deliveries) == 0 })
}

// observerRetries checks that each observer retries by its own policy and has its own dead letters.
func (s *suite) observerRetries() {
	topic := s.topic()
	one, four := observe(topic, "one"), observe(topic, "four")
	one.MaxRetries, four.MaxRetries = 1, 4
	failing, patient, fine := s.worker(one), s.worker(four), s.worker(observe(topic, "fine"))
	s.publishTopic(topic, []byte("x"))
	failing.next().endWith(protocol.Failed, "no disk")
	for attempt := 1; attempt <= 4; attempt++ {
		d := patient.next()
		equal(s, "attempt", d.attempt(), attempt)
		d.end(protocol.Failed)
	}
	fine.next().end(protocol.Acknowledged)
	equal(s, "delivered", s.settled(s.observerQueue(topic, "fine"), 0).Counters[wire.CountDelivered], 1)
	s.settled(s.observerQueue(topic, "one"), 1)
	s.settled(s.observerQueue(topic, "four"), 1)
}

// observerReturns checks that an observer that reconnects with the same ID, from any worker,
// receives its backlog once.
func (s *suite) observerReturns() {
	topic := s.topic()
	first := s.worker(observe(topic, "a"))
	s.publishTopic(topic, []byte("0"))
	first.next().end(protocol.Acknowledged)
	first.leave(s.observerQueue(topic, "a"))
	for i := range 5 {
		equal(s, "listeners", s.publishTopic(topic, fmt.Append(nil, i+1)).Listeners, 1)
	}
	equal(s, "attached without a subscriber", s.wantReady(s.observerQueue(topic, "a"), 5).DetachedAt.IsZero(), false)
	// A worker subscribes to its delivery subject after it registers. It starts paused, because an earlier
	// delivery would be requeued and overtaken.
	paused := observe(topic, "a")
	paused.Concurrency = new(0)
	second := s.worker(paused)
	resumed := observe(topic, "a")
	resumed.Concurrency = new(5)
	second.register(resumed)
	found := make([]string, 0, 5)
	for range 5 {
		d := second.next()
		found = append(found, string(d.Data))
		d.end(protocol.Acknowledged)
	}
	if s.Capabilities.ExternalProducers { // a remote broker may reorder messages requeued when the first worker left
		slices.Sort(found)
	}
	equal(s, "payloads", strings.Join(found, " "), "1 2 3 4 5")
	q := s.settled(s.observerQueue(topic, "a"), 0)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 6)
	equal(s, "attached", q.DetachedAt.IsZero(), true)
}

// observerRemoved checks that an observer receives nothing after its removal is confirmed.
func (s *suite) observerRemoved() {
	for range 10 {
		topic := s.topic()
		w := s.worker(observe(topic, "a"), observe(topic, "b"))
		w.register(observe(topic, "b"))
		s.publishTopic(topic, []byte("x"))
		d := w.next()
		equal(s, "subject", d.Subject, wire.DeliverSubject(cmp.Or(s.consumer.name, protocol.LocalUser), w.ids[topic+"/b"]))
		d.end(protocol.Acknowledged)
		w.deregister()
		s.publishTopic(topic, []byte("y"))
		equal(s, "deliveries", len(w.deliveries), 0)
		equal(s, "delivered to the observer that was removed", s.wantReady(s.observerQueue(topic, "a"), 2).Counters[wire.CountDelivered], 0)
	}
}

// observerConflict checks that only one worker at a time can hold an observer ID, and that a
// restarted program reclaims its ID immediately.
func (s *suite) observerConflict() {
	topic := s.topic()
	first, second := s.worker(observe(topic, "a")), s.unregistered()
	second.name = "another program"
	refused := second.rejectedSubscriptions(observe(topic, "a"), observe(topic, "b"))
	if len(refused) != 1 || refused[0].Ref != topic+"/a" || refused[0].Error.Code != protocol.CodeObserverIDConflict {
		s.Fatalf("refused: %+v", refused)
	}
	equal(s, "listeners", s.publishTopic(topic, []byte("x")).Listeners, 2) // the other subscription was accepted
	same := s.unregistered()
	equal(s, "rejected while the holder is alive", len(same.rejectedSubscriptions(observe(topic, "a"))), 1)
	held := first.next()
	first.kill()
	prober := s.serviceConn()
	s.eventually("the server to notice", func() bool {
		_, err := prober.Request(first.subject(clientwire.VerbProbe), nil, minPollInterval)
		return errors.Is(err, nats.ErrNoResponders)
	})
	same.register(observe(topic, "a"))
	again := same.next()
	equal(s, "message id", again.id(), held.id())
	equal(s, "attempt", again.attempt(), 1)
	again.end(protocol.Acknowledged)
	s.settled(s.observerQueue(topic, "a"), 0)
}

// group checks that each message goes to one member of a consumer group, and that delivery
// continues while any member remains.
func (s *suite) group() {
	topic := s.topic()
	var handled atomic.Int64
	members := make([]*worker, 3)
	for i := range members {
		members[i] = s.worker(observe(topic, "@g"))
		members[i].each(func(delivery) protocol.Outcome {
			handled.Add(1)
			return protocol.Acknowledged
		})
	}
	single := s.worker(observe(topic, "single"))
	for range 60 {
		equal(s, "listeners", s.publishTopic(topic, []byte("x")).Listeners, 2)
		single.next().end(protocol.Acknowledged)
	}
	s.settled(groupQueue(topic, "g"), 0)
	equal(s, "handled", handled.Load(), 60)
	members[0].deregister()
	members[1].deregister()
	for range 20 {
		s.publishTopic(topic, []byte("x"))
		single.next().end(protocol.Acknowledged)
	}
	equal(s, "acknowledged", s.settled(groupQueue(topic, "g"), 0).Counters[wire.CountAcknowledged], 80)
}

// groupMemberKilled checks that a killed member's in-flight messages go to other members without
// consuming an attempt.
func (s *suite) groupMemberKilled() {
	topic := s.topic()
	victim, other := s.worker(observe(topic, "@g")), s.unregistered()
	for range 10 {
		s.publishTopic(topic, []byte("x"))
	}
	held := map[string]bool{}
	for range 10 {
		held[victim.next().id()] = true
	}
	other.register(observe(topic, "@g"))
	victim.crash()
	for range 10 {
		d := other.next()
		equal(s, "attempt", d.attempt(), 1)
		equal(s, "held by the victim", held[d.id()], true)
		delete(held, d.id())
		d.end(protocol.Acknowledged)
	}
	q := s.settled(groupQueue(topic, "g"), 0)
	equal(s, "failed", q.Counters[wire.CountFailed], 0)
	equal(s, "worker_lost", q.Counters[wire.CountWorkerLost], 10)
}

// listener checks that a listener (a topic subscriber that receives messages only while connected)
// gets one attempt. A failure creates a dead letter for that listener only. A pending or canceled
// delivery is repeated.
func (s *suite) listener() {
	topic := s.topic()
	slow := listenTo(topic)
	slow.TimeoutMs = 50
	failing, rejecting, late, fine := s.worker(listenTo(topic)), s.worker(listenTo(topic)), s.worker(slow), s.worker(listenTo(topic))
	s.publishTopic(topic, []byte("x"))
	failing.next().endWith(protocol.Failed, "no disk")
	rejecting.next().end(protocol.Rejected)
	late.next()
	for _, o := range []protocol.Outcome{protocol.Pending, protocol.Cancelled, protocol.Acknowledged} {
		d := fine.next()
		equal(s, "attempt", d.attempt(), 1)
		d.end(o)
	}
	var deadLetters []protocol.DeadLetter
	s.eventually("three dead letters", func() bool {
		deadLetters = s.listDeadLetters(wire.DLQListRequest{Topic: topic}).DeadLetters
		return len(deadLetters) == 3
	})
	whose := map[string]protocol.Reason{}
	for _, l := range deadLetters {
		whose[l.Source] = l.Reason
		equal(s, "queue", l.Queue, topic+"::listen:"+l.Source)
		equal(s, "topic", l.Topic, topic)
		equal(s, "attempts", l.Attempts, 1)
	}
	equal(s, "reason", whose[failing.ids[topic]], protocol.ReasonFailed)
	equal(s, "reason", whose[rejecting.ids[topic]], protocol.ReasonRejected)
	equal(s, "reason", whose[late.ids[topic]], protocol.ReasonTimeout)
	s.settled(topic+"::listen:"+fine.ids[topic], 0)
}

// listenerGone checks that a listener's queue is deleted when the listener leaves. Its messages are
// discarded, and redriving one of its dead letters afterward dead-letters the message again.
func (s *suite) listenerGone() {
	topic := s.topic()
	spec := listenTo(topic)
	spec.Concurrency = new(1)
	w := s.worker(spec)
	queue := topic + "::listen:" + w.ids[topic]
	for range 5 {
		s.publishTopic(topic, []byte("x"))
	}
	w.next().end(protocol.Failed)
	s.eventually("a dead letter", func() bool { return s.queueNamed(queue).Dead == 1 })
	w.next() // in flight when the listener leaves
	before := s.counter(wire.CountDiscarded)
	w.deregister()
	equal(s, "listeners", s.publishTopic(topic, []byte("y")).Listeners, 0)
	s.eventually("the listener's messages to be discarded", func() bool { return s.counter(wire.CountDiscarded) >= before+4 })
	s.eventually("the listener's queue to be deleted", func() bool { return s.queueNamed(queue).Counters[wire.CountPublished] == 0 })
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: queue}), 1)
	s.eventually("a dead letter again", func() bool {
		deadLetters := s.listDeadLetters(wire.DLQListRequest{Queue: queue}).DeadLetters
		return len(deadLetters) == 1 && deadLetters[0].Reason == protocol.ReasonListenerGone && deadLetters[0].Generation == 1
	})
}

// counter returns the sum of a counter over the whole mesh.
func (s *suite) counter(name string) (n uint64) {
	s.Helper()
	all, err := meshtest.Gather[wire.Stats](s.callContext(), s.operator.nc, wire.OpStats.Subject, protocol.Empty{}, 0)
	if err != nil {
		s.Fatal(err)
	}
	for _, one := range all {
		n += one.Counters[name]
	}
	return n
}

// fanOut checks that each of up to 200 observers receives every message once, unchanged.
func (s *suite) fanOut() {
	const messages = 20
	observers := 200
	if s.Capabilities.ExternalProducers { // creating queues on a remote broker is slow
		observers = 50
	}
	topic, payload := s.topic(), bytes.Repeat([]byte{0, 1, 254, 255}, 1000)
	specs := make([]clientwire.SubscriptionSpec, observers)
	for i := range specs {
		specs[i] = observe(topic, fmt.Sprint("o", i))
	}
	w := s.worker(specs...)
	var mu sync.Mutex
	seen := map[string]int{}
	w.each(func(d delivery) protocol.Outcome {
		mu.Lock()
		defer mu.Unlock()
		if !bytes.Equal(d.Data[1:], payload) {
			s.Errorf("%s: the payload has changed", d.Subject)
		}
		seen[d.Subject+"/"+string(d.Data[:1])]++
		return protocol.Acknowledged
	})
	for i := range messages {
		equal(s, "listeners", s.publishTopic(topic, append([]byte{'a' + byte(i)}, payload...)).Listeners, observers)
	}
	s.eventually("every copy to be handled", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(seen) == observers*messages
	})
	for i := range observers {
		q := s.settled(s.observerQueue(topic, fmt.Sprint("o", i)), 0)
		equal(s, "delivered", q.Counters[wire.CountDelivered], messages)
	}
}

// topicDeadLetters checks that a topic name selects the dead letters of all its subscribers, and
// that a redrive reaches only the subscriber that failed.
func (s *suite) topicDeadLetters() {
	topic := s.topic()
	a, b, fine := s.worker(observe(topic, "a")), s.worker(observe(topic, "b")), s.worker(observe(topic, "fine"))
	ack := s.publishTopic(topic, []byte("x"))
	a.next().end(protocol.Rejected)
	b.next().end(protocol.Rejected)
	fine.next().end(protocol.Acknowledged)
	list := func(r wire.DLQListRequest) int64 {
		return s.listDeadLetters(r).Total
	}
	s.eventually("two dead letters", func() bool { return list(wire.DLQListRequest{Topic: topic}) == 2 })
	equal(s, "of one", list(wire.DLQListRequest{Queue: s.observerQueue(topic, "a")}), 1)
	equal(s, "of another topic", list(wire.DLQListRequest{Topic: topic + ".x"}), 0)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: s.observerQueue(topic, "a")}), 1)
	d := a.next()
	equal(s, "message id", d.id(), ack.MessageID)
	equal(s, "attempt", d.attempt(), 1)
	d.end(protocol.Rejected)
	s.eventually("two dead letters", func() bool { return list(wire.DLQListRequest{Topic: topic}) == 2 })
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Topic: topic}), 2)
	a.next().end(protocol.Acknowledged)
	b.next().end(protocol.Acknowledged)
	s.settled(s.observerQueue(topic, "a"), 0)
	s.settled(s.observerQueue(topic, "b"), 0)
	equal(s, "delivered to the other", s.queueNamed(s.observerQueue(topic, "fine")).Counters[wire.CountDelivered], 1)
}

// topicOverRestart checks that observers and their backlogs survive a restart, as does a listener
// whose worker keeps running.
func (s *suite) topicOverRestart() {
	topic := s.topic()
	offline := s.worker(observe(topic, "away"))
	offline.deregister()
	there, raw := s.worker(observe(topic, "there")), s.worker(listenTo(topic))
	s.publishTopic(topic, []byte("before"))
	there.next().end(protocol.Acknowledged)
	raw.next().end(protocol.Acknowledged)
	s.Restart(s.T)
	equal(s, "listeners", s.publishTopic(topic, []byte("after")).Listeners, 3)
	back := s.worker(observe(topic, "away"))
	for _, payload := range []string{"before", "after"} {
		d := back.next()
		equal(s, "payload", string(d.Data), payload)
		d.end(protocol.Acknowledged)
	}
	for _, w := range []*worker{there, raw} {
		d := w.next()
		equal(s, "payload", string(d.Data), "after")
		d.end(protocol.Acknowledged)
	}
	s.settled(s.observerQueue(topic, "away"), 0)
}
