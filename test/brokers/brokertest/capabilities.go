package brokertest

import (
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// expectUnsupportedHeader checks that a publish with the header fails with UNSUPPORTED and stores
// nothing.
func (s *suite) expectUnsupportedHeader(header, value string) {
	s.Helper()
	_, refused := s.tryPublish(clientwire.PublishQueueSubject(s.execution, "r"), []byte("x"), pairs([]string{header, value}))
	if refused == nil || refused.Code != protocol.CodeUnsupported {
		s.Errorf("%s %s: %v, want %s", header, value, refused, protocol.CodeUnsupported)
	}
	equal(s, "stored", s.queue(s.execution, "r").Counters[wire.CountPublished], 0)
}

// capabilities checks that a subscription option is accepted if the broker supports it and fails
// with UNSUPPORTED otherwise.
func (s *suite) capabilities() {
	c := s.Capabilities
	for what, scenario := range map[string]struct {
		granted bool
		change  func(*clientwire.SubscriptionSpec)
	}{
		"fifo":    {c.FIFO, func(p *clientwire.SubscriptionSpec) { p.Type = protocol.TypeFIFO }},
		"retries": {c.Retries, func(p *clientwire.SubscriptionSpec) { p.MaxRetries = 5 }},
		"backoff": {c.Delay.IsArbitrary(), func(p *clientwire.SubscriptionSpec) { p.MaxRetries, p.BackoffMs = 2, 77 }},
		"jitter":  {c.Delay.IsArbitrary(), func(p *clientwire.SubscriptionSpec) { p.BackoffJitter = protocol.JitterFull }},
		"delay": {c.Scheduling, func(p *clientwire.SubscriptionSpec) {
			*p = tuned(s.topic(), "late", `{"delaySeconds":1}`)
		}},
		"nothing": {true, func(*clientwire.SubscriptionSpec) {}},
	} {
		spec := s.on("r-" + what)
		scenario.change(&spec)
		refused := s.unregistered().tryRegister(spec)
		if scenario.granted && refused != nil || !scenario.granted && (refused == nil || refused.Code != protocol.CodeUnsupported) {
			s.Errorf("%s: got %v; broker supports it: %v", what, refused, scenario.granted)
		}
	}
}

// delayedAdmin checks that delayed retries are listed with their due time and reason, and can be
// released or canceled, unless they are inside a remote broker.
func (s *suite) delayedAdmin() {
	queue := scope.ScopedName(s.execution, "r")
	spec := s.on("r")
	spec.MaxRetries, spec.BackoffMs = 3, 3_600_000
	if !s.Capabilities.DelayedAdmin && !s.Capabilities.CanPurgeDelayed() {
		return // the broker cannot remove the retries
	}
	w := s.worker(spec)
	first := s.publish("r", []byte("1"), "x-own", "kept").MessageID
	w.next().endWith(protocol.Failed, "no luck")
	s.publish("r", []byte("2"))
	w.next().endWith(protocol.Failed, "none either")
	s.await("r", "both to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 2 && q.Ready+q.InHandover+q.InFlight == 0 })
	act := func(subject string, q wire.DelayedOpRequest) int64 {
		return mustRequest[wire.DelayedOpReply](s, subject, q).Count
	}
	if !s.Capabilities.DelayedAdmin {
		s.checkDelayedCountOnly(queue, first)
		return
	}
	for range 2 { // listing has no side effects
		list := mustRequest[wire.DelayedPage](s, wire.OpDelayedList.Subject, wire.DelayedListRequest{Queue: queue})
		if len(list.Messages) != 2 || list.Total != 2 {
			s.Fatalf("got %+v, want 2 delayed messages", list)
		}
		m := list.Messages[0]
		if m.MessageID != first || m.Reason != wire.DelayRetry || m.Attempt != 2 || m.Error != "no luck" || m.Route != "r" || m.Due.Sub(m.LastFailure).Hours() != 1 {
			s.Errorf("unexpected first message: %+v", m)
		}
	}
	equal(s, "released", act(wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{MessageID: first, Actor: "me"}), 1)
	d := w.next()
	equal(s, "message", d.id(), first)
	equal(s, "attempt", d.attempt(), 2)
	equal(s, "own header", d.Header.Get("x-own"), "kept")
	d.end(protocol.Rejected)
	equal(s, "cancelled", act(wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queue}), 1)
	q := s.awaitEmpty("r", 1)
	equal(s, "discarded", q.Counters[wire.CountDiscarded], 1)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 3)
	equal(s, "canceled from an empty queue", act(wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queue}), 0)
}

// checkDelayedCountOnly checks a queue with two retries inside a remote broker, of which id is one. Requests that need to
// reach a single retry fail with UNSUPPORTED and change nothing. The mesh's own delayed messages keep their operations.
func (s *suite) checkDelayedCountOnly(queue, id string) {
	s.Helper()
	_, err := request[wire.MessagesPage](s, wire.OpMessages.Subject, wire.MessagesRequest{Queue: queue, State: wire.StateDelayed})
	s.unsupported("a list", protocol.AsError(err))
	scheduled := s.publish("r", []byte("3"), protocol.HeaderDelayMs, anHour).MessageID
	s.await("r", "the scheduled message", func(q wire.QueueInfo) bool { return q.Delayed == 3 && q.Ready+q.InHandover == 0 })
	for what, c := range map[string]struct {
		subject string
		q       wire.DelayedOpRequest
	}{
		"a release of the queue":      {wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Queue: queue}},
		"a release of one retry":      {wire.OpDelayedRelease.Subject, wire.DelayedOpRequest{Queue: queue, MessageID: id}},
		"a cancellation of one retry": {wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queue, MessageID: id}},
	} {
		_, err := request[wire.DelayedOpReply](s, c.subject, c.q)
		s.unsupported(what, protocol.AsError(err))
	}
	list := mustRequest[wire.DelayedPage](s, wire.OpDelayedList.Subject, wire.DelayedListRequest{Queue: queue})
	if len(list.Messages) != 1 || list.Messages[0].MessageID != scheduled || list.Total != 3 || list.Unlisted != 2 {
		s.Errorf("got %+v, want the scheduled message and 2 unlisted ones", list)
	}
	equal(s, "cancelled by id", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{MessageID: scheduled}).Count, 1)
	equal(s, "cancelled in bulk", mustRequest[wire.DelayedOpReply](s, wire.OpDelayedCancel.Subject, wire.DelayedOpRequest{Queue: queue}).Count, 2)
	equal(s, "discarded", s.awaitEmpty("r", 0).Counters[wire.CountDiscarded], 3)
}
