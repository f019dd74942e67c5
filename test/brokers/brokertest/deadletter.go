package brokertest

import (
	"bytes"
	"maps"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// trickyHeaders are valid header names and values that a broker might alter.
var trickyHeaders = []string{
	"x-correlation-id", "mine:1",
	"X-Correlation-ID", "another, by case",
	"x-empty", "",
	"x-colons", "a: b: c:",
	"x-quotes", `"'\%00&<>`,
	"x-unicode", "grüße ☃ \U0001F600",
	"x-binary", "\x01\x02\xff\xfe",
	"x-json", `{"a":[1,2]}`,
	"content-type", "application/octet-stream",
	"x-a_b.c-d", "dots, dashes",
	"traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
	"tracestate", "vendor=value",
	"baggage", "user=1,tenant=2",
}

// deadLetter checks that a dead letter records the reason, source and failure times, and preserves
// the payload and headers byte for byte.
func (s *suite) deadLetter() {
	big := bytes.Repeat([]byte{0, 1, 2, 255}, protocol.DefaultMaxPayload/4)
	for route, payload := range map[string][]byte{
		"empty": {}, "null": []byte("null"), "binary": {0, 255, 13, 10, 0}, "big": big, "text": []byte(`{"a":1}`),
	} {
		spec := s.on(route)
		spec.MaxRetries = 2
		w := s.worker(spec)
		ack := s.publish(route, payload, trickyHeaders...)
		before := time.Now()
		for _, text := range []string{"first", "second\r\nline"} {
			d := w.next()
			s.checkUnchanged(route, d.Data, d.Header, payload)
			d.endWith(protocol.Failed, text)
		}
		deadLetter := s.awaitDeadLetters(route, 1)[0]
		s.checkUnchanged(route, deadLetter.Payload, rawHeaders(&deadLetter), payload)
		equal(s, "message id", deadLetter.MessageID, ack.MessageID)
		equal(s, "queue", deadLetter.Queue, scope.ScopedName(s.execution, route))
		equal(s, "source", deadLetter.Source, w.ids[route])
		equal(s, "reason", deadLetter.Reason, protocol.ReasonFailed)
		equal(s, "error", deadLetter.Error, "second\r\nline")
		equal(s, "attempts", deadLetter.Attempts, 2)
		equal(s, "generation", deadLetter.Generation, 0)
		if deadLetter.FirstFailure.Before(before) || !deadLetter.LastFailure.After(deadLetter.FirstFailure) || deadLetter.LastFailure.After(time.Now()) {
			s.Errorf("failures at %v and %v, published at %v", deadLetter.FirstFailure, deadLetter.LastFailure, before)
		}
		equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: ack.MessageID}), 1)
		d := w.next()
		s.checkUnchanged(route, d.Data, d.Header, payload)
		d.end(protocol.Acknowledged)
		s.awaitEmpty(route, 0)
	}
}

// rawHeaders returns the exact headers of a dead letter, including those that are base64-encoded
// because JSON strings cannot hold them.
func rawHeaders(deadLetter *protocol.DeadLetter) nats.Header {
	headers := nats.Header(maps.Clone(deadLetter.Headers))
	for name, values := range deadLetter.HeadersBase64 {
		headers[name] = nil
		for _, v := range values {
			headers[name] = append(headers[name], string(v))
		}
	}
	return headers
}

// checkUnchanged compares the payload and headers of a delivery or dead letter with the published
// ones.
func (s *suite) checkUnchanged(what string, payload []byte, headers nats.Header, want []byte) {
	s.Helper()
	if !bytes.Equal(payload, want) {
		s.Errorf("%s: payload changed from %d to %d bytes", what, len(want), len(payload))
	}
	for i := 0; i < len(trickyHeaders); i += 2 {
		got, want := headers[trickyHeaders[i]], trickyHeaders[i+1]
		if len(got) != 1 || got[0] != want {
			s.Errorf("%s: header %s is %q, want %q", what, trickyHeaders[i], got, want)
		}
	}
}

