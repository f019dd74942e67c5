package brokertest

import (
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const byteOrderMark = "\uFEFF"

// nearlyJSON lists payloads that their publishers may take for JSON.
var nearlyJSON = []string{`{"total":NaN}`, `{"total":500,}`, "{\"total\":500,\"name\":\"\xe9\"}", "\xff\xfe{\x00}\x00"}

// markedPayloads checks that filters and options read a payload that starts with a byte-order mark. Only a job loses the mark.
func (s *suite) markedPayloads() {
	const payload = `{"total":500}`
	topic, route := s.topic(), s.fifo("r")
	route.GroupField, route.OnceField = "total", "total"
	s.define(`{"type":"fifo","message_group_field":"total"}`)
	receivers := []*worker{
		s.worker(filtered(topic, "filter", `{"input.total":{"$gt":100}}`)),
		s.worker(tuned(topic, "group", `{"type":"fifo","message_group_field":"total"}`)),
		s.worker(route),
	}
	jobs := s.jobWorker("f")
	s.publishTopic(topic, []byte(byteOrderMark+payload))
	s.publish("r", []byte(byteOrderMark+payload))
	s.enqueue("f", byteOrderMark+payload)
	for i, w := range receivers {
		d := w.next()
		equal(s, "payload", string(d.Data), byteOrderMark+payload)
		if i == len(receivers)-1 {
			equal(s, "group on the route", d.Header.Get(protocol.HeaderGroup), "500")
		}
		d.end(protocol.Acknowledged)
	}
	d := jobs.next()
	equal(s, "payload of the job", string(d.Data), payload)
	equal(s, "group of the job", d.Header.Get(protocol.HeaderGroup), "500")
	d.end(protocol.Acknowledged)
	s.awaitDone(0)
}

// unreadableForSubscriber checks that a payload that is not JSON is a dead letter of only those subscribers that must read it.
func (s *suite) unreadableForSubscriber() {
	topic := s.topic()
	s.worker(filtered(topic, "filter", `{"input.total":{"$gt":100}}`))
	grouped := s.worker(tuned(topic, "group_field", `{"type":"fifo","message_group_field":"total"}`))
	s.worker(observe(topic, "all")).each(func(delivery) protocol.Outcome { return protocol.Acknowledged })
	for _, payload := range nearlyJSON {
		s.publishTopic(topic, []byte(payload))
	}
	s.publishTopic(topic, []byte("text"), protocol.HeaderGroup, "g")
	d := grouped.next()
	equal(s, "payload with a group header", string(d.Data), "text")
	d.end(protocol.Acknowledged)
	for id, want := range map[string]int{"filter": len(nearlyJSON) + 1, "group_field": len(nearlyJSON)} {
		s.settled(s.observerQueue(topic, id), int64(want))
		for _, l := range s.listDeadLetters(wire.DLQListRequest{Queue: s.observerQueue(topic, id)}).DeadLetters {
			if l.Reason != protocol.ReasonRejected || !strings.Contains(l.Error, "not valid UTF-8 JSON") || !strings.Contains(l.Error, id) {
				s.Errorf("got the reason %s and the error %q, want a rejection that names the %s", l.Reason, l.Error, id)
			}
		}
	}
	s.expectCounters(s.observerQueue(topic, "all"), uint64(len(nearlyJSON)+1), uint64(len(nearlyJSON)+1), 0)
}

// unreadableForRoute checks that a route refuses a payload from which its options cannot read a field, unless a header has the value.
func (s *suite) unreadableForRoute() {
	grouped, prioritized := s.fifo("grouped"), s.on("prioritized")
	grouped.GroupField, prioritized.PriorityField, prioritized.MaxPriority = "total", "total", 4
	for _, c := range []struct {
		spec    clientwire.SubscriptionSpec
		header  string
		refused []string
	}{
		{grouped, protocol.HeaderGroup, append([]string{`{}`, `{"total":null}`, `{"total":"` + strings.Repeat("x", protocol.MaxGroup+1) + `"}`}, nearlyJSON...)},
		{prioritized, protocol.HeaderPriority, nearlyJSON},
	} {
		w := s.worker(c.spec)
		for _, payload := range c.refused {
			_, err := s.tryPublish(clientwire.PublishQueueSubject(s.execution, c.spec.Route), []byte(payload), nil)
			if err == nil || err.Code != protocol.CodeInvalidArgs || !strings.Contains(err.Message, c.header) {
				s.Errorf("%q to %s: got %v, want INVALID_ARGS that names %s", payload, c.spec.Route, err, c.header)
			}
		}
		s.publish(c.spec.Route, []byte("text"), c.header, "2")
		d := w.next()
		equal(s, "payload with "+c.header, string(d.Data), "text")
		d.end(protocol.Acknowledged)
		s.awaitEmpty(c.spec.Route, 0)
	}
}
