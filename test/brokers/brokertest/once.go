package brokertest

import (
	"slices"
	"strconv"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func (s *suite) wantPublishError(want protocol.Code, subject string, headers ...string) {
	s.Helper()
	if _, refused := s.tryPublish(subject, []byte("{}"), pairs(headers)); refused == nil || refused.Code != want {
		s.Errorf("publishing to %s with %q: got %v, want %s", subject, headers, refused, want)
	}
}

// onceRing crawls a ring of three pages, each of which links to the next one twice.
func (s *suite) onceRing() {
	const pages = 3
	page := func(i int) string { return `{"page":` + strconv.Itoa(i%pages) + `}` }
	spec := s.on("r")
	spec.OnceField = "page"
	w := s.worker(spec)
	s.wantPublishError(protocol.CodeInvalidArgs, clientwire.PublishQueueSubject(s.execution, "r"))
	s.sendStart(startRequest{Input: slices.Repeat(inputOf(page(0)), 2), Final: finalOn("r")})
	for i := range pages {
		w.expect(page(i)).emit(followUp("r", page(i+1)), followUp("r", "again", clientwire.HeaderOnceKey, strconv.Itoa((i+1)%pages)))
	}
	w.expect("final").end(protocol.Acknowledged)
	equal(s, "published", s.awaitState(protocol.ExecutionSucceeded, 0).Published, pages+1)
}

// onceInNewQueue checks that the once_field of a route applies to the publish that creates its queue.
func (s *suite) onceInNewQueue() {
	spec := s.inAllExecutions()
	spec.OnceField = "url"
	s.worker(spec)
	equal(s, "first is a duplicate", s.publish(spec.Route, []byte(`{"url": "a b"}`)).Duplicate, false)
	equal(s, "second is a duplicate", s.publish(spec.Route, nil, clientwire.HeaderOnceKey, clientwire.OnceKey("a b")).Duplicate, true)
}

// onceOverRestart checks that a key outlasts its message and a restart, but does not affect that message's attempts.
func (s *suite) onceOverRestart() {
	key := []string{clientwire.HeaderOnceKey, "k"}
	first := s.publish("r", []byte("first"), key...)
	wantSuppressed := func(when string) {
		if ack := s.publish("r", []byte(when), key...); !ack.Duplicate || !ack.KeyHeld || ack.MessageID != first.MessageID {
			s.Errorf("%s: got %+v, want a duplicate of %s", when, ack, first.MessageID)
		}
	}
	wantSuppressed("while it is ready")
	w := s.worker(s.on("r"))
	w.expect("first").end(protocol.Failed)
	w.expect("first").end(protocol.Rejected)
	s.awaitDeadLetters("r", 1)
	s.applyToDeadLetter(wire.OpDLQRedrive.Subject)
	d := w.expect("first")
	equal(s, "key in a delivery", d.Header.Get(clientwire.HeaderOnceKey), "")
	d.end(protocol.Acknowledged)
	s.awaitEmpty("r", 0)
	s.Restart(s.T)
	wantSuppressed("after a restart")
	equal(s, "duplicate in another route", s.publish("other", nil, key...).Duplicate, false)
	equal(s, "duplicate in another execution", s.publishTo(s.execution+"b", "r", nil, key...).Duplicate, false)
}

// onceRefused checks the keys that no broker accepts.
func (s *suite) onceRefused() {
	s.wantPublishError(protocol.CodeInvalidArgs, clientwire.PublishQueueSubject(s.execution, "r"), clientwire.HeaderOnceKey, "a b")
	s.wantPublishError(protocol.CodeInvalidArgs, clientwire.PublishTopicSubject(s.topicPrefix()+"t"), clientwire.HeaderOnceKey, "k")
	s.wantPublishError(protocol.CodeInvalidArgs, clientwire.PublishJobSubject(s.execution, s.execution), protocol.HeaderFunction, "f", clientwire.HeaderOnceKey, "k")
}