// headers checks that every attempt has the same headers, each with a single value.
func (s *suite) headers() {
	spec := s.on("r")
	spec.MaxRetries = 5
	w := s.worker(spec)
	s.publish("r", []byte("x"), append([]string{protocol.HeaderDedup, "once"}, trickyHeaders...)...)
	var first nats.Header
	for attempt := 1; attempt <= 5; attempt++ {
		d := w.next()
		s.checkUnchanged("delivery", d.Data, d.Header, []byte("x"))
		for name, values := range d.Header {
			if len(values) != 1 {
				s.Errorf("attempt %d: header %s has %d values", attempt, name, len(values))
			}
		}
		if first == nil {
			first = d.Header
		}
		equal(s, "number of headers", len(d.Header), len(first))
		d.end(protocol.Failed)
	}
	s.awaitEmpty("r", 1)
}

// redrive checks that a redriven message keeps its ID and gets a full set of attempts, even with an
// empty payload and immediately after it was dead-lettered.
func (s *suite) redrive() {
	spec := s.on("r")
	spec.MaxRetries = 2
	w := s.worker(spec)
	ack := s.publish("r", nil, protocol.HeaderDedup, "once")
	fail := func(generation string) {
		for attempt := 1; attempt <= 2; attempt++ {
			d := w.next()
			equal(s, "attempt", d.attempt(), attempt)
			equal(s, "generation", d.Header.Get(protocol.HeaderGeneration), generation)
			equal(s, "message id", d.id(), ack.MessageID)
			equal(s, "bytes", len(d.Data), 0)
			d.end(protocol.Failed)
		}
	}
	fail("")
	s.awaitDeadLetters("r", 1)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: ack.MessageID}), 1)
	fail("1")
	deadLetter := s.awaitDeadLetters("r", 1)[0]
	equal(s, "generation", deadLetter.Generation, 1)
	equal(s, "attempts", deadLetter.Attempts, 2)
	queue := scope.ScopedName(s.execution, "r")
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: queue}), 1)
	d := w.next()
	equal(s, "generation", d.Header.Get(protocol.HeaderGeneration), "2")
	d.end(protocol.Acknowledged)
	q := s.awaitEmpty("r", 0)
	equal(s, "redriven", q.Counters[wire.CountRedriven], 2)
	equal(s, "published", q.Counters[wire.CountPublished], 1)
	equal(s, "unknown", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: ack.MessageID}), 0)
}

func (s *suite) deadLetterOp(subject string, r wire.DLQOpRequest) int64 {
	s.Helper()
	return mustRequest[wire.DLQOpReply](s, subject, r).Count
}

// discard checks that discarded dead letters are never redelivered, and that unknown queues and
// topics have no dead letters.
func (s *suite) discard() {
	w := s.worker(s.on("r"))
	for _, nowhere := range []wire.DLQOpRequest{{Queue: scope.ScopedName(s.execution, "nowhere")}, {Topic: s.topic()}} {
		page := s.listDeadLetters(wire.DLQListRequest{Queue: nowhere.Queue, Topic: nowhere.Topic})
		equal(s, "listed for an unknown name", page.Total, 0)
		equal(s, "redriven for an unknown name", s.deadLetterOp(wire.OpDLQRedrive.Subject, nowhere), 0)
		equal(s, "discarded for an unknown name", s.deadLetterOp(wire.OpDLQDiscard.Subject, nowhere), 0)
	}
	for range 3 {
		s.publish("r", []byte("x"))
		w.next().end(protocol.Rejected)
	}
	deadLetters := s.awaitDeadLetters("r", 3)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{MessageID: deadLetters[1].MessageID}), 1)
	equal(s, "left", len(s.deadLetters(s.execution, "r")), 2)
	equal(s, "discarded", s.deadLetterOp(wire.OpDLQDiscard.Subject, wire.DLQOpRequest{Queue: deadLetters[0].Queue}), 2)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: deadLetters[0].Queue}), 0)
	q := s.awaitEmpty("r", 0)
	equal(s, "discarded", q.Counters[wire.CountDiscarded], 3)
	equal(s, "delivered", q.Counters[wire.CountDelivered], 3)
}
