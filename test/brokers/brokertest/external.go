package brokertest

import (
	"bytes"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// externalMessages checks that external messages, which a program other than Waybill writes
// directly to the broker, are handled like published ones, regardless of their headers.
func (s *suite) externalMessages() {
	if !s.Capabilities.ExternalProducers {
		return // the broker does not support external producers
	}
	death := []any{map[string]any{"count": int64(99), "reason": "rejected", "queue": "another", "time": time.Now()}}
	for name, c := range map[string]struct {
		headers map[string]any
		body    []byte
	}{
		"plain":   {nil, []byte("no JSON")},
		"empty":   {nil, nil},
		"forged":  {map[string]any{protocol.HeaderAttempt: "7", protocol.HeaderGeneration: "5", protocol.HeaderMessageID: "mine"}, []byte("{}")},
		"numbers": {map[string]any{protocol.HeaderAttempt: int32(9), "n": int64(1), "yes": true, "bytes": []byte{0, 255}, "float": 1.5}, []byte("x")},
		"nested":  {map[string]any{"table": map[string]any{"a": "b"}, "list": []any{"a", int32(1)}, "none": nil}, []byte("x")},
		"died":    {map[string]any{"x-death": death, "x-first-death-queue": "another", "x-delivery-count": int64(50)}, []byte("x")},
		"names":   {map[string]any{"a: b": "colon", "line\nbreak": "x", "": "empty", "value": "line\r\nbreak"}, []byte("x")},
		"large":   {nil, bytes.Repeat([]byte{0, 1}, protocol.DefaultMaxPayload/2)},
		"larger":  {nil, bytes.Repeat([]byte{0, 1}, 5*protocol.DefaultMaxPayload/4)}, // exceeds the mesh's payload limit
	} {
		s.checkExternalMessage(name, c.headers, c.body)
	}
}

// checkExternalMessage checks that an external message gets three correctly numbered attempts,
// becomes a dead letter and can be redriven by its ID.
func (s *suite) checkExternalMessage(route string, headers map[string]any, body []byte) {
	s.Helper()
	w := s.worker(s.on(route))
	s.await(route, "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	s.Put(s.T, scope.ScopedName(s.execution, route), headers, body)
	id := ""
	for attempt := 1; attempt <= protocol.DefaultMaxRetries; attempt++ {
		d := w.next()
		equal(s, route+": attempt", d.attempt(), attempt)
		equal(s, route+": generation", d.Header.Get(protocol.HeaderGeneration), "")
		if !bytes.Equal(d.Data, body) {
			s.Errorf("%s: payload changed from %d to %d bytes", route, len(body), len(d.Data))
		}
		if id == "" {
			id = d.id()
		}
		equal(s, route+": message id", d.id(), id)
		d.end(protocol.Failed)
	}
	deadLetter := s.awaitDeadLetters(route, 1)[0]
	equal(s, route+": attempts", deadLetter.Attempts, protocol.DefaultMaxRetries)
	equal(s, route+": message id", deadLetter.MessageID, id)
	equal(s, "redriven", s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{MessageID: id}), 1)
	w.next().end(protocol.Acknowledged)
	s.awaitEmpty(route, 0)
}

// externalIdentical checks that identical messages written directly to the broker are each retried,
// dead-lettered and redriven.
func (s *suite) externalIdentical() { s.checkTrackedSeparately(s.on("r"), nil, "tick", "tick", "tick") }

// externalIdenticalFIFO is externalIdentical for a FIFO queue, where a failed message keeps its
// position.
func (s *suite) externalIdenticalFIFO() {
	spec := s.on("r")
	spec.Type = protocol.TypeFIFO
	s.checkTrackedSeparately(spec, nil, "tick", "tick", "tick")
}

// externalWithCopiedHeaders checks that external messages stay distinct when they all carry headers
// copied from one Waybill message.
func (s *suite) externalWithCopiedHeaders() {
	s.checkTrackedSeparately(s.on("r"), map[string]any{
		protocol.HeaderMessageID: driverutil.NewID().String(), protocol.HeaderAttempt: "2",
		driverutil.HeaderPublished: time.Now().Format(driverutil.TimeLayout), driverutil.HeaderChecksum: driverutil.Checksum([]byte("whole")),
	}, "part 1", "part 2", "part 3")
}

// checkTrackedSeparately writes external messages to a queue. It checks that each fails twice,
// becomes its own dead letter and is handled after a redrive.
func (s *suite) checkTrackedSeparately(spec clientwire.SubscriptionSpec, headers map[string]any, bodies ...string) {
	s.Helper()
	if !s.Capabilities.ExternalProducers {
		return
	}
	spec.MaxRetries = 2
	w := s.worker(spec)
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	for _, body := range bodies {
		s.Put(s.T, scope.ScopedName(s.execution, "r"), headers, []byte(body))
	}
	attempts := map[string]string{}
	for range 2 * len(bodies) {
		d := w.next()
		attempts[d.id()] += strconv.Itoa(d.attempt())
		d.end(protocol.Failed)
	}
	deadLetters := s.awaitDeadLetters("r", len(bodies))
	for i := range deadLetters {
		equal(s, "attempts of a dead letter", attempts[deadLetters[i].MessageID], "12")
	}
	equal(s, "redriven", int(s.deadLetterOp(wire.OpDLQRedrive.Subject, wire.DLQOpRequest{Queue: scope.ScopedName(s.execution, "r")})), len(bodies))
	for range bodies {
		w.next().end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}

// externalLargeDelayed checks that a delayed message above the mesh's payload limit does not block
// its queue.
func (s *suite) externalLargeDelayed() {
	if !s.Capabilities.ExternalProducers || s.hasFixedDelay() {
		return
	}
	spec := s.on("r")
	spec.Concurrency, spec.BackoffMs = new(1), time.Hour.Milliseconds()
	w := s.worker(spec)
	s.await("r", "the consumer", func(q wire.QueueInfo) bool { return q.Consumers == 1 })
	s.Put(s.T, scope.ScopedName(s.execution, "r"), nil, make([]byte, 5*protocol.DefaultMaxPayload/2))
	w.next().end(protocol.Failed)
	s.publish("r", []byte("fresh"))
	w.next().end(protocol.Acknowledged)
	s.await("r", "the message to be delayed", func(q wire.QueueInfo) bool { return q.Delayed == 1 && q.Ready+q.InFlight == 0 })
}
