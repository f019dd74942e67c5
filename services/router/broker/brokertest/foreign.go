package brokertest

import (
	"bytes"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// foreign: what another program puts straight into a queue is handled like what
// was published, whatever its headers claim, and nothing of it is ever stuck.
func (s *suite) foreign() {
	if !s.Capabilities.Open {
		return // nobody else can put anything anywhere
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
		"larger":  {nil, bytes.Repeat([]byte{0, 1}, 5*protocol.DefaultMaxPayload/4)}, // than what the mesh takes
	} {
		s.handlesForeign(name, c.headers, c.body)
	}
}

// handlesForeign: three tries, each telling its number and no other's, then a
// dead letter that is redriven under its id.
func (s *suite) handlesForeign(route string, headers map[string]any, body []byte) {
	s.Helper()
	w := s.worker(s.on(route))
	s.await(route, "the consumer", func(q protocol.QueueInfo) bool { return q.Consumers == 1 })
	s.Put(s.T, scope.ScopedName(s.execution, route), headers, body)
	id := ""
	for attempt := 1; attempt <= protocol.DefaultMaxRetries; attempt++ {
		d := w.next()
		equal(s, route+": attempt", d.attempt(), attempt)
		equal(s, route+": generation", d.Header.Get(protocol.HeaderGeneration), "")
		if !bytes.Equal(d.Data, body) {
			s.Errorf("%s: the payload has changed, %d bytes to %d", route, len(body), len(d.Data))
		}
		if id == "" {
			id = d.id()
		}
		equal(s, route+": message id", d.id(), id)
		d.end(protocol.Failed)
	}
	letter := s.awaitLetters(route, 1)[0]
	equal(s, route+": attempts", letter.Attempts, protocol.DefaultMaxRetries)
	equal(s, route+": message id", letter.MessageID, id)
	equal(s, "redriven", s.act(protocol.SubjectDeadRedrive, protocol.DeadActRequest{MessageID: id}), 1)
	w.next().end(protocol.Acknowledged)
	s.awaitEmpty(route, 0)
}

// foreignTwins: messages that are alike in everything are each tried, dead and redriven.
func (s *suite) foreignTwins() { s.eachCounts(s.on("r"), nil, "tick", "tick", "tick") }

// foreignTwinsInOrder: where they are held in their place too, each with all its tries.
func (s *suite) foreignTwinsInOrder() {
	spec := s.on("r")
	spec.Type = protocol.TypeFIFO
	s.eachCounts(spec, nil, "tick", "tick", "tick")
}

// foreignWithOurHeaders: so are the parts of one of the mesh's messages, to which a program
// has passed on its headers.
func (s *suite) foreignWithOurHeaders() {
	s.eachCounts(s.on("r"), map[string]any{
		protocol.HeaderMessageID: remote.NewID().String(), protocol.HeaderAttempt: "2",
		remote.HeaderPublished: time.Now().Format(remote.TimeLayout), remote.HeaderChecksum: remote.Checksum([]byte("whole")),
	}, "part 1", "part 2", "part 3")
}

// eachCounts puts messages into a queue. Each fails twice, is a dead letter of its own,
// and is handled when they are redriven.
func (s *suite) eachCounts(spec protocol.SubscriptionSpec, headers map[string]any, bodies ...string) {
	s.Helper()
	if !s.Capabilities.Open {
		return
	}
	spec.MaxRetries = 2
	w := s.worker(spec)
	s.await("r", "the consumer", func(q protocol.QueueInfo) bool { return q.Consumers == 1 })
	for _, body := range bodies {
		s.Put(s.T, scope.ScopedName(s.execution, "r"), headers, []byte(body))
	}
	attempts := map[string]string{}
	for range 2 * len(bodies) {
		d := w.next()
		attempts[d.id()] += strconv.Itoa(d.attempt())
		d.end(protocol.Failed)
	}
	letters := s.awaitLetters("r", len(bodies))
	for i := range letters {
		equal(s, "the attempts of a letter", attempts[letters[i].MessageID], "12")
	}
	equal(s, "redriven", int(s.act(protocol.SubjectDeadRedrive, protocol.DeadActRequest{Queue: scope.ScopedName(s.execution, "r")})), len(bodies))
	for range bodies {
		w.next().end(protocol.Acknowledged)
	}
	s.awaitEmpty("r", 0)
}

// foreignLargeWaits: one that is larger than the mesh keeps holds up nothing while it waits.
func (s *suite) foreignLargeWaits() {
	if !s.Capabilities.Open || s.oneDelay() {
		return
	}
	spec := s.on("r")
	spec.Concurrency, spec.BackoffMs = new(1), time.Hour.Milliseconds()
	w := s.worker(spec)
	s.await("r", "the consumer", func(q protocol.QueueInfo) bool { return q.Consumers == 1 })
	s.Put(s.T, scope.ScopedName(s.execution, "r"), nil, make([]byte, 5*protocol.DefaultMaxPayload/2))
	w.next().end(protocol.Failed)
	s.publish("r", []byte("fresh"))
	w.next().end(protocol.Acknowledged)
	s.await("r", "it to wait", func(q protocol.QueueInfo) bool { return q.Waiting == 1 && q.Ready+q.InFlight == 0 })
}
