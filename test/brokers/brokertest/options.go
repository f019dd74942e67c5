package brokertest

import (
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// expectSerial acknowledges the payloads in order and checks that the first is delivered alone.
func (s *suite) expectSerial(w *worker, maxRetries string, payloads ...string) {
	s.Helper()
	for i, payload := range payloads {
		d := w.next()
		equal(s, "payload", string(d.Data), payload)
		equal(s, "max retries", d.Header.Get(protocol.HeaderMaxRetries), maxRetries)
		if i == 0 {
			s.consistently("one delivery at a time", func() bool { return len(w.deliveries) == 0 })
		}
		d.end(protocol.Acknowledged)
	}
}

// visit registers a short-lived second subscriber of route r and waits until the router has seen it come and go.
func (s *suite) visit(spec clientwire.SubscriptionSpec) {
	s.Helper()
	visitor := s.worker(spec)
	s.await("r", "two consumers", func(q wire.QueueInfo) bool { return q.Consumers == 2 })
	visitor.deregister()
	s.await("r", "one consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
}

func (s *suite) unsetKeepsFIFO() {
	w := s.worker(s.fifo("r"))
	s.visit(s.on("r"))
	for _, payload := range []string{"A", "B", "C"} {
		s.publish("r", []byte(payload), protocol.HeaderGroup, "g")
	}
	s.expectSerial(w, "3", "A", "B", "C")
	s.awaitEmpty("r", 0)
}

// optionsSurviveRestart checks that queue options survive a restart after the subscriber that set
// them has left. The remaining subscriber sets no options, so they must come from stored state.
func (s *suite) optionsSurviveRestart() {
	w := s.worker(s.on("r"))
	spec := s.fifo("r")
	spec.MaxRetries = 7
	s.visit(spec)
	s.Restart(s.T)
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	for _, payload := range []string{"A", "B", "C"} {
		s.publish("r", []byte(payload))
	}
	s.expectSerial(w, "7", "A", "B", "C")
	s.awaitEmpty("r", 0)
}

func (s *suite) optionsRemovedWithObserver() {
	topic := s.topic()
	queue := groupQueue(topic, "g")
	s.worker(tuned(topic, "@g", `{"type":"fifo"}`)).leave(queue)
	w := s.worker(observe(topic, "@g"))
	equal(s, "inherited type", s.queueNamed(queue).Type, protocol.TypeFIFO)
	w.leave(queue)
	mustRequest[wire.ObserverRemoveReply](s, wire.OpObserverRemove.Subject, wire.ObserverRemoveRequest{Queue: queue})
	s.worker(clientwire.SubscriptionSpec{Ref: "r", Kind: protocol.KindObserve, Topic: topic, Group: "g"})
	equal(s, "type after removal", s.queueNamed(queue).Type, "")
}

func (s *suite) defineKeepsOmittedFields() {
	s.define(`{"type": "fifo", "message_group_field": "user", "on_dead_letter": "block"}`)
	equal(s, "changed by an empty definition", s.define(`{}`).Changed, false)
	s.define(`{"concurrency": 2}`)
	equal(s, "type", s.queueNamed(scope.JobsQueue(s.execution)).Type, protocol.TypeFIFO)
	s.define(`{"type": "standard"}`)
	equal(s, "type after an explicit change", s.queueNamed(scope.JobsQueue(s.execution)).Type, "")
}

// largeGroupKeys checks that two large numeric group keys form separate message groups, although
// they are equal when converted to float64.
func (s *suite) largeGroupKeys() {
	const config = `{"type": "fifo", "message_group_field": "user"}`
	topic := s.topic()
	s.define(config)
	server, observer := s.jobWorker("f"), s.worker(tuned(topic, "a", config))
	running := make([]delivery, 0, 4)
	for _, user := range []string{"3889108265204450031", "3889108265204450032"} {
		payload := `{"user":` + user + `}`
		s.enqueue("f", payload)
		s.publishTopic(topic, []byte(payload))
		job := server.next()
		if got := job.Header.Get(protocol.HeaderGroup); got != user {
			s.Fatalf("group = %s, want %s", got, user)
		}
		running = append(running, job, observer.next())
	}
	for _, d := range running {
		d.end(protocol.Acknowledged)
	}
	s.awaitDone(0)
	s.settled(s.observerQueue(topic, "a"), 0)
}

// retentionCountsMissed checks an observer (durable topic subscriber) that stays offline for longer
// than its retention period. It keeps its backlog, and each later message is counted as missed. An
// observer with unlimited retention misses none.
func (s *suite) retentionCountsMissed() {
	topic := s.topic()
	short, forever := observe(topic, "@short"), observe(topic, "@forever")
	short.Retention, forever.Retention = "50ms", protocol.RetentionForever
	short.Concurrency, forever.Concurrency = new(0), new(0)
	w := s.worker(short, forever)
	s.publishTopic(topic, []byte("backlog"))
	w.deregister()
	expired := groupQueue(topic, "short")
	s.eventually("the retention to expire", func() bool {
		q := s.queueNamed(expired)
		return !q.Receiving && !q.DetachedAt.IsZero()
	})
	miss := func(payload string, total uint64) {
		equal(s, "listeners", s.publishTopic(topic, []byte(payload)).Listeners, 1)
		s.eventually("the missed counter", func() bool { return s.queueNamed(expired).Counters[wire.CountMissed] == total })
	}
	miss("first", 1)
	s.Restart(s.T)
	miss("second", 2)
	kept := s.queueNamed(groupQueue(topic, "forever"))
	equal(s, "retention", kept.Retention, protocol.RetentionForever)
	equal(s, "no expiry", kept.RetainedUntil.IsZero(), true)
	for _, group := range []string{"@short", "@forever"} {
		s.worker(observe(topic, group)).each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	}
	s.publishTopic(topic, []byte("back"))
	for queue, want := range map[string]uint64{expired: 2, kept.Queue: 4} {
		s.eventually("the acknowledgements", func() bool { return s.queueNamed(queue).Counters[wire.CountAcknowledged] >= want })
		q := s.settled(queue, 0)
		equal(s, "acknowledged by "+queue, q.Counters[wire.CountAcknowledged], want)
		equal(s, "missed by "+queue, q.Counters[wire.CountMissed], 4-want)
	}
}
